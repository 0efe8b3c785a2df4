//! Serves `/ready`, and optionally `/metrics`, without TLS, because Kubernetes probes have no client certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use everstep_base::listener::Listener;
use everstep_base::telemetry::exporter;
use everstep_cluster::{SYSTEM_SHARD, Server, Target};
use futures::future::select_ok;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

const CONNECTIONS_MAX: usize = 32;
const VOTERS_INTERVAL: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The node is waiting for a cluster, is stopping, or was removed. `/metrics` returns an error in this state, so
    /// that scrapes fail.
    NoMember,
    Unready,
    Ready,
}

/// Starts the probe server, which runs until the process ends.
pub(super) async fn serve(address: SocketAddr, seen: watch::Receiver<Readiness>, metrics: bool) -> anyhow::Result<()> {
    let listener = Listener::bind("--probe", address, CONNECTIONS_MAX).await?;
    let answer = |page: fn(Readiness) -> Response| {
        let seen = seen.clone();
        get(move || std::future::ready(page(*seen.borrow())))
    };
    let mut app = axum::Router::new().route("/ready", answer(ready_page));
    if metrics {
        app = app.route("/metrics", answer(metrics_page));
    }
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, app).await {
            tracing::error!(%error, "the probe endpoint stopped");
        }
    });
    Ok(())
}

fn ready_page(readiness: Readiness) -> Response {
    match readiness {
        Readiness::Ready => "ready\n".into_response(),
        Readiness::Unready => (StatusCode::SERVICE_UNAVAILABLE, "this node reaches no leader\n").into_response(),
        Readiness::NoMember => (StatusCode::SERVICE_UNAVAILABLE, "this node is no member\n").into_response(),
    }
}

fn metrics_page(readiness: Readiness) -> Response {
    let page = exporter::response().filter(|_| readiness != Readiness::NoMember);
    page.unwrap_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, "this node has no metrics now\n").into_response())
}

/// Keeps `readiness` up to date. Runs until dropped.
///
/// The node first becomes ready when every shard has `voters_min` voters. It then stays ready as long as it reaches the
/// leader of at least one shard. Requiring all leaders would be worse: a Kubernetes Service without ready pods refuses
/// all requests, including those for healthy shards.
pub(super) async fn follow(server: &Arc<Server>, readiness: &watch::Sender<Readiness>, voters_min: usize) {
    while server.status().await.shards.iter().any(|shard| shard.voters.len() < voters_min) {
        sleep(VOTERS_INTERVAL).await;
    }
    until_a_leader_answers(server).await;
    let mut alarms = server.alarms();
    loop {
        let leaderless = alarms.borrow_and_update().leaderless_shards().len();
        let is_ready = leaderless <= server.directory.data_shards().len() && !server.has_withdrawn();
        readiness.send_replace(if is_ready { Readiness::Ready } else { Readiness::Unready });
        // Cannot fail: the router holds the watch channel's sender.
        let _changed = alarms.changed().await;
    }
}

/// Waits until a read barrier passes on any shard. `Alarms` cannot tell this for a node that has just started,
/// because it reports a shard as leaderless only after several seconds.
async fn until_a_leader_answers(server: &Arc<Server>) {
    loop {
        let deadline = Instant::now() + READ_TIMEOUT;
        let shards = server.directory.data_shards().into_iter().chain([SYSTEM_SHARD]);
        if select_ok(shards.map(|shard| Box::pin(server.router.read(Target::Shard(shard), deadline)))).await.is_ok() {
            return;
        }
        sleep_until(deadline).await;
    }
}
