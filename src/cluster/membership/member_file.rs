//! Keeps a node from starting with a data directory other than its newest one.
//!
//! An older image has forgotten votes, entries and members, and an empty directory looks like a new installation. Other nodes can
//! tell that only while they are in reach. So a node copies each timestamp of its directory (`health::rollback`) to a file outside
//! it, from the time when it has other members or was recovered. A recovery keeps the timestamps, so one from an older copy is
//! refused too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_base::simulation::{self, Safeguard};
use everstep_base::telemetry::throttle::Throttle;
use everstep_storage::identity::{self, Note};

use super::bootstrap::{Bootstrap, BootstrapError};
use super::{list, origin};
use crate::health::rollback;
use crate::{Server, SYSTEM_SHARD};

const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const WRITTEN: &str = "Latest timestamp of the data directory, in nanoseconds since the epoch:";
const MEMBERS: &str = "Other members of its cluster:";

#[derive(Debug, PartialEq, Eq)]
struct Record {
    written: i64,
    members: BTreeSet<u64>,
}

impl Record {
    fn encode(&self) -> String {
        format!("{WRITTEN} {}\n{MEMBERS} {}", self.written, list(&self.members))
    }

    fn decode(text: &str) -> Option<Self> {
        let (written, members) = text.strip_prefix(WRITTEN)?.split_once(MEMBERS)?;
        let members = members.split_whitespace().map(|node| node.trim_end_matches(',').parse().ok());
        Some(Self { written: written.trim().parse().ok()?, members: members.collect::<Option<_>>()? })
    }

    /// Returns the file's record if it is later than a directory's timestamp.
    fn later_than(written: i64, path: &Path) -> Result<Option<Self>, BootstrapError> {
        let Some(text) = identity::read_marker(path)?.filter(|text| !text.is_empty()) else { return Ok(None) };
        let record = Self::decode(&text).ok_or_else(|| {
            BootstrapError::Refused(format!(
                "{} is damaged, or no member file: check --member-file. If the data directory is this node's newest one, delete \
                 that file",
                path.display()
            ))
        })?;
        Ok((record.written > written && !simulation::omits(Safeguard::MemberFile)).then_some(record))
    }

    fn is_before_restore(&self, data_dir: &Path) -> Result<bool, BootstrapError> {
        Ok(Note::Restored.read(data_dir)?.and_then(|text| text.parse().ok()) > Some(self.written))
    }

    fn older_image(&self, path: &Path) -> BootstrapError {
        self.refusal(
            "this data directory is an older image: the node has run with a later one. Put back the newest one, or replace the \
             node. To give up the later writes",
            path,
        )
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

/// Fails if the directory is older than the file, or would begin a new cluster beside members that the file names.
pub(super) fn check(server: &Server, plan: &Bootstrap) -> Result<(), BootstrapError> {
    let Some(path) = &plan.member_file else { return Ok(()) };
    let Some(record) = Record::later_than(server.uptimes.written_before_start(), path)? else { return Ok(()) };
    // A new cluster waits for its `peers`, so it cannot run beside them.
    let are_all_peers = record.members.is_subset(&plan.voters);
    let why = if !server.groups.has_data(SYSTEM_SHARD) {
        if !plan.join.is_empty() || (are_all_peers && !server.metadata.names_no_member) {
            return Ok(());
        }
        "this node was a member of a cluster, but its data directory is empty: check data_dir, or start with another node_id and \
         `join`. To begin another cluster"
    } else if !record.is_before_restore(&plan.data_dir)? {
        return Err(record.older_image(path));
    } else if are_all_peers {
        return Ok(());
    } else {
        "this node was restored, and its former cluster may still accept writes. To go on with the restored one"
    };
    Err(record.refusal(why, path))
}

/// Fails if the directory of a stopped node is older than its member file.
pub fn require_newest_image(data_dir: &Path, member_file: &Path) -> Result<(), BootstrapError> {
    match Record::later_than(rollback::stored(data_dir)?.written, member_file)? {
        Some(record) if !record.is_before_restore(data_dir)? => Err(record.older_image(member_file)),
        _ => Ok(()),
    }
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
    let (mut is_kept, mut was_alone) = (path.exists(), false);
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
        members.remove(&server.directory.this_node());
        was_alone |= may_have_been_alone(&server);
        is_kept |= !members.is_empty() || server.directory.cluster().is_some_and(|cluster| cluster.recovered != 0);
        if !is_kept {
            continue;
        }
        // An image from before a change of the members or voters is refused, however young it is.
        if has_changed {
            server.write_uptime().await;
        }
        let (path, text) = (path.clone(), Record { written: server.uptimes.own().written, members }.encode());
        let Ok(written) = blocking::spawn(move || identity::set_marker(&path, Some(&text))).await else { continue };
        // Nodes of earlier versions may have a read-only configuration, which is a problem only where one image makes a cluster.
        server.lacks_member_file.store(was_alone && written.is_err(), Ordering::Relaxed);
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
            let record = Record { written: 17, members };
            let text = record.encode();
            assert_eq!(Record::decode(text.trim()), Some(record));
            assert_eq!(Record::decode(&text[..WRITTEN.len() + 2]), None);
            assert_eq!(Record::decode(&text.replace("17", "soon")), None);
        }
    }
}
