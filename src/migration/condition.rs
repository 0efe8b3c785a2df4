//! Keeps a command that has stalled, or that repeats a request, from changing a server after another command has taken over.
//!
//! Temporal cannot compare and set. So each attempt to change something directly follows a check of its conditions, and a command that
//! takes over lets [`GRACE`] pass before it relies on the server to stay as it leaves it.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::{try_join_all, BoxFuture};
use futures::FutureExt;
use tokio::time::Instant;
use tonic::Status;

use crate::server::Server;

/// How long after its beginning a check permits a request.
const VALIDITY: Duration = Duration::from_secs(3);
/// How long after the end of a condition a request that it has permitted may arrive.
pub const GRACE: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub struct Condition(Arc<dyn Fn() -> BoxFuture<'static, anyhow::Result<bool>> + Send + Sync>);

impl Condition {
    /// `holds` reads from `server`, without waiting for its rate limit.
    pub fn new<F>(server: &Server, holds: impl Fn(Server) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = anyhow::Result<bool>> + Send + 'static,
    {
        let server = server.unpaced();
        Self(Arc::new(move || holds(server.clone()).boxed()))
    }

    /// Fails for good if a condition has ended, and with a status that is retried if the check is too old already.
    pub async fn require_all(all: &[Self]) -> Result<(), Status> {
        // Only the time of day goes on while a machine is suspended.
        let (began, time_of_day) = (Instant::now(), SystemTime::now());
        let held = try_join_all(all.iter().map(|condition| condition.0())).await;
        if held.map_err(|error| Status::failed_precondition(format!("not sent: {error:#}")))?.contains(&false) {
            return Err(Status::failed_precondition("not sent, because another command has taken the migration over"));
        }
        if began.elapsed().max(time_of_day.elapsed().unwrap_or_default()) > VALIDITY {
            return Err(Status::unavailable("not sent, because the check for other commands has taken too long"));
        }
        Ok(())
    }
}
