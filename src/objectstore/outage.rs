//! Tells a bucket's answers from its outages, and repeats a request that meets one.
//!
//! A gateway before a bucket answers with its own 404 page while the bucket restarts. Taken for "no such key", that would have a
//! sound backup repaired, and its objects deleted.
//!
//! Every request may be repeated. A conditional write that is repeated can meet its own object, so its callers read that back.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use tokio::time::{Instant, sleep};
use tracing::level_filters::LevelFilter;

use super::http::Connector;

/// How long an outage may last without ending work that is done [`patiently`].
pub const PATIENCE: Duration = Duration::from_secs(90);
/// Other work has a deadline, or repeats itself and must report the failure meanwhile. It gets so many retries, in this time.
const BRIEF_RETRIES: u32 = 5;
const BRIEF_TIME: Duration = Duration::from_secs(20);
const DELAY_FIRST: Duration = Duration::from_millis(60);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// A gateway may answer with a whole web page.
const TEXT_CHARS_MAX: usize = 300;

tokio::task_local! {
    /// Set within [`patiently`]: when the present outage began. The requests share it, so that a bucket that is gone costs one wait.
    static OUTAGE_BEGAN: Cell<Option<Instant>>;
}

/// Runs a command or a long copy, whose requests to buckets then wait for the end of an outage. The tasks that it spawns do not.
pub fn patiently<F: Future>(work: F) -> impl Future<Output = F::Output> {
    OUTAGE_BEGAN.scope(Cell::default(), work)
}

/// Why a request has got no answer from the bucket.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(super) struct Outage {
    why: String,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Unreachable,
    NoSuchBucket,
    /// The bucket is slow, silent or overloaded, or a gateway has answered for it.
    Unanswered,
}

impl Outage {
    pub(super) fn behind<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e Self> {
        std::iter::successors(Some(error), |cause| cause.source()).find_map(|cause| cause.downcast_ref())
    }

    fn of_error(error: HttpError) -> Self {
        let kind = if error.kind() == HttpErrorKind::Connect { Kind::Unreachable } else { Kind::Unanswered };
        Self { why: anyhow::Error::from(error).root_cause().to_string(), kind }
    }
}

/// Returns the text of an element in S3's XML.
fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

/// Returns the message and the code of S3's error response, if the text has one.
pub(super) fn error_in(text: &str) -> Option<String> {
    match (element(text, "Message"), element(text, "Code")) {
        (Some(message), Some(code)) => Some(format!("{message} ({code})")),
        (message, code) => message.or(code).map(str::to_owned),
    }
}

/// Connects a client to its bucket, as opposed to the services that give it credentials.
#[derive(Debug)]
pub(super) struct BucketConnector;

impl HttpConnector for BucketConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Retrying::new(Connector.connect(options)?)))
    }
}

#[derive(Debug)]
pub(super) struct Retrying {
    client: HttpClient,
    /// Until the bucket has answered, "no such bucket" means a mistyped name, for which nobody should wait.
    has_answered: AtomicBool,
}

impl Retrying {
    pub(super) fn new(client: HttpClient) -> Self {
        Self { client, has_answered: AtomicBool::new(false) }
    }

    async fn attempt(&self, request: &HttpRequest) -> Result<HttpResponse, Outage> {
        let response = self.client.execute(request.clone()).await.map_err(Outage::of_error)?;
        let (status, content_type) = (response.status(), response.headers().get("content-type"));
        let is_doubtful = match status.as_u16() {
            // No object is a web page, but a gateway's maintenance page is.
            200 => content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")),
            // The answer to HEAD has no body that could tell, so the caller confirms it with GET.
            404 => request.method() != "HEAD",
            408 | 429 => true,
            501 => false,
            _ => status.is_server_error(),
        };
        if !is_doubtful {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await.map_err(Outage::of_error)?;
        let text = String::from_utf8_lossy(&body).into_owned();
        let kind = match element(&text, "Code").filter(|_| status == 404) {
            Some("NoSuchKey" | "NoSuchUpload") => return Ok(HttpResponse::from_parts(head, body.into())),
            Some("NoSuchBucket") => Kind::NoSuchBucket,
            _ => Kind::Unanswered,
        };
        let why = error_in(&text).unwrap_or_else(|| format!("the server answers {status}: {text}"));
        let why = Vec::from_iter(why.split_whitespace()).join(" ");
        Err(Outage { why: why.trim_end_matches(':').chars().take(TEXT_CHARS_MAX).collect(), kind })
    }
}

/// Returns whether a request whose brief retries are used up goes on. Says so once in each outage.
fn waits_for(outage: &Outage, request: &HttpRequest, begun: Instant) -> bool {
    let shared = OUTAGE_BEGAN.try_with(|began| {
        if began.get().is_none() {
            began.set(Some(begun));
            let seconds = PATIENCE.as_secs();
            // Commands have no log.
            match LevelFilter::current() == LevelFilter::OFF {
                true => eprintln!("The bucket fails: {outage}. Trying again for up to {seconds} s."),
                false => tracing::warn!(%outage, seconds, "the bucket fails; trying again"),
            }
        }
        began.get().map_or(begun, |began| began.min(begun))
    });
    // The parts of an upload are sent by tasks of their own, and the loss of one would lose them all.
    let is_part = request.uri().query().is_some_and(|query| query.contains("partNumber="));
    shared.ok().or(is_part.then_some(begun)).is_some_and(|began| began.elapsed() < PATIENCE)
}

#[tonic::async_trait]
impl HttpService for Retrying {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (begun, mut delay, mut retries) = (Instant::now(), DELAY_FIRST, 0);
        loop {
            let outage = match self.attempt(&request).await {
                Ok(response) => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    OUTAGE_BEGAN.try_with(Cell::take).ok();
                    return Ok(response);
                }
                Err(outage) => outage,
            };
            let is_mistyped = outage.kind == Kind::NoSuchBucket && !self.has_answered.load(Ordering::Relaxed);
            let is_brief = retries < BRIEF_RETRIES && begun.elapsed() < BRIEF_TIME;
            if is_mistyped || !is_brief && !waits_for(&outage, &request, begun) {
                // The client does not repeat an error of this kind once more.
                return Err(HttpError::new(HttpErrorKind::Unknown, outage));
            }
            sleep(delay.mul_f64(rand::random_range(0.5..1.0))).await;
            (delay, retries) = (DELAY_MAX.min(delay * 2), retries + 1);
        }
    }
}
