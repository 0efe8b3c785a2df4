//! Keeps a command that has stalled, or that repeats a request, from changing a server after another command has taken over.
//!
//! Temporal cannot compare and set. So each attempt to change something directly follows a check of its conditions, and has a short
//! deadline, which a command that takes over from an interrupted one waits out (`turn`).

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;

use crate::server::Server;

/// How long after its beginning a check spares other requests their own.
const REUSE: Duration = Duration::from_secs(1);
/// How long after its beginning a check permits a request.
const VALIDITY: Duration = Duration::from_secs(3);
/// The deadline of a change. An Everstep cluster enforces it by its own clock, however long the request was under way.
pub const LIFETIME: Duration = Duration::from_secs(8);
/// How long after the end of a condition a request that it has permitted may take effect.
pub const EXPIRY: Duration = VALIDITY.saturating_add(LIFETIME).saturating_add(Duration::from_secs(1));

const NOT_SENT: &str = "not sent";

#[derive(Clone)]
pub struct Condition {
    holds: Arc<dyn Fn() -> BoxFuture<'static, anyhow::Result<bool>> + Send + Sync>,
    /// The last check that has succeeded.
    last: Arc<Mutex<Option<Check>>>,
    /// Present if a check permits only one attempt: whether the caller's own has done so.
    is_used: Option<Arc<AtomicBool>>,
}

impl Condition {
    /// `holds` reads from `server`, without waiting for its rate limit.
    pub fn new<F>(server: &Server, holds: impl Fn(Server) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = anyhow::Result<bool>> + Send + 'static,
    {
        let server = server.unpaced();
        Self { holds: Arc::new(move || holds(server.clone()).boxed()), last: Arc::default(), is_used: None }
    }

    /// Like [`Self::new`], for one request of a caller that has just seen it hold. Each further attempt follows a new check.
    pub fn seen<F>(server: &Server, holds: impl Fn(Server) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = anyhow::Result<bool>> + Send + 'static,
    {
        let check = Check { began: Moment::now(), usual: Duration::ZERO, fastest: None };
        Self { last: Arc::new(Mutex::new(Some(check))), is_used: Some(Arc::default()), ..Self::new(server, holds) }
    }

    /// Fails for good if a condition has ended, and with a status that is retried if a check is too old already. Returns a time at
    /// which all checks were valid.
    pub async fn require_all(all: &[Self]) -> Result<i64, Status> {
        let checks = try_join_all(all.iter().map(Self::check)).await?;
        let validity = VALIDITY + checks.iter().map(|check| check.usual).max().unwrap_or_default();
        let now = crate::now();
        match checks.iter().all(|check| check.began.elapsed() <= validity) {
            true => Ok(now),
            false => {
                Err(Status::unavailable(format!("{NOT_SENT}, because the check for other commands has taken too long")))
            }
        }
    }

    async fn check(&self) -> Result<Check, Status> {
        let asked = Moment::now();
        let mut last = self.last.lock().await;
        let may_reuse = self.is_used.as_ref().is_none_or(|is_used| !is_used.swap(true, Relaxed));
        if let Some(check) = last.filter(|check| may_reuse && check.began.elapsed() <= REUSE + asked.elapsed()) {
            return Ok(check);
        }
        let (began, earlier) = (Moment::now(), last.and_then(|check| check.fastest));
        if !(self.holds)().await.map_err(|error| Status::failed_precondition(format!("{NOT_SENT}: {error:#}")))? {
            return Err(Status::failed_precondition(format!(
                "{NOT_SENT}, because another command has taken the migration over"
            )));
        }
        let fastest = earlier.into_iter().chain([began.elapsed()]).min();
        Ok(*last.insert(Check { began, usual: earlier.unwrap_or_default(), fastest }))
    }
}

#[derive(Clone, Copy)]
struct Check {
    began: Moment,
    /// The time of the fastest earlier check. A server that is always slow gets that much more.
    usual: Duration,
    /// Likewise, with this check.
    fastest: Option<Duration>,
}

/// Has both clocks, because only the time of day goes on while a machine is suspended.
#[derive(Clone, Copy)]
struct Moment(Instant, SystemTime);

impl Moment {
    fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default())
    }
}
