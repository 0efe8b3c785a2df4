//! Keeps the node from which a cluster has grown from founding a second one after it has lost its data directory.
//!
//! Its configuration names no other node, so with an empty directory it looks like a new installation. While its cluster
//! has other members, it therefore keeps a file outside that directory. So does a recovered node, whose former cluster may run.
//!
//! An older image of the directory could lead the shards that had no other voter then. So the file and a note in the directory both
//! count the steps of growth: the first join, and each shard that has gained voters.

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
use crate::Server;

const RETRY_DELAY: Duration = Duration::from_secs(10);
const RECOVERED: &str = "This node was recovered from a cluster with other members.";

/// Fails if the node has the file, and its data is gone or older. With `join` or `peers`, an empty directory asks the others.
pub(super) async fn check(server: &Server, path: &Path) -> Result<(), BootstrapError> {
    let text = identity::read_marker(path)?;
    let is_inherited = is_inherited(server, text.as_deref().unwrap_or_default())?;
    let Some(text) = text else { return Ok(()) };
    let steps = noted_steps(server)?;
    let is_whole = match describe(server) {
        Some(own) => match text.strip_prefix(&own) {
            Some(of_file) => of_file.parse().is_ok_and(|of_file| steps >= of_file),
            None => text == RECOVERED || is_inherited || super::alone::known_to_only_voter(server).await?.is_none(),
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

/// Returns whether the file is as a recovered or restored directory found it at its first start. Such a cluster has no founders.
fn is_inherited(server: &Server, text: &str) -> Result<bool, StoreError> {
    let origin = server.directory.peers.identity().origin();
    let Some(uuid) = origin.uuid.as_ref().filter(|_| origin.founders.is_empty()) else { return Ok(false) };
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
    Some(format!("The data directory {incarnation} belongs to the cluster {uuid}, which has other members. Step "))
}

/// Runs until dropped.
pub(super) async fn keep(server: Arc<Server>, path: PathBuf) {
    // After a crash the rows may be older than the file, so only a node that has seen the others leave deletes it.
    let (mut changed, mut recorded) = (server.directory.row_versions.watch_cluster(), None);
    let mut steps = noted_steps(&server).unwrap_or_default();
    loop {
        let rows = server.directory.rows();
        let shared =
            rows.placements.values().filter(|place| rows.is_settled(place.shard) && place.voters.len() > 1).count();
        steps = if rows.nodes.len() > 1 || recorded.is_none() { steps.max(1 + shared) } else { 0 };
        let grown = describe(&server).filter(|_| rows.nodes.len() > 1).map(|text| format!("{text}{steps}"));
        let is_recovered = server.directory.cluster().is_some_and(|cluster| cluster.recovered != 0);
        let wanted = grown.or_else(|| is_recovered.then(|| RECOVERED.into()));
        if wanted == recorded {
            server.lacks_member_file.store(false, Ordering::Relaxed);
            changed.changed().await.expect("the server has the sender");
            continue;
        }
        let (data_dir, path, text) = (server.data_dir().to_owned(), path.clone(), wanted.clone());
        if let Ok(Err(error)) = blocking::spawn(move || record(&data_dir, &path, text, steps)).await {
            if !server.lacks_member_file.swap(true, Ordering::Relaxed) {
                tracing::warn!(%error, "cannot write the member file: add `join` to the configuration, or see --member-file");
            }
            sleep(RETRY_DELAY).await;
        } else {
            recorded = wanted;
        }
    }
}

/// Writes or deletes the file. It never has more steps than the note.
fn record(data_dir: &Path, path: &Path, text: Option<String>, steps: usize) -> Result<(), StoreError> {
    if text.as_ref().is_none_or(|text| text == RECOVERED) {
        identity::set_marker(path, text.as_deref())?;
        return Note::Grown.write(data_dir, "0");
    }
    Note::Grown.write(data_dir, &steps.to_string())?;
    identity::set_marker(path, text.as_deref())
}
