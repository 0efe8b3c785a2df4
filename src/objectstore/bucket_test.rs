//! Tests the S3 client against a bucket that answers in memory, on paused time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ClientOptions;
use object_store::aws::AmazonS3Builder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::outage::Retrying;
use super::raw::PART_BYTES;
use super::{Inconclusive, Key, Keys, PATIENCE, RawStorage, Storage, patiently};

/// A status and a body. The status 0 refuses the connection, and 1 cuts it.
type Answer = (u16, &'static str);

const NO_SUCH_KEY: Answer = (404, "<Error><Code>NoSuchKey</Code></Error>");
const NO_SUCH_BUCKET: Answer = (404, "<Error><Code>NoSuchBucket</Code></Error>");
const GATEWAY: Answer = (404, "404 page not found\n");
const OUTAGES: [Answer; 9] = [
    GATEWAY,
    NO_SUCH_BUCKET,
    (404, ""),
    (200, "<html>Back soon</html>"),
    (429, ""),
    (502, "Bad Gateway"),
    (503, "<Error><Code>SlowDown</Code></Error>"),
    (0, ""),
    (1, ""),
];
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct State {
    /// The objects' names as they are in URLs, with their sizes.
    objects: BTreeMap<String, usize>,
    /// Requests whose URLs have this text get this answer, until this time.
    outage: Option<(&'static str, Answer, Instant)>,
    ignores_conditions: bool,
}

#[derive(Debug, Clone, Default)]
struct Bucket(Arc<Mutex<State>>);

impl Bucket {
    fn open(&self, prefix: &str) -> Storage {
        let builder = AmazonS3Builder::new().with_endpoint("http://127.0.0.1:1").with_allow_http(true);
        let builder = builder.with_bucket_name("b").with_access_key_id("dummy").with_secret_access_key("dummy");
        let store = builder.with_disable_bulk_delete(true).with_http_connector(self.clone()).build().unwrap();
        Storage::without_keys(RawStorage::in_bucket(Arc::new(store), prefix.into(), "s3://b"))
    }

    fn fail(&self, only: &'static str, answer: Answer, time: Duration) {
        self.0.lock().outage = Some((only, answer, Instant::now() + time));
    }

    fn names(&self) -> Vec<String> {
        self.0.lock().objects.keys().cloned().collect()
    }
}

impl State {
    fn answer(&mut self, request: &HttpRequest) -> (u16, String) {
        let (key, query) = (request.uri().path().trim_start_matches("/b/"), request.uri().query().unwrap_or_default());
        let is_refused = request.headers().contains_key("if-none-match") && !self.ignores_conditions;
        match (request.method().as_str(), self.objects.get(key)) {
            _ if query.contains("list-type") => {
                let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
                let found = self.objects.keys().filter(|key| key.starts_with(&prefix.replace("%2F", "/")));
                let rest = "<Size>1</Size><LastModified>2026-03-01T00:00:00Z</LastModified></Contents>";
                let found = found.map(|key| format!("<Contents><Key>{}</Key>{rest}", key.replace("%25", "%")));
                (200, format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(found)))
            }
            ("POST", _) => (200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>".into()),
            ("PUT", Some(_)) if is_refused => (412, String::new()),
            ("PUT", _) => {
                self.objects.insert(key.into(), request.body().content_length());
                (200, String::new())
            }
            ("DELETE", _) => {
                self.objects.remove(key);
                (204, String::new())
            }
            (_, Some(bytes)) => (200, "x".repeat(*bytes)),
            (_, None) => (NO_SUCH_KEY.0, NO_SUCH_KEY.1.into()),
        }
    }
}

impl HttpConnector for Bucket {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Retrying::new(HttpClient::new(self.clone()))))
    }
}

#[tonic::async_trait]
impl HttpService for Bucket {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut state, url) = (self.0.lock(), request.uri().to_string());
        let failed = |kind| Err(HttpError::new(kind, std::io::Error::other("no connection")));
        let (status, body) = match state.outage.filter(|(only, _, end)| url.contains(only) && Instant::now() < *end) {
            Some((_, (0, _), _)) => return failed(HttpErrorKind::Connect),
            Some((_, (1, _), _)) => return failed(HttpErrorKind::Interrupted),
            Some((_, (status, body), _)) => (status, body.into()),
            None => state.answer(&request),
        };
        let kind = if body.starts_with("<html>") { "text/html" } else { "application/xml" };
        let headers = [("content-length", body.len().to_string()), ("etag", "1".into()), ("content-type", kind.into())];
        let mut response = HttpResponse::new(if request.method() == "HEAD" { String::new() } else { body }.into());
        *response.status_mut() = status.try_into().unwrap();
        for (name, value) in headers {
            response.headers_mut().insert(name, value.parse().unwrap());
        }
        Ok(response)
    }
}

async fn request(raw: &RawStorage, number: usize) -> anyhow::Result<()> {
    match number {
        0 => raw.read("missing").await.map(|found| assert_eq!(found, None)),
        1 => raw.has("missing").await.map(|found| assert!(!found)),
        // This one begins with HEAD.
        2 => std::pin::pin!(raw.read_parts("missing", 2 * PART_BYTES))
            .try_next()
            .await
            .map(|it| assert_eq!(it, Some(None))),
        3 => raw.list("a").await.map(drop),
        4 => raw.folders().await.map(drop),
        5 => raw.write("a/b", "x".into()).await,
        6 => raw.create("a/c", "x".into()).await.map(drop),
        7 => raw.delete("a/b").await,
        _ => raw.upload("a/large", 2 * PART_BYTES).await.map(drop),
    }
}

#[tokio::test(start_paused = true)]
async fn no_request_takes_an_outage_for_an_answer_and_a_patient_one_outlasts_it() {
    let bucket = Bucket::default();
    let storage = bucket.open("");
    storage.list("").await.unwrap();
    for (outage, number) in OUTAGES.into_iter().flat_map(|outage| (0..9).map(move |number| (outage, number))) {
        let begun = Instant::now();
        bucket.fail("", outage, MINUTE);
        let error = request(storage.raw(), number).await.expect_err("it is no answer");
        assert!(begun.elapsed() < Duration::from_secs(2), "{outage:?} {number}");
        let is_gone = [NO_SUCH_BUCKET, (0, "")].contains(&outage);
        assert_eq!(error.is::<Inconclusive>(), !is_gone, "a forced promotion depends on this: {error:#}");
        patiently(request(storage.raw(), number)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_parts_of_an_upload_outlast_an_outage() {
    let bucket = Bucket::default();
    let storage = bucket.open("");
    bucket.fail("partNumber=", GATEWAY, MINUTE);
    let mut upload = storage.upload("a", PART_BYTES + 1).await.unwrap();
    upload.write(vec![0; PART_BYTES as usize + 1].into()).await.unwrap();
    upload.finish().await.unwrap();
    assert_eq!(bucket.names(), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_outage_costs_one_wait_and_a_mistyped_bucket_none() {
    let (bucket, begun) = (Bucket::default(), Instant::now());
    let storage = bucket.open("");
    let fails = async || format!("{:#}", storage.raw().read("a").await.unwrap_err());
    bucket.fail("", NO_SUCH_BUCKET, 100 * MINUTE);
    assert_eq!((patiently(fails()).await.as_str(), begun.elapsed()), ("s3://b/a: NoSuchBucket", Duration::ZERO));
    bucket.fail("", GATEWAY, 100 * MINUTE);
    let errors = patiently(async { [fails().await, fails().await, fails().await] }).await;
    assert!(errors.iter().all(|error| error.ends_with("404 page not found")), "{errors:?}");
    assert!((PATIENCE..PATIENCE + Duration::from_secs(10)).contains(&begun.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn a_prefix_is_stored_as_written_unless_its_encoded_name_has_objects() {
    const ENCODED: &str = "team%257Ea";
    let write = async |bucket: &Bucket| bucket.open("team~a").raw().write("new", Bytes::new()).await;
    let (fresh, restricted, old) = <(Bucket, Bucket, Bucket)>::default();
    restricted.fail(ENCODED, (403, ""), MINUTE);
    for bucket in [fresh, restricted] {
        write(&bucket).await.unwrap();
        assert_eq!(bucket.names(), ["team~a/new"]);
    }
    old.0.lock().objects.insert(format!("{ENCODED}/old"), 1);
    for (only, answer) in [(ENCODED, GATEWAY), ("list-type", (403, ""))] {
        old.fail(only, answer, MINUTE);
        write(&old).await.expect_err("it is unknown where the storage is");
    }
    old.0.lock().outage = None;
    write(&old).await.unwrap();
    assert_eq!(old.names(), [format!("{ENCODED}/new"), format!("{ENCODED}/old")]);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_ignores_conditions_gets_no_key_object() {
    let bucket = Bucket::default();
    bucket.0.lock().ignores_conditions = true;
    for _ in 0..2 {
        let storage = bucket.open("").with_keys(Keys::from_iter([Key::new([1; 32])]));
        assert!(storage.write("a", "x".into()).await.unwrap_err().to_string().contains("If-None-Match"));
    }
    assert_eq!(bucket.names(), ["everstep-keys/probe"]);
}
