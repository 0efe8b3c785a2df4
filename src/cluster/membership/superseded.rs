//! Stops a node whose cluster another one with the same `peers` has superseded.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::quorum::is_majority;
use everstep_base::{blocking, periodic};
use everstep_raft::Origin;
use everstep_storage::{StoreError, identity};

use super::bootstrap::{Bootstrap, BootstrapError};
use super::{admission, alone, handshake};
use crate::{ReadOnly, Server};

const GREET_INTERVAL: Duration = Duration::from_secs(3);
/// The file in the data directory that has the UUID of a cluster whose recovery has given up this node.
const GIVEN_UP: &str = "given-up";

/// Keeps this node from starting again at a moment when no survivor answers.
pub(super) async fn record_given_up(server: &Server) {
    let (path, uuid) = (server.data_dir().join(GIVEN_UP), server.directory.uuid());
    if let Ok(Err(error)) = blocking::spawn(move || identity::set_marker(&path, uuid.as_deref())).await {
        tracing::warn!(%error, "cannot record that a recovery has given up this node");
    }
}

/// Keeps a fenced pod's data from being started again, when the pod is no longer fenced.
pub fn give_up(data_dir: &Path) -> Result<(), StoreError> {
    let uuid = identity::recorded_cluster(data_dir)?.and_then(|origin| Origin::parse(&origin).uuid);
    identity::set_marker(&data_dir.join(GIVEN_UP), uuid.as_deref())
}

/// Fails if another pod goes on as a recovered cluster. All pods start together after a recovery, so this waits for such a pod.
pub(super) async fn ask_pods(server: &Server, plan: &Bootstrap, is_only_voter: bool) -> Result<(), BootstrapError> {
    loop {
        let asked = handshake::greet_and(server, &plan.cluster_id, &plan.pods, |own, answers| {
            (admission::given_up(own, answers), admission::starting_rival(own, answers))
        });
        match asked.await {
            (Some(why), _) => return Err(BootstrapError::Refused(why)),
            // The recovered pod itself, which is the only voter, must not wait.
            (None, Some(node)) if !is_only_voter => {
                tracing::warn!(
                    node,
                    "waiting for a pod that starts as a recovered cluster; delete the claims of lost nodes"
                );
                tokio::time::sleep(GREET_INTERVAL).await;
            }
            (None, _) => return Ok(()),
        }
    }
}

/// Fails if the cluster with this UUID was recovered without the node.
pub(super) fn refuse_if_given_up(data_dir: &Path, cluster: Option<&str>) -> Result<(), BootstrapError> {
    let path = data_dir.join(GIVEN_UP);
    if identity::read_marker(&path)?.is_none_or(|uuid| Some(uuid.as_str()) != cluster) {
        return Ok(());
    }
    Err(BootstrapError::Refused(format!(
        "the cluster was recovered without this node, which may have later writes: keep its data directory. To go back to the \
         old cluster, stop the recovered one for good, and delete {}",
        path.display()
    )))
}

/// Stops this node if some of its `peers` form another cluster that has superseded this node's cluster. Both clusters
/// would otherwise serve the same clients.
pub(crate) async fn stop_if_superseded(server: Arc<Server>) {
    let directory = &server.directory;
    if let Some(read_only) = directory.read_only() {
        tracing::warn!("{}", read_only.explain());
    }
    loop {
        if let Err(why) = alone::refuse_forgotten_cluster(&server).await {
            return server.tasks.fail(why.to_string());
        }
        if directory.read_only() == Some(ReadOnly::AwaitsNodes) || misses_peers(&server) {
            let addresses = directory.peers.addresses().all();
            if let Some(why) = super::outnumbered(&server, &addresses).await {
                return server.tasks.fail(why);
            }
        }
        periodic::wait(GREET_INTERVAL).await;
    }
}

/// Returns true if a member does not respond, or if the members are not a majority of all nodes that this node knows
/// of.
fn misses_peers(server: &Server) -> bool {
    !server.alarms().borrow().silent_nodes().is_empty()
        || !is_majority(server.directory.rows().nodes.len(), server.directory.peers.addresses().count() + 1)
}
