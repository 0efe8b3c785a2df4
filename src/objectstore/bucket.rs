//! Connects to an S3-compatible bucket, and finds the objects of a prefix in it.

use std::sync::{Arc, OnceLock};

use futures::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

use super::http::Connector;
use super::outage::{BucketConnector, Outage};

static SIMULATED: OnceLock<Arc<dyn ObjectStore>> = OnceLock::new();

pub(super) fn simulate(bucket: Arc<dyn ObjectStore>) {
    assert!(SIMULATED.set(bucket).is_ok(), "a process has one simulated bucket");
}

/// Returns a client with the credentials and the endpoint of the `AWS_*` variables. It makes no request yet.
pub(super) fn connect(name: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    if let Some(simulated) = SIMULATED.get() {
        return Ok(simulated.clone());
    }
    let plain = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_ENDPOINT_URL_S3"];
    let plain = plain.iter().any(|name| std::env::var(name).is_ok_and(|url| url.starts_with("http://")));
    // These retries are for credentials, and for a body that breaks off. `outage` has those of the bucket's requests.
    let retry = RetryConfig { max_retries: 5, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env().with_bucket_name(name).with_allow_http(plain).with_retry(retry);
    // Objects are deleted one by one anyway, and some S3-compatible services lack bulk deletion.
    let builder = builder.with_disable_bulk_delete(true);
    let credentials = builder.clone().with_http_connector(Connector).build()?.credentials().clone();
    Ok(Arc::new(builder.with_credentials(credentials).with_http_connector(BucketConnector).build()?))
}

/// Returns the objects below a prefix, which is stored as it is written.
///
/// Releases up to 0.4.0 have percent-encoded `~`, `%`, brackets and all that is not ASCII. If there are objects under that name,
/// the storage stays there. A prefix without such characters costs no request.
pub(super) async fn below(bucket: &Arc<dyn ObjectStore>, prefix: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    let encoded = Path::from(prefix);
    let prefix = match Path::parse(prefix) {
        Ok(written) if written != encoded => match has_objects(bucket, &encoded).await {
            Ok(true) => encoded,
            Ok(false) => written,
            Err(error) if Outage::behind(&error).is_some() => return Err(error),
            // A policy may allow only the name as it is written. Wrong credentials are refused for both, and decide nothing.
            Err(_) => has_objects(bucket, &written).await.map(|_| written)?,
        },
        _ => encoded,
    };
    Ok(Arc::new(PrefixStore::new(bucket.clone(), prefix)))
}

async fn has_objects(bucket: &Arc<dyn ObjectStore>, prefix: &Path) -> object_store::Result<bool> {
    Ok(bucket.list(Some(prefix)).try_next().await?.is_some())
}
