//! Identifies a data directory: its node, its cluster, and a random incarnation. A node that returns with another directory has lost its
//! votes and must not take part under its old id.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::options::{create_dir, sync_dir};
use super::restoring::{RestoreLock, check_finished};
use super::{StoreError, log_marker};

const FILE: &str = "identity";
const CLUSTER: &str = "cluster";
const STATE: &str = "state";
/// Name to which `state/` is renamed while it is being deleted.
const DISCARDED: &str = "discarded";
const INCARNATION_BYTES: usize = 16;

/// What a node remembers beside its replicas, each in a small file of the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Note {
    /// The incarnations with which the cluster was founded.
    Founders,
    /// This directory has had replicas, which may have voted.
    Started,
    /// Whether a standby was created from this cluster's backup.
    Standby,
    /// Standbys may rely on this node to write only with a lease.
    Lease,
    /// The cluster that has taken the place of this standby's primary, or of this cluster in a recovery.
    Rival,
    /// Whether this standby has claimed its primary's place.
    Claimed,
    /// Whether this standby's primary has a lease.
    PrimaryHasLease,
    /// For how many minutes this standby may lack the writes of a shard whose time is ahead.
    MinutesLacking,
    /// Why this node must not start: it has met members that it has forgotten, or another recovery.
    Called,
    /// The addresses in `join` at the last start.
    Join,
    /// When a restore has made this directory, in nanoseconds since the epoch.
    Restored,
    /// The request id of the `everstep init` that has restored this directory.
    RestoredBy,
    /// When this node and the others have run.
    Uptime,
    /// The surveys of a recovery from several nodes, until this node has done its part. Empty afterwards.
    Recovery,
    /// The UUIDs of the clusters that this node was recovered from, the latest first.
    RecoveredFrom,
    /// The peer addresses of the nodes that recoveries have given up.
    Lost,
    /// The ends of this removed node's logs, once its cluster has confirmed that it has them.
    ConfirmedEnds,
    /// The damage that this node has found in its files.
    Damaged,
}

impl Note {
    const ALL: [Self; 18] = [
        Self::Founders,
        Self::Started,
        Self::Standby,
        Self::Lease,
        Self::Rival,
        Self::Claimed,
        Self::PrimaryHasLease,
        Self::MinutesLacking,
        Self::Called,
        Self::Join,
        Self::Restored,
        Self::RestoredBy,
        Self::Uptime,
        Self::Recovery,
        Self::RecoveredFrom,
        Self::Lost,
        Self::ConfirmedEnds,
        Self::Damaged,
    ];

    pub fn file(self) -> &'static str {
        match self {
            Self::Founders => "founders",
            Self::Started => "started",
            Self::Standby => "has-standby",
            Self::Lease => "lease",
            Self::Rival => "rival",
            Self::MinutesLacking => "minutes-lacking",
            Self::Claimed => "claimed",
            Self::PrimaryHasLease => "primary-has-lease",
            Self::Called => "called",
            Self::Join => "join",
            Self::Restored => "restored",
            Self::RestoredBy => "restored-by",
            Self::Uptime => "uptime",
            Self::Recovery => "recovery",
            Self::RecoveredFrom => "recovered-from",
            Self::Lost => "lost-nodes",
            Self::ConfirmedEnds => "confirmed-ends",
            Self::Damaged => "damaged",
        }
    }

    pub fn read(self, directory: &Path) -> Result<Option<String>, StoreError> {
        note(directory, self.file())
    }

    pub fn remove(self, directory: &Path) -> Result<(), StoreError> {
        remove_note(directory, self.file())
    }

    /// Stores the text durably, unless the note has it already.
    pub fn write(self, directory: &Path, text: &str) -> Result<(), StoreError> {
        match self.read(directory)?.as_deref() == Some(text) {
            true => Ok(()),
            false => write_small_file(directory, self.file(), text),
        }
    }
}

/// Returns the directory's incarnation, which is `fresh` the first time. Fails if the directory belongs to another node.
pub fn identify(directory: &Path, node_id: u64, fresh: [u8; INCARNATION_BYTES]) -> Result<Vec<u8>, StoreError> {
    if !directory.is_dir() {
        create_dir(directory).map_err(failed)?;
    }
    check_finished(directory)?;
    if let Err(error) = keep_private(directory) {
        tracing::warn!(directory = %directory.display(), %error, "cannot make the data directory private; other users may read it");
    }
    if Note::Started.read(directory)?.is_some() && !has_replicas(directory)? {
        let why = "its replicas were deleted, and with them its votes: move it aside, and start with a new node_id and `join`";
        return Err(StoreError::corrupt("data directory", why));
    }
    match note(directory, FILE)? {
        Some(text) => read(&text, node_id),
        None => {
            write_small_file(directory, FILE, &format!("{node_id} {}", hex::encode(fresh)))?;
            Ok(fresh.to_vec())
        }
    }
}

/// Returns the node id and incarnation that own the data directory, or `None` if no node has started with it.
pub fn owner(directory: &Path) -> Result<Option<(u64, Vec<u8>)>, StoreError> {
    note(directory, FILE)?.as_deref().map(parse).transpose()
}

/// Returns true if the directory has data of any shard. Leftovers of an interrupted restore do not count.
pub fn has_replicas(directory: &Path) -> Result<bool, StoreError> {
    match fs_err::read_dir(directory.join(STATE)) {
        Ok(mut shards) => Ok(shards.next().is_some() && check_finished(directory).is_ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed(error)),
    }
}

/// Deletes the data and the identity, so that a new node can use the directory. The replicas are removed first, by one
/// atomic rename, so that an interruption never leaves partial replicas. Refuses if the node has diverged, because it may
/// have the only copy of some writes.
pub fn discard(directory: &Path) -> Result<(), StoreError> {
    log_marker::check(&directory.join("log"), log_marker::DIVERGED)?;
    let _lock = directory.exists().then(|| RestoreLock::take(directory)).transpose()?;
    let discarded = directory.join(DISCARDED);
    ignore_missing(fs_err::remove_dir_all(&discarded))?;
    ignore_missing(fs_err::rename(directory.join(STATE), &discarded).and_then(|()| sync_dir(directory)))?;
    for folder in [DISCARDED, "log", "restoring"] {
        ignore_missing(fs_err::remove_dir_all(directory.join(folder)))?;
    }
    for file in Note::ALL.map(Note::file).into_iter().chain([CLUSTER, FILE]) {
        ignore_missing(fs_err::remove_file(directory.join(file)))?;
    }
    ignore_missing(sync_dir(directory))
}

/// Removes the access of other users, because the directory contains all workflow data.
fn keep_private(directory: &Path) -> std::io::Result<()> {
    if fs_err::metadata(directory)?.permissions().mode() & 0o077 == 0 {
        return Ok(());
    }
    fs_err::set_permissions(directory, std::fs::Permissions::from_mode(0o700))
}

/// Returns the text last stored by `record_cluster`.
pub fn recorded_cluster(directory: &Path) -> Result<Option<String>, StoreError> {
    note(directory, CLUSTER)
}

/// Durably stores a text that identifies the data directory's cluster.
pub fn record_cluster(directory: &Path, text: &str) -> Result<(), StoreError> {
    match recorded_cluster(directory)?.as_deref() == Some(text) {
        true => Ok(()),
        false => write_small_file(directory, CLUSTER, text),
    }
}

/// Reads a small file outside the data directory.
pub fn read_marker(path: &Path) -> Result<Option<String>, StoreError> {
    note(Path::new(""), &path.to_string_lossy()).map_err(of_marker)
}

/// Durably gives a file this text, or removes it.
pub fn set_marker(path: &Path, text: Option<&str>) -> Result<(), StoreError> {
    let (directory, name) = (path.with_file_name("."), path.file_name().unwrap_or_default().to_string_lossy());
    match text {
        Some(_) if read_marker(path)?.as_deref() == text => Ok(()),
        Some(text) => write_small_file(&directory, &name, text),
        None => remove_note(&directory, &name),
    }
    .map_err(of_marker)
}

fn of_marker(error: StoreError) -> StoreError {
    match error {
        StoreError::Io { why, .. } => StoreError::io("file system", why),
        other => other,
    }
}

pub(super) fn remove_note(directory: &Path, name: &str) -> Result<(), StoreError> {
    ignore_missing(fs_err::remove_file(directory.join(name)).and_then(|()| sync_dir(directory)))
}

fn ignore_missing(done: std::io::Result<()>) -> Result<(), StoreError> {
    match done {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(error)),
        _ => Ok(()),
    }
}

fn failed(error: std::io::Error) -> StoreError {
    StoreError::io("data directory", error)
}

pub(super) fn note(directory: &Path, name: &str) -> Result<Option<String>, StoreError> {
    match fs_err::read_to_string(directory.join(name)) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

/// Writes a file atomically. It is on disk when this returns.
pub(super) fn write_small_file(directory: &Path, name: &str, text: &str) -> Result<(), StoreError> {
    let temporary = directory.join(format!("{name}.tmp"));
    let mut file = fs_err::File::create(&temporary).map_err(failed)?;
    writeln!(file, "{text}").and_then(|()| file.sync_all()).map_err(failed)?;
    fs_err::rename(&temporary, directory.join(name)).and_then(|()| sync_dir(directory)).map_err(failed)
}

fn parse(text: &str) -> Result<(u64, Vec<u8>), StoreError> {
    let damaged = || StoreError::corrupt("data directory", "its file `identity` is damaged");
    let (owner, incarnation) = text.split_once(' ').ok_or_else(damaged)?;
    let incarnation = hex::decode(incarnation).ok().filter(|bytes| bytes.len() == INCARNATION_BYTES);
    owner.parse().ok().zip(incarnation).ok_or_else(damaged)
}

pub fn read(text: &str, node_id: u64) -> Result<Vec<u8>, StoreError> {
    let (owner, incarnation) = parse(text)?;
    if owner != node_id {
        return Err(StoreError::corrupt(
            "data directory",
            format!("it belongs to node {owner}, not to node {node_id}; check node_id and data_dir"),
        ));
    }
    Ok(incarnation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_identity_and_its_node() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("data");
        let first = identify(&data, 4, [0xa7; 16]).expect("new");
        assert_eq!(first, [0xa7; 16]);
        assert_eq!(identify(&data, 4, [1; 16]).expect("again"), first);
        let other = identify(&data, 5, [1; 16]).expect_err("of another node").to_string();
        assert!(other.contains("belongs to node 4, not to node 5"), "{other}");
        assert_eq!(recorded_cluster(&data).expect("readable"), None);
        for text in ["/1,2", "a/1,2"] {
            record_cluster(&data, text).expect("written");
            assert_eq!(recorded_cluster(&data).expect("readable").as_deref(), Some(text));
        }
        fs_err::write(data.join(FILE), "4 zz").expect("written");
        assert!(identify(&data, 4, [1; 16]).is_err());
    }

    #[test]
    fn a_discarded_directory_takes_a_new_node_and_keeps_the_files_of_others() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("data");
        discard(&data).expect("there is nothing to do");
        identify(&data, 2, [1; 16]).expect("new");
        record_cluster(&data, "a/1").expect("written");
        assert!(!has_replicas(&data).expect("readable"));
        for folder in ["state/0", "log", "backups"] {
            fs_err::create_dir_all(data.join(folder)).expect("created");
        }
        assert!(has_replicas(&data).expect("readable"));
        assert_eq!(owner(&data).expect("readable"), Some((2, vec![1; 16])));
        fs_err::create_dir(data.join("restoring")).expect("created");
        assert!(!has_replicas(&data).expect("readable"));
        discard(&data).expect("deleted");
        let left = fs_err::read_dir(&data).expect("readable").map(|entry| entry.expect("readable").file_name());
        assert_eq!(left.collect::<Vec<_>>(), ["backups"]);
        assert_eq!(identify(&data, 102, [2; 16]).expect("new again"), [2; 16]);
    }

    #[test]
    fn only_its_owner_reads_a_data_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let (new, old) = (directory.path().join("new"), directory.path().join("old"));
        fs_err::create_dir(&old).expect("a directory");
        fs_err::set_permissions(&old, std::fs::Permissions::from_mode(0o755)).expect("it is ours");
        for data in [new, old] {
            identify(&data, 4, [1; 16]).expect("a data directory");
            let mode = fs_err::metadata(&data).expect("it is there").permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{}", data.display());
        }
    }
}
