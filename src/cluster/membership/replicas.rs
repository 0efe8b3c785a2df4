//! Creates and drops this node's replicas of data shards, as the placements say. Nothing else does.
//!
//! A replica that is created by outdated rows does no harm. A replica is dropped only if a linearizable read, made after it has
//! stopped, shows that its group has let it go. So no leader counts on an entry that it has acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::{blocking, periodic};
use everstep_raft::applied_hash::id;
use everstep_raft::{Group, OpenError, first_membership};
use everstep_storage::{FIRST_ENTRY, StoreError};
use futures::future::try_join_all;
use parking_lot::Mutex;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{AppliedHash, GreetRequest, ShardStatus};
use statemachine::split::layout;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::revived_parent::{last_hashes, stop_if_revived};
use super::{Rows, origin};
use crate::{SYSTEM_SHARD, Server, Target, Traffic};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a child's first leader asks for votes, until the other voters have started their replicas.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(40);
const CAMPAIGNS_MAX: usize = 50;

/// The shards whose replicas are being created or dropped.
type Busy = Mutex<BTreeSet<u32>>;

/// Starts the replicas that are on the disk, and those that this node needs.
pub(super) async fn start_all(server: &Arc<Server>) -> Result<(), OpenError> {
    let rows = server.directory.rows();
    let mut stored = server.groups.stored_shards();
    stored.retain(|shard| server.groups.has_data(*shard) || server.groups.directory(*shard).is_being_dropped());
    server.groups.set_shard_count(needed(server, &rows).union(&stored).count() as u32);
    try_join_all(stored.into_iter().map(|shard| server.start_shard(shard))).await?;
    create_missing(server, &Busy::default()).await
}

/// Runs until dropped.
pub(super) async fn keep(server: Arc<Server>) {
    let (server, busy) = (&server, &Busy::default());
    let create = || async move {
        if let Err(error) = create_missing(server, busy).await {
            server.tasks.fail(format!("cannot create a replica: {:#}", anyhow::Error::from(error)));
        }
    };
    tokio::join!(repeat(server, create), drop_unneeded(server, busy), repeat(server, || delete_foreign_rows(server)));
}

async fn repeat<F: std::future::Future>(server: &Server, round: impl Fn() -> F) {
    let mut changed = server.directory.row_versions.watch_cluster();
    loop {
        changed.mark_unchanged();
        round().await;
        timeout_at(periodic::next(CHECK_INTERVAL), changed.changed()).await.ok();
    }
}

fn needed(server: &Server, rows: &Rows) -> BTreeSet<u32> {
    let all = rows.shards().into_iter().chain(rows.placements.keys().copied());
    all.filter(|shard| rows.needs_replica(server.directory.this_node(), *shard)).collect()
}

async fn create_missing(server: &Arc<Server>, busy: &Busy) -> Result<(), OpenError> {
    if !origin::has_current_rows(server) {
        return Ok(());
    }
    let rows = &server.directory.rows();
    let mut missing = needed(server, rows);
    let count = missing.len() as u32;
    missing.retain(|shard| server.groups.group(*shard).is_none() && busy.lock().insert(*shard));
    if !missing.is_empty() {
        server.groups.set_shard_count(count);
    }
    try_join_all(missing.iter().map(|shard| create(server, rows, *shard))).await?;
    busy.lock().retain(|shard| !missing.contains(shard));
    Ok(())
}

/// Starts a replica, unless it has to wait for its first rows. One that starts empty gets them from its leader.
async fn create(server: &Arc<Server>, rows: &Rows, shard: u32) -> Result<(), OpenError> {
    let (groups, place) = (&server.groups, rows.placements.get(&shard).cloned().unwrap_or_default());
    groups.end_transfers(shard);
    if !groups.close_shard(shard).await? || (place.from_backup && !groups.has_data(shard)) {
        return Ok(());
    }
    let split = layout::origin_of(&rows.splits, shard).filter(|_| !place.founders.is_empty());
    if let (Some(split), true) = (split, groups.is_new(shard)?) {
        match groups.group(split.parent) {
            Some(parent) if server.directory.is_retired(parent.shard()) => {
                let Ok(hashes) = last_hashes(server, split.parent) else { return Ok(()) };
                stop_if_revived(server, &parent, split, &hashes);
                let (store, directory, voters) =
                    (parent.store().clone(), groups.directory(shard), first_membership(&place.founders)?);
                let built = blocking::spawn(move || store.build_child(&directory, shard, voters));
                built.await.map_err(|error| StoreError::io("splitting a state store", error))??;
            }
            behind
                if rows.needs_replica(server.directory.this_node(), split.parent)
                    && (behind.is_some() || rows.is_unfounded(shard)) =>
            {
                // This makes a follower apply the entries that it has held back.
                drop(behind.map(|parent| parent.add_reader(None)));
                return Ok(());
            }
            Some(_) | None => {}
        }
    }
    let group = server.start_shard(shard).await?;
    if rows.is_unfounded(shard)
        && place.voters.get(shard as usize % place.voters.len()) == Some(&server.directory.this_node())
    {
        server.tasks.spawn("first election", campaign(group, CAMPAIGN_INTERVAL + groups.config().round_trip));
    }
    Ok(())
}

async fn campaign(group: Arc<Group>, interval: Duration) {
    for _ in (0..CAMPAIGNS_MAX).take_while(|_| group.status().term == 0) {
        group.campaign().await;
        sleep(interval).await;
    }
}

async fn drop_unneeded(server: &Arc<Server>, busy: &Busy) {
    let groups = server.groups.clone();
    let stored = &Mutex::new(blocking::spawn(move || groups.stored_shards()).await.unwrap_or_default());
    let round = || async move {
        let rows = server.directory.rows();
        stored
            .lock()
            .extend(server.groups.groups().iter().map(|group| group.shard()).filter(|shard| *shard != SYSTEM_SHARD));
        let unneeded = Vec::from_iter(
            stored.lock().iter().copied().filter(|shard| rows.may_drop(server.directory.this_node(), *shard)),
        );
        for shard in unneeded.into_iter().filter(|shard| busy.lock().insert(*shard)) {
            match drop_replica(server, shard).await {
                Ok(()) => {
                    stored.lock().remove(&shard);
                    tracing::info!(shard, "this node has dropped its replica");
                }
                Err(error) => tracing::debug!(shard, %error, "the replica is not dropped yet"),
            }
            busy.lock().remove(&shard);
        }
    };
    repeat(server, round).await;
}

async fn drop_replica(server: &Arc<Server>, shard: u32) -> anyhow::Result<()> {
    let (groups, node) = (&server.groups, server.directory.this_node());
    if let Some(group) = groups.group(shard) {
        let rows = confirm_drop(server, shard).await?;
        let split = layout::end_of(&rows.splits, shard);
        let history = match split {
            Some(split) => {
                let mut children = split.children.iter().filter(|child| rows.needs_replica(node, child.shard));
                ensure!(children.all(|child| groups.group(child.shard).is_some()), "a child is yet to be cloned");
                last_hashes(server, shard)?
            }
            None => check_for_only_copy(server, &group).await?,
        };
        // What a retired shard has not committed comes after its split, and was refused.
        if !server.directory.is_retired(shard) {
            groups.keep_replaced(&group, history.iter().map(id).collect()).await?;
        }
        server.directory.remove(shard);
        groups.stop_shard(shard).await;
        split.inspect(|split| stop_if_revived(server, &group, split, &history));
    }
    ensure!(groups.close_shard(shard).await?, "it is still being read");
    confirm_drop(server, shard).await?;
    if let Err(error) = groups.drop_shard(shard, FIRST_ENTRY).await {
        server.tasks.fail(format!("cannot drop the replica of shard {shard}: {:#}", anyhow::Error::from(error)));
    }
    Ok(())
}

async fn confirm_drop(server: &Arc<Server>, shard: u32) -> anyhow::Result<Rows> {
    let rows = Rows::read(&server.router.read(Target::System, Instant::now() + TIMEOUT).await?)?;
    ensure!(rows.may_drop(server.directory.this_node(), shard), "it is needed again");
    Ok(rows)
}

/// Stops the node if its group has gone back to an old disk image. No leader calls this replica any more, so nothing else
/// would notice. Returns the leader's hashes.
async fn check_for_only_copy(server: &Server, group: &Group) -> anyhow::Result<Vec<AppliedHash>> {
    let (shard, Some(last)) = (group.shard(), server.groups.last_acknowledged(group)) else { return Ok(Vec::new()) };
    let leader = server
        .directory
        .leader_of(shard)
        .filter(|leader| *leader != server.directory.this_node())
        .context("it has no leader")?;
    let mut client =
        AdminClient::new(server.directory.connection(leader, Traffic::Polls)?).max_decoding_message_size(usize::MAX);
    let request = GreetRequest { hashes_of: vec![shard], ..Default::default() };
    let mut answer = timeout(TIMEOUT, client.greet(request)).await??.into_inner();
    let applied = answer.hashes.remove(&shard).unwrap_or_default().entries;
    if server.groups.may_differ(group, &applied) {
        server.groups.stop_diverged(&format!(
            "node {leader} leads shard {shard} without some entry up to {}, which may be committed",
            last.index
        ));
    }
    server.groups.stop_if_too_old(group, &applied);
    ensure!(applied.iter().any(|entry| entry.index >= last.index), "its leader is behind");
    // A group that has gone back to an earlier membership needs this vote, whatever the placement says.
    let has_vote = |seen: &ShardStatus| seen.shard == shard && seen.voters.contains(&server.directory.this_node());
    ensure!(!server.latest_status().shards.iter().any(has_vote), "it is still a voter");
    Ok(applied)
}

/// Frees the space of the rows that splits have given to other shards, in one replica at a time.
async fn delete_foreign_rows(server: &Server) {
    let rows = server.directory.rows();
    for shard in rows.shards().into_iter().filter(|shard| !rows.is_unfounded(*shard)) {
        let Some(group) = server.groups.group(shard).filter(|group| group.store().has_foreign_rows()) else { continue };
        let (store, before) = (group.store().clone(), group.store().file_bytes());
        if server.groups.disk_free_bytes() < before + server.groups.resources().config.disk_reserve_bytes {
            continue;
        }
        match blocking::spawn(move || store.delete_foreign_rows()).await {
            Ok(Ok(())) => tracing::info!(
                shard,
                before,
                after = group.store().file_bytes(),
                "deleted the rows of other shards after a split"
            ),
            Ok(Err(error)) => tracing::warn!(shard, %error, "cannot delete the rows of other shards; retrying"),
            Err(_) => return,
        }
        // The old snapshot still links the parent's files.
        group.make_snapshot().await;
    }
}
