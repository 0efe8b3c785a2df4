//! Keeps a node from which a cluster has grown from running a second one after its data directory was lost or set back.
//!
//! If its configuration names no other node, it looks like a new installation with an empty directory. While its cluster has other
//! members, it therefore keeps a file outside that directory. So does a recovered node, whose former cluster may run.
//!
//! An image from a time alone knows of no member to ask, whatever the configuration. So every node that may have been alone
//! keeps the file. The file and a note in the directory both count the steps of growth: each node that has joined, and each
//! shard that has gained voters. The file also names the node's earlier clusters, whose images would pass for a new recovery or restore.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_base::simulation::{self, Safeguard};
use everstep_storage::identity::{self, Note};
use everstep_storage::StoreError;
use tokio::time::sleep;

use super::bootstrap::BootstrapError;
use super::{origin, Rows};
use crate::{Server, SYSTEM_SHARD};

const RETRY_DELAY: Duration = Duration::from_secs(10);
const EARLIER_CLUSTERS_MAX: usize = 32;

/// Fails if the node has the file, and its data is gone or older. With `join` or `peers`, an empty directory asks the others.
pub(super) fn check(server: &Server, path: &Path, is_only_voter: bool) -> Result<(), BootstrapError> {
    let text = identity::read_marker(path)?;
    let is_inherited = is_inherited(server, text.as_deref().unwrap_or_default())?;
    let Some(text) = text else { return Ok(()) };
    let steps = noted_steps(server)?;
    let is_whole = match describe(server) {
        Some(own) => match text.lines().next().and_then(|line| line.strip_prefix(&own)) {
            Some(of_file) => of_file.parse().is_ok_and(|of_file| steps >= of_file),
            None => is_inherited || !is_only_voter,
        },
        None => !server.metadata.names_no_member,
    };
    if is_whole || simulation::omits(Safeguard::FoundersRecord) {
        return Ok(());
    }
    Err(BootstrapError::Refused(format!(
        "this node was a member of a cluster with other nodes, but its data directory is empty or an older image: check \
         data_dir, or start with another node_id, a new data_dir and `join`. If that cluster is gone for good, delete {}",
        path.display()
    )))
}

/// Returns whether the file is as a recovered or restored directory found it at its first start. Such a cluster has no founders, and
/// a new UUID that no earlier file can name.
fn is_inherited(server: &Server, text: &str) -> Result<bool, StoreError> {
    let origin = server.directory.peers.identity().origin();
    let Some(uuid) = origin.uuid.as_ref().filter(|uuid| origin.founders.is_empty() && !text.contains(*uuid)) else {
        return Ok(false);
    };
    let found = format!("{uuid}:{text}");
    match Note::InheritedMemberFile.read(server.data_dir())?.filter(|first| first.starts_with(uuid.as_str())) {
        Some(first) => Ok(first == found),
        None => Note::InheritedMemberFile.write(server.data_dir(), &found).map(|()| true),
    }
}

fn noted_steps(server: &Server) -> Result<usize, StoreError> {
    Ok(Note::Grown.read(server.data_dir())?.and_then(|text| text.parse().ok()).unwrap_or_default())
}

/// Returns the file's text before its number. It differs for a restored or recovered cluster, and for the directory of a new member.
fn describe(server: &Server) -> Option<String> {
    let (uuid, incarnation) = (server.directory.uuid()?, hex::encode(&server.metadata.incarnation));
    Some(format!("The data directory {incarnation} belongs to the cluster {uuid}, at its step of growth "))
}

fn steps_of_growth(rows: &Rows, this_node: u64) -> usize {
    let joined = rows.members.values().filter(|member| member.node_id != this_node && !member.incarnation.is_empty());
    let shared = rows.placements.values().filter(|place| rows.is_settled(place.shard) && place.voters.len() > 1);
    1 + joined.count() + shared.count()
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
    // After a crash the rows may be older than the file, so only a node that has seen the others leave deletes it.
    let (mut steps, mut recorded) = (noted_steps(&server).unwrap_or_default(), None);
    loop {
        let rows = server.directory.rows();
        let has_others = rows.nodes.iter().any(|node| *node != this_node);
        steps = if has_others || recorded.is_none() { steps.max(steps_of_growth(&rows, this_node)) } else { 0 };
        let step = if has_others { steps } else { 0 };
        let is_recovered = server.directory.cluster().is_some_and(|cluster| cluster.recovered != 0);
        let wanted = describe(&server).filter(|_| has_others || is_recovered).map(|text| format!("{text}{step}"));
        if wanted == recorded {
            server.lacks_member_file.store(false, Ordering::Relaxed);
            changed.changed().await.expect("the server has the sender");
            continue;
        }
        let (data_dir, path, text) = (server.data_dir().to_owned(), path.clone(), wanted.clone());
        if let Ok(Err(error)) = blocking::spawn(move || record(&data_dir, &path, text, step)).await {
            if !server.lacks_member_file.swap(true, Ordering::Relaxed) {
                tracing::warn!(%error, "cannot write the member file: choose another with --member-file");
            }
            sleep(RETRY_DELAY).await;
        } else {
            recorded = wanted;
        }
    }
}

/// Gives the file this first line, or deletes it. It never has more steps than the note.
fn record(data_dir: &Path, path: &Path, line: Option<String>, steps: usize) -> Result<(), StoreError> {
    let before = identity::read_marker(path)?.unwrap_or_default();
    let text = line.map(|line| with_earlier_clusters(line, &before));
    if steps == 0 {
        identity::set_marker(path, text.as_deref())?;
        return Note::Grown.write(data_dir, "0");
    }
    Note::Grown.write(data_dir, &steps.to_string())?;
    identity::set_marker(path, text.as_deref())
}

fn with_earlier_clusters(line: String, before: &str) -> String {
    let uuids = before.split([' ', ',', '\n']).filter(|word| word.parse::<uuid::fmt::Hyphenated>().is_ok());
    let earlier = Vec::from_iter(uuids.filter(|uuid| !line.contains(uuid)).take(EARLIER_CLUSTERS_MAX));
    match earlier.is_empty() {
        true => line,
        false => format!("{line}\nEarlier clusters: {}", earlier.join(" ")),
    }
}
