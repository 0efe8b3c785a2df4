//! Gives the authenticator the API keys that the cluster stores.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_auth::KeyStore;
use everstep_cluster::{Router, SYSTEM_SHARD, Target};
use proto::everstep::key::v1::Key;
use statemachine::tables;
use tokio::time::{Instant, sleep};
use tonic::async_trait;

const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval at which a starting node looks for its replica of the system shard.
const START_INTERVAL: Duration = Duration::from_millis(50);

struct Keys {
    router: Arc<Router>,
}

#[async_trait]
impl KeyStore for Keys {
    fn find(&self, id: &str) -> Option<Key> {
        let rows = self.router.directory.local(SYSTEM_SHARD)?;
        tables::api_key(&rows, id).inspect_err(|fault| tracing::error!(%fault, "cannot read an API key")).ok()?
    }

    async fn find_latest(&self, id: &str) -> Result<Option<Key>, String> {
        let deadline = Instant::now() + READ_TIMEOUT;
        while self.router.directory.local(SYSTEM_SHARD).is_none() {
            if Instant::now() >= deadline {
                return Err(self.router.not_ready().to_string());
            }
            sleep(START_INTERVAL).await;
        }
        let rows = self.router.read(Target::System, deadline).await.map_err(|error| error.to_string())?;
        tables::api_key(&rows, id).map_err(|fault| fault.to_string())
    }

    fn cluster_secret(&self) -> Option<Bytes> {
        Some(self.router.directory.cluster()?.token_key.clone())
    }

    fn now(&self) -> i64 {
        everstep_base::clock::now()
    }
}

pub(super) fn store(router: &Arc<Router>) -> Arc<dyn KeyStore> {
    Arc::new(Keys { router: router.clone() })
}
