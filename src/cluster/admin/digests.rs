//! Computes digests of this node's replicas, which `everstep cluster scrub` compares between nodes.

use std::convert::Infallible;
use std::time::Duration;

use everstep_base::blocking;
use everstep_raft::{Group, ReadView};
use everstep_storage::StoreError;
use futures::future::try_join_all;
use proto::everstep::admin::v1::ShardDigest;
use statemachine::op::{Op, Tick, op};
use statemachine::standby;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::Server;
use crate::health::damage;

/// How long to wait for a replica to reach the log index at which its digest was requested.
const REACHED_WITHIN: Duration = Duration::from_secs(30);
/// Number of filler entries that are proposed at once, so that distant voters do not cost a round trip for each.
const FILLERS_MAX: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the current digest of every local replica.
pub(crate) async fn current(server: &Server) -> Result<Vec<ShardDigest>, Status> {
    let mut digests = Vec::new();
    for group in server.groups.groups() {
        digests.push(digest(group.shard(), group.read_view()).await?);
    }
    Ok(digests)
}

/// Returns a replica's digest exactly after log entry `index`, if its files are whole. If the log is shorter, the shard's
/// leader appends filler entries.
pub(crate) async fn after_entry(server: &Server, shard: u32, index: u64) -> Result<ShardDigest, Status> {
    let group = server.groups.group(shard);
    let group = group.ok_or_else(|| Status::failed_precondition(format!("shard {shard} is not on this node")))?;
    let reached = timeout(REACHED_WITHIN, async {
        tokio::select! {
            rows = group.read_view_at(index) => rows,
            never = lengthen(server, &group, index) => match never {},
        }
    });
    let late = |_| Status::deadline_exceeded(format!("the replica has not applied entry {index} in time"));
    let rows = reached.await.map_err(late)?;
    let rows = rows.ok_or_else(|| Status::out_of_range("the replica has already applied more"))?;
    damage::verify(server, &group).await.map_err(|error| match error {
        StoreError::Corrupt { .. } => Status::data_loss(format!(
            "its disk is damaged, and it stops; see docs/repair.md#a-node-with-damaged-data ({error})"
        )),
        _ => Status::internal(error.to_string()),
    })?;
    digest(shard, rows).await
}

/// Proposes filler entries while this node leads the shard, until the replica has applied `index`. Never
/// returns.
async fn lengthen(server: &Server, group: &Group, index: u64) -> Infallible {
    loop {
        let applied = group.read_view().applied().ok().flatten().map_or(0, |last| last.index);
        let filler = Op { kind: Some(filler(server)) };
        let fillers = (applied..index).take(FILLERS_MAX).map(|_| server.router.propose_locally(group.shard(), &filler));
        if !group.is_leader() || applied >= index || try_join_all(fillers).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns an op that does no harm. A standby takes its Ticks only from its primary.
fn filler(server: &Server) -> op::Kind {
    match server.directory.access().is_standby {
        true => op::Kind::Standby(standby::Op { kind: Some(standby::Kind::Advance(standby::Advance::default())) }),
        false => op::Kind::Tick(Tick { max: 1 }),
    }
}

async fn digest(shard: u32, rows: ReadView) -> Result<ShardDigest, Status> {
    let read = blocking::spawn(move || Ok((rows.applied()?, rows.digest()?))).await;
    let internal = |error: anyhow::Error| Status::internal(error.to_string());
    let (applied, digest) = read.map_err(anyhow::Error::from).and_then(|read| read).map_err(internal)?;
    Ok(ShardDigest { shard, applied: applied.map_or(0, |last| last.index), digest: digest.to_vec().into() })
}
