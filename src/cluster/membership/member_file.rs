//! Keeps a node from starting with a data directory other than its newest one.
//!
//! An older image has forgotten votes, entries and members. Other nodes can
//! tell that only while they are in reach. So a node copies each timestamp of its directory (`health::rollback`) to a file outside
//! it, from the time when it has other members or was recovered. A recovery keeps the timestamps, so one from an older copy is
//! refused too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use everstep_base::blocking;
use everstep_base::simulation::{self, Safeguard};
use everstep_base::telemetry::throttle::Throttle;
use everstep_storage::identity::{self, Note};
use proto::everstep::admin::v1::Survey;
use statemachine::settings::Policy;

use super::bootstrap::{Bootstrap, BootstrapError};
use super::{list, origin};
use crate::health::rollback;
use crate::{SYSTEM_SHARD, Server};

const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const NODE: &str = "Member file of node";
const WRITTEN: &str = "Latest timestamp of its data directory, in nanoseconds since the epoch:";
const MEMBERS: &str = "Other members of its cluster:";

#[derive(Debug, PartialEq, Eq)]
struct Record {
    node: u64,
    written: i64,
    members: BTreeSet<u64>,
}

impl Record {
    fn encode(&self) -> String {
        format!("{NODE} {}\n{WRITTEN} {}\n{MEMBERS} {}", self.node, self.written, list(&self.members))
    }

    fn decode(text: &str) -> Option<Self> {
        let (node, rest) = text.strip_prefix(NODE)?.split_once(WRITTEN)?;
        let (written, members) = rest.split_once(MEMBERS)?;
        let members = members.split_whitespace().map(|node| node.trim_end_matches(',').parse().ok());
        Some(Self {
            node: node.trim().parse().ok()?,
            written: written.trim().parse().ok()?,
            members: members.collect::<Option<_>>()?,
        })
    }

    /// Returns the file's record if it is later than a directory's timestamp.
    fn later_than(written: i64, path: &Path) -> Result<Option<Self>, BootstrapError> {
        let Some(text) = identity::read_marker(path)? else { return Ok(None) };
        let record = Self::decode(&text).ok_or_else(|| {
            BootstrapError::Refused(format!(
                "{} is damaged, or no member file: check --member-file. If the data directory is this node's newest one, delete \
                 that file",
                path.display()
            ))
        })?;
        Ok((record.written > written && !simulation::omits(Safeguard::MemberFile)).then_some(record))
    }

    /// Fails unless a directory that lacks the timestamp was restored since, and its cluster takes the place of all former members.
    fn require_restored(
        &self,
        node: u64,
        data_dir: &Path,
        path: &Path,
        nodes: &BTreeSet<u64>,
    ) -> Result<(), BootstrapError> {
        let is_restored = Note::Restored.read(data_dir)?.and_then(|text| text.parse().ok()) > Some(self.written);
        let why = if is_restored && self.members.is_subset(nodes) {
            return Ok(());
        } else if is_restored {
            "this node was restored, and its former cluster may still accept writes. To go on with the restored one"
        } else if node == self.node {
            "this data directory is an older image: the node has run with a later one. Put back the newest one, or replace the \
             node. To give up the later writes"
        } else {
            return Err(BootstrapError::Refused(format!(
                "node {} has written {} since node {node} has last run: check node_id and data_dir, or give each node a \
                 --member-file of its own",
                self.node,
                path.display()
            )));
        };
        Err(self.refusal(why, path))
    }

    fn refusal(&self, why: &str, path: &Path) -> BootstrapError {
        let stop = match self.members.is_empty() {
            true => String::new(),
            false => format!(
                "make sure that the nodes {} never run again with their present data, and ",
                list(&self.members)
            ),
        };
        BootstrapError::Refused(format!(
            "{why}, {stop}delete {}. See docs/disaster-recovery.md#the-member-file",
            path.display()
        ))
    }
}

/// Fails if the directory has data that is older than the file.
pub(super) fn check(server: &Server, plan: &Bootstrap) -> Result<(), BootstrapError> {
    let Some(path) = plan.member_file.as_ref().filter(|_| server.groups.has_data(SYSTEM_SHARD)) else { return Ok(()) };
    let Some(record) = Record::later_than(server.uptimes.written_before_start(), path)? else { return Ok(()) };
    record.require_restored(server.directory.this_node(), &plan.data_dir, path, &plan.voters)
}

/// Checks a stopped node in the same way. The operator has to vouch for the survey's members.
pub(super) fn check_for_recovery(data_dir: &Path, path: &Path, survey: &Survey) -> Result<(), BootstrapError> {
    let Some(record) = Record::later_than(rollback::stored(data_dir)?.written, path)? else { return Ok(()) };
    record.require_restored(survey.node_id, data_dir, path, &survey.members.iter().copied().collect())
}

/// Returns whether an image of this node may need no other node to accept writes. A recovered or restored cluster has no founders.
fn may_have_been_alone(server: &Server) -> bool {
    let (this_node, rows) = (server.directory.this_node(), server.directory.rows());
    server.metadata.names_no_member
        || server.directory.peers.identity().origin().founders.iter().all(|founder| *founder == this_node)
        || rows.placements.get(&SYSTEM_SHARD).is_some_and(|place| place.voters == [this_node])
}

/// Runs until dropped.
pub(super) async fn keep(server: Arc<Server>, path: PathBuf) {
    let (mut changed, warnings) = (server.directory.row_versions.watch_cluster(), Throttle::new(WARNING_INTERVAL));
    let (mut is_needed, mut was_alone) = (path.exists(), false);
    let node = server.directory.this_node();
    changed.mark_changed();
    loop {
        let has_changed = tokio::select! {
            _ = changed.changed() => true,
            () = server.uptimes.has_written.notified() => false,
        };
        if !origin::has_current_rows(&server) {
            continue;
        }
        let mut members = BTreeSet::from_iter(server.directory.rows().nodes.iter().copied());
        members.remove(&node);
        was_alone |= may_have_been_alone(&server);
        is_needed |= !members.is_empty() || server.directory.cluster().is_some_and(|cluster| cluster.recovered != 0);
        // Nothing else would show `--init` that a cluster has had a backup or authentication which its file lacks.
        let lacks_sections = |policy: Policy| {
            let own = server.directory.live.file.policy();
            policy.sections.keys().any(|name| !own.contains_key(name))
        };
        if !is_needed && !path.exists() && !server.directory.policy().is_some_and(lacks_sections) {
            continue;
        }
        // An image from before a change of the members or voters is refused, however young it is.
        if has_changed {
            server.write_uptime().await;
        }
        let (path, text) = (path.clone(), Record { node, written: server.uptimes.own().written, members }.encode());
        let Ok(written) = blocking::spawn(move || identity::set_marker(&path, Some(&text))).await else { continue };
        // Nodes of earlier versions may have a read-only configuration, which is a problem only where one image makes a cluster.
        server.lacks_member_file.store(is_needed && was_alone && written.is_err(), Ordering::Relaxed);
        if let Some(error) = written.err().filter(|_| warnings.admit("unwritable").is_some()) {
            tracing::warn!(%error, "cannot write the member file: choose another with --member-file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_is_read() {
        for members in [BTreeSet::new(), BTreeSet::from([2, 30])] {
            let record = Record { node: 1, written: 17, members };
            let text = record.encode();
            assert_eq!(Record::decode(text.trim()), Some(record));
            assert_eq!(Record::decode(&text[..text.len() / 2]), None);
            assert_eq!(Record::decode(&text.replace("17", "soon")), None);
        }
    }
}
