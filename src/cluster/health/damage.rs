//! Takes a node out of service whose files are damaged, before the damage is copied to other replicas or into the backup.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use everstep_base::blocking;
use everstep_raft::Group;
use everstep_storage::identity::Note;
use everstep_storage::{StoreError, fatal};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::Server;

/// How long a node that has found damage runs on, so that its answer to a scrub reaches the operator.
const STOP_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Reads a replica's files. If they are damaged, stops the node, and keeps a supervisor from starting it again.
pub(crate) async fn verify(server: &Server, group: &Group) -> Result<(), StoreError> {
    let (store, stop) = (group.store().clone(), CancellationToken::new());
    let _stop_when_dropped = stop.clone().drop_guard();
    let verified = blocking::spawn(move || store.verify_files(&stop)).await;
    let verified = verified.map_err(|error| StoreError::io("verifying a state store", error))?;
    if let Err(damage @ StoreError::Corrupt { .. }) = verified.clone() {
        server.write_note(Note::Damaged, damage.to_string()).await.ok();
        server.tasks.spawn("stop after damage", async move {
            sleep(STOP_DELAY).await;
            fatal::stop("verifying a state store", damage)
        });
    }
    verified
}

/// Returns why the node must not start, if it has found damage.
pub(crate) fn refusal(data_dir: &Path) -> Result<Option<String>, StoreError> {
    let file = data_dir.join(Note::Damaged.file());
    Ok(Note::Damaged.read(data_dir)?.map(|damage| {
        format!(
            "this node has found damage ({damage}): replace it, and check the backup with `everstep backup verify --restore`. If the cluster cannot do without it, delete {}",
            file.display()
        )
    }))
}

/// Returns true until the node has found the files of versions before 0.4.0 whole.
pub(super) fn checks_old_files(server: &Server) -> bool {
    !server.has_checked_old_files.load(Ordering::Relaxed) && !shards_with_old_files(server).is_empty()
}

fn shards_with_old_files(server: &Server) -> Vec<u32> {
    let old = server.groups.groups().into_iter().filter(|group| group.store().has_unchecked_files());
    old.map(|group| group.shard()).collect()
}

/// Verifies the replicas with files of versions before 0.4.0 in the background, so that damage shows during a rolling upgrade.
pub(crate) fn verify_old_files(server: &Arc<Server>) {
    let (shards, own) = (shards_with_old_files(server), server.clone());
    server.tasks.spawn("check of old files", async move {
        for shard in shards {
            while let Some(group) = own.groups.group(shard) {
                match verify(&own, &group).await {
                    Ok(()) => {
                        tracing::info!(shard, "the files of the earlier version are whole");
                        break;
                    }
                    Err(StoreError::Corrupt { .. }) => return,
                    Err(error) => {
                        tracing::warn!(shard, %error, "cannot verify the files of the earlier version; retrying")
                    }
                }
                drop(group);
                sleep(RETRY_DELAY).await;
            }
        }
        own.has_checked_old_files.store(true, Ordering::Relaxed);
    });
}
