//! Keeps a node from which a cluster has grown from running a second one after its data directory was lost or set back.
//!
//! If its configuration names no other node, it looks like a new installation with an empty directory. Once its cluster has other
//! members, it therefore keeps a file outside that directory. So does a recovered node, whose former cluster may run.
//!
//! An image from a time alone knows of no member to ask, whatever the configuration. So every node that may have been alone
//! keeps the file. The file and a note in the directory both count the steps of growth: each node that has joined, and each
//! shard that has gained voters. The file keeps the lines of the node's earlier clusters, whose images would otherwise pass for a new
//! recovery or restore.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_base::simulation::{self, Safeguard};
use everstep_storage::identity::{self, Note};
use everstep_storage::StoreError;
use statemachine::split::layout::SHARDS_MAX;
use tokio::time::sleep;

use super::bootstrap::BootstrapError;
use super::{origin, Rows};
use crate::{Server, SYSTEM_SHARD};

const RETRY_DELAY: Duration = Duration::from_secs(10);
const EARLIER_LINES_MAX: usize = 32;
const LAST_START: &str = "Last start, in nanoseconds since the epoch: ";

/// Fails if the node has the file, and its data is gone or older. With `join` or `peers`, an empty directory asks the others.
pub(super) fn check(server: &Server, path: &Path, is_only_voter: bool) -> Result<(), BootstrapError> {
    let Some(text) = identity::read_marker(path)? else { return Ok(()) };
    let steps: usize = noted(server, Note::Grown)?.unwrap_or_default();
    let is_whole = match describe(server) {
        Some(own) => {
            let mut of_file = text.lines().filter_map(|line| line.strip_prefix(&own));
            let has_all_steps = of_file.all(|of_file| of_file.parse().is_ok_and(|of_file| steps >= of_file));
            has_all_steps && (text.starts_with(&own) || !is_only_voter || is_rebuilt_since(server, &text)?)
        }
        None => !server.metadata.names_no_member,
    };
    if is_whole || simulation::omits(Safeguard::FoundersRecord) {
        return Ok(());
    }
    Err(BootstrapError::Refused(format!(
        "this node was a member of a cluster with other nodes, but its data directory is empty or an older image, \
         or of an abandoned recovery or restore: check data_dir, or start with another node_id, a new data_dir and `join`. If that cluster is gone for good, delete {}",
        path.display()
    )))
}

/// Returns whether a recovery or a restore has made the directory since the last start that the file records.
fn is_rebuilt_since(server: &Server, text: &str) -> Result<bool, StoreError> {
    let last_start = text.lines().find_map(|line| line.strip_prefix(LAST_START)?.parse::<i64>().ok());
    let is_named = server.directory.uuid().is_some_and(|uuid| text.contains(&uuid));
    Ok(!is_named && noted(server, Note::Rebuilt)? > last_start)
}

fn noted<T: FromStr>(server: &Server, note: Note) -> Result<Option<T>, StoreError> {
    Ok(note.read(server.data_dir())?.and_then(|text| text.parse().ok()))
}

/// Returns the text of this directory's line, before its number. It differs for a restored or recovered cluster, and for the directory of a new member.
fn describe(server: &Server) -> Option<String> {
    let (uuid, incarnation) = (server.directory.uuid()?, hex::encode(&server.metadata.incarnation));
    Some(format!("The data directory {incarnation} belongs to the cluster {uuid}, at its step of growth "))
}

/// A join outweighs all shards, so that it counts also after the cluster has shrunk.
fn steps_of_growth(rows: &Rows, this_node: u64) -> usize {
    let joined = rows.members.values().filter(|member| member.node_id != this_node && !member.incarnation.is_empty());
    let shared = rows.placements.values().filter(|place| rows.is_settled(place.shard) && place.voters.len() > 1);
    1 + joined.count() * (SHARDS_MAX as usize + 2) + shared.count()
}

/// Returns whether this node may have had a time alone. A recovered or restored cluster has no founders.
fn may_have_been_alone(server: &Server) -> bool {
    let (this_node, rows) = (server.directory.this_node(), server.directory.rows());
    server.metadata.names_no_member
        || server.directory.peers.identity().origin().founders.iter().all(|founder| *founder == this_node)
        || rows.placements.get(&SYSTEM_SHARD).is_some_and(|place| place.voters == [this_node])
}

/// Runs until dropped.
pub(super) async fn keep(server: Arc<Server>, path: PathBuf) {
    let (mut changed, this_node) = (server.directory.row_versions.watch_cluster(), server.directory.this_node());
    let exists = path.exists();
    while !origin::has_current_rows(&server) || !(exists || may_have_been_alone(&server)) {
        changed.changed().await.expect("the server has the sender");
    }
    let own = describe(&server).expect("the rows have the cluster's UUID");
    let (mut steps, mut recorded) = (noted(&server, Note::Grown).ok().flatten().unwrap_or(0_usize), None);
    loop {
        let rows = server.directory.rows();
        steps = steps.max(steps_of_growth(&rows, this_node));
        let is_recovered = server.directory.cluster().is_some_and(|cluster| cluster.recovered != 0);
        if recorded == Some(steps) || !(exists || is_recovered || rows.nodes.iter().any(|node| *node != this_node)) {
            server.lacks_member_file.store(false, Ordering::Relaxed);
            changed.changed().await.expect("the server has the sender");
            continue;
        }
        let (data_dir, path, own, started) =
            (server.data_dir().to_owned(), path.clone(), own.clone(), server.metadata.started);
        if let Ok(Err(error)) = blocking::spawn(move || record(&data_dir, &path, &own, steps, started)).await {
            if !server.lacks_member_file.swap(true, Ordering::Relaxed) {
                tracing::warn!(%error, "cannot write the member file: choose another with --member-file");
            }
            sleep(RETRY_DELAY).await;
        } else {
            recorded = Some(steps);
        }
    }
}

/// Makes this directory's line the first one. It never has more steps than the note.
fn record(data_dir: &Path, path: &Path, own: &str, steps: usize, started: i64) -> Result<(), StoreError> {
    Note::Grown.write(data_dir, &steps.to_string())?;
    let before = identity::read_marker(path)?.unwrap_or_default();
    let earlier = before.lines().filter(|line| !line.starts_with(own) && !line.starts_with(LAST_START));
    let earlier = String::from_iter(earlier.take(EARLIER_LINES_MAX).map(|line| format!("\n{line}")));
    identity::set_marker(path, Some(&format!("{own}{steps}\n{LAST_START}{started}{earlier}")))
}
