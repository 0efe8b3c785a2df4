//! Switches the cluster to a newer data format. The system shard's leader proposes the switch once every node supports
//! the format. Earlier versions cannot take part afterwards, so an upgraded cluster first waits an hour, during which a
//! rollback is still possible, or for as long as `features.format_switch` is off.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use proto::everstep::admin::v1::ClusterStatusResponse;
use statemachine::op::op::Kind;
use statemachine::op::{Op, SwitchFormat, answer};
use statemachine::system::sweep::is_imported;
use statemachine::{Format, Rule, tables};
use tokio::time::Instant;
use tonic::Status;

use crate::{SYSTEM_SHARD, Server, Target};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which every node must have run the new version before the switch. `everstep cluster upgrade` does not wait.
const SWITCH_DELAY: Duration = Duration::from_secs(60 * 60);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Proposes a format switch when one is due and this node leads the system shard. Runs until dropped.
pub(crate) async fn switch_format(server: Arc<Server>) {
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        if !server.directory.leads(SYSTEM_SHARD) || server.directory.format() == Format::NEWEST {
            continue;
        }
        let Some(cluster) = server.directory.cluster() else { continue };
        let status = server.status().await;
        let Ok(format) = newest_of_all(&status) else { continue };
        // A cluster created by a version that supports this format has no older version to roll back to, so it need not
        // wait.
        let created_in_it = cluster.first_format >= format.number();
        let is_held = !server.directory.live.cluster().features.format_switch;
        let is_due = created_in_it || (!is_held && has_run_long_enough(&status, everstep_base::clock::now()));
        if format <= server.directory.format() || !is_due {
            continue;
        }
        let op = Op { kind: Some(Kind::SwitchFormat(SwitchFormat { format: format.number() })) };
        match server.router.propose_locally(SYSTEM_SHARD, &op).await.map(|done| done.answer.kind) {
            Ok(Some(answer::Kind::Reject(reject))) => {
                tracing::warn!(why = reject.message, "switching to a newer data format was refused");
            }
            Ok(_) => tracing::info!(format = format.number(), "the cluster has switched to a newer data format"),
            Err(error) => tracing::debug!(%error, "switching the data format failed; retrying"),
        }
    }
}

impl Server {
    /// Switches the format before shards go on from different moments, if the cluster has an imported namespace. A shard may have
    /// its runs from before an export, which only a later format deletes. Returns a note for the operator, or an empty text.
    pub async fn switch_format_for_imports(self: &Arc<Self>) -> Result<String, Status> {
        if self.directory.format().has(Rule::SweepsRepeated) {
            return Ok(String::new());
        }
        let deadline = Instant::now() + SWITCH_TIMEOUT;
        let rows =
            self.router.read(Target::System, deadline).await.map_err(|error| Status::unavailable(error.to_string()))?;
        let namespaces =
            tables::namespaces(&rows, None, usize::MAX).map_err(|fault| Status::internal(fault.to_string()))?;
        drop(rows);
        if !namespaces.iter().any(is_imported) {
            return Ok(String::new());
        }
        let Some(format) = newest_of_all(&self.status().await).ok().filter(|format| format.has(Rule::SweepsRepeated))
        else {
            return Ok("a node is down or has an earlier version, so an imported namespace may go on with runs from before its \
                       import until `everstep cluster upgrade` has succeeded"
                .into());
        };
        self.router
            .commit(SYSTEM_SHARD, Kind::SwitchFormat(SwitchFormat { format: format.number() }), deadline)
            .await?;
        Ok(format!("the cluster has switched to data format {}, which repairs imported namespaces", format.number()))
    }
}

/// Returns the newest format that every node supports. Fails with the reason if a node cannot be asked.
pub(crate) fn newest_of_all(status: &ClusterStatusResponse) -> Result<Format, String> {
    if let Some(down) = status.nodes.iter().find(|node| !node.up) {
        return Err(format!("node {} is down, so it is unknown which data formats it supports", down.node_id));
    }
    let newest = status.nodes.iter().map(|node| node.format).min().unwrap_or_default();
    Ok(Format::from_number(newest).unwrap_or(Format::NEWEST))
}

fn has_run_long_enough(status: &ClusterStatusResponse, now: i64) -> bool {
    let since = everstep_base::clock::nanos(SWITCH_DELAY);
    status.nodes.iter().all(|node| now.saturating_sub(node.started) >= since)
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::NodeStatus;

    use super::*;

    fn status(formats: &[u32]) -> ClusterStatusResponse {
        let nodes = formats.iter().zip(1..);
        let nodes = nodes.map(|(&format, node_id)| NodeStatus { node_id, format, up: true, ..Default::default() });
        ClusterStatusResponse { nodes: nodes.collect(), ..Default::default() }
    }

    #[test]
    fn the_oldest_node_determines_the_format() {
        assert_eq!(newest_of_all(&status(&[2, 0, 2])), Ok(Format::V1));
        assert_eq!(newest_of_all(&status(&[2, 2, 2])), Ok(Format::V2));
        assert_eq!(newest_of_all(&status(&[9, 9])), Ok(Format::NEWEST), "this node knows no more");
        let mut one_down = status(&[2, 2]);
        one_down.nodes[1].up = false;
        assert!(newest_of_all(&one_down).expect_err("it cannot be asked").contains("node 2 is down"));
    }

    #[test]
    fn an_upgraded_cluster_waits_until_the_last_node_has_run_for_an_hour() {
        let mut status = status(&[2, 2]);
        status.nodes[1].started = 5;
        let hour = SWITCH_DELAY.as_nanos() as i64;
        assert!(!has_run_long_enough(&status, hour) && has_run_long_enough(&status, hour + 5));
    }
}
