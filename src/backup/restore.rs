//! Restores a cluster to a point in time, into one node's data directory.
//!
//! The result is a new cluster with a new UUID, so that nodes of the original cluster cannot mistake it for their own.
//! The other nodes get their replicas from the restored node. If an object turns out to be damaged, the restore falls
//! back to another snapshot that covers the same moment.

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use everstep_base::config::Config;
use everstep_base::simulation::{self, Safeguard};
use everstep_base::{blocking, boxed, clock};
use everstep_raft::{Command, Rebuild, StoppedNode};
use everstep_storage::identity::Note;
use everstep_storage::{RestoringDirectory, StorageConfig};
use proto::Message;
use statemachine::access::RECOVERED;
use statemachine::op::op::Kind;
use statemachine::settings::{PolicyOp, PutPolicy, policy_op};
use statemachine::standby::{self, Begin, Primary};
use statemachine::system::policy::{STORAGES, Sections};
use statemachine::{Format, op, state, tables};

use super::catalog::only_one;
use super::later_exports::{self, LaterExports};
use super::rebuild::rebuild;
use super::standby::claims::{Claims, Standbys};
use super::{Problem, Storage, StoredCluster, format_time, stored_clusters};

const UNTOLD: &str = "the standbys of this cluster cannot be told of the restore, so one could be promoted beside it. Restore with \
                      write access to the storage; or, for a drill or once all standbys are deleted, add --ignore-standbys";

/// What is to be restored, and how.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions<'o> {
    /// The cluster's UUID or name. Optional if the storage holds only one cluster, or only one that covers `moment`.
    pub cluster: Option<&'o str>,
    /// The time to restore to, in nanoseconds since the epoch; `None` for the end of the backup.
    pub moment: Option<i64>,
    /// Makes the restored cluster read-only.
    pub frozen: bool,
    /// The cluster may add to the archive that its configuration names.
    pub continue_archive: bool,
    /// Goes on although the original cluster's standbys cannot be told of the restore.
    pub ignore_standbys: bool,
    /// Makes the restored cluster a standby, which goes on to follow the backup.
    pub standby: bool,
    /// Restores only the system shard. The configured nodes rebuild their shares of the others when they start.
    pub spread: bool,
}

/// Result of a restore.
pub struct Restored {
    /// The moment to which the cluster was restored, in nanoseconds since the epoch.
    pub moment: i64,
    /// Without a chosen moment: how far some shards were copied after `progress.json` was written.
    pub unrecorded_until: Option<i64>,
    /// A shard's latest changes are left out, because its time is ahead.
    pub ahead: Option<Problem>,
    /// The latest moment comes from a version before 0.4.0.
    pub is_moment_unchecked: bool,
    /// Name of the original cluster.
    pub cluster_id: String,
    pub uuid: String,
    /// Damaged objects that the restore could do without.
    pub damaged: Vec<Problem>,
    /// The UUID of a standby that has taken the original cluster's place, or [`RECOVERED`]; or why that is unknown.
    pub successor: anyhow::Result<Option<String>>,
    /// Whether the original cluster's standbys, if it has any, could be told of the restore.
    pub recorded: anyhow::Result<()>,
    pub later_exports: LaterExports,
    /// The names of the API keys that were revoked after the moment, and stay so.
    pub revoked_keys: Vec<String>,
    /// The original's `[backup]` and `[archive]`, if the configuration lacks them.
    pub lacking_storages: Sections,
}

/// Restores a cluster. `config` describes the node that will run with the data, and the other members.
#[boxed]
pub async fn restore(storage: &Storage, options: RestoreOptions<'_>, config: &Config) -> anyhow::Result<Restored> {
    let clusters = stored_clusters(storage, options.cluster).await?;
    let mut cluster = match options.standby {
        true => choose_primary(storage, clusters).await?,
        false => choose(storage, clusters, options.moment)?,
    };
    let hides_the_end = |problem: &Problem| {
        matches!(
            problem,
            Problem::NoProgress | Problem::TooManyShards { .. } | Problem::OldDescription | Problem::ShardAhead(_)
        )
    };
    // A standby goes on to read the rest.
    if options.moment.is_none() && !options.standby && cluster.problems().iter().any(hides_the_end) {
        return Err(cannot_restore(&cluster, " to its latest moment, which is unknown", &[]));
    }
    let moment = options.moment.or(cluster.copied_until()).ok_or_else(|| cannot_restore(&cluster, "", &[]))?;
    let mut damaged = Vec::new();
    if !cluster.can_restore(moment) {
        return Err(cannot_restore(&cluster, &format!(" to {}", format_time(moment)), &[]));
    }
    let (uuid, accepts_writes) = (uuid::Uuid::new_v4().to_string(), !options.frozen && !options.standby);
    if let Some(archive) = config.archive.storage.as_ref().filter(|_| accepts_writes && !options.continue_archive) {
        bail!(
            "the restored cluster would write to the archive {archive}. If it takes the original's place, add --continue-archive. \
             For a rehearsal, remove [archive] from the configuration, or add --frozen"
        );
    }
    let resumes =
        accepts_writes && options.moment.is_none() && config.backup.storage.iter().any(|at| storage.is_at(at));
    let primary = cluster.uuid.clone();
    let (claims, must_tell) =
        (Claims { storage, primary: &primary }, accepts_writes && !simulation::omits(Safeguard::RestoreRecord));
    // This look only spares the download.
    let before = claims.standbys().await.ok();
    refuse_successor(before.as_ref().and_then(Standbys::taken_by).filter(|_| resumes))?;
    let directory = blocking::in_place(|| RestoringDirectory::create(&config.data_dir))?;
    if must_tell && !options.ignore_standbys && before.is_some_and(|found| found.has_standby) {
        claims.check_writable().await.context(UNTOLD)?;
    }
    let node = blocking::in_place(|| StoppedNode::open(&directory.path(), config.node_id, StorageConfig::default()))?;
    let layout = layout(storage, &cluster, moment, options, config)?;
    let (mut later_exports, mut revoked_keys, mut lacking_storages) = Default::default();
    for shard in cluster.shards_at(moment).into_iter().filter(|shard| *shard == 0 || !options.spread) {
        let mut replica =
            restore_shard(storage, &mut cluster, (shard, moment), options.standby, &node, &mut damaged).await?;
        if shard == 0 {
            let restored = (&cluster, moment);
            (later_exports, revoked_keys) =
                follow_later_log(storage, restored, options, &mut replica, &directory).await?;
            let policy;
            (policy, lacking_storages) = first_policy(config, options, &replica)?;
            let ops = [new_cluster(config, &uuid, options.frozen, &layout), policy];
            blocking::in_place(|| ops.into_iter().try_for_each(|op| replica.apply_last(command(op, moment))))?;
        }
        blocking::in_place(|| replica.finish())?;
    }
    let (successor, recorded) = match claims.standbys().await {
        Ok(found) if !found.has_standby || found.taken_by().is_some() => (Ok(found.taken_by()), Ok(())),
        found if !must_tell => (found.map(|_| None), Ok(())),
        found => match claims.record_restore(&uuid).await {
            Ok(successor) => (Ok(successor), Ok(())),
            Err(error) if options.ignore_standbys => (found.map(|_| None), Err(error)),
            Err(error) => return Err(error.context(UNTOLD)),
        },
    };
    refuse_successor(successor.as_ref().ok().cloned().flatten().filter(|_| resumes))?;
    blocking::in_place(|| {
        node.close();
        Note::Restored.write(&config.data_dir, &clock::now().to_string())?;
        directory.finish()
    })?;
    Ok(Restored {
        moment,
        unrecorded_until: cluster.unrecorded_until().filter(|_| options.moment.is_none()),
        ahead: cluster.shard_ahead(),
        is_moment_unchecked: options.moment.is_none() && !cluster.progress_has_checksum,
        cluster_id: cluster.cluster_id,
        uuid: cluster.uuid,
        damaged,
        successor,
        recorded,
        later_exports,
        revoked_keys,
        lacking_storages,
    })
}

/// Checks the restored system shard, and applies what must not be undone by a restore. A standby replays all that by itself.
async fn follow_later_log(
    storage: &Storage,
    (cluster, moment): (&StoredCluster, i64),
    options: RestoreOptions<'_>,
    system: &mut Rebuild,
    directory: &RestoringDirectory,
) -> anyhow::Result<(LaterExports, Vec<String>)> {
    if !cluster.description_has_checksum
        && let Some(problem) = cluster.foreign_rows(&system.rows())?
    {
        bail!("{problem}");
    }
    if options.standby {
        return Ok(Default::default());
    }
    let later = later_exports::read(storage, cluster, moment, system.last()).await?;
    let revoked = later.revoke_keys(storage, (cluster, moment), system, &directory.path()).await?;
    Ok((if options.frozen { LaterExports::default() } else { later.seal(moment, system)? }, revoked))
}

/// Returns the op that gives the new cluster the sections of the configuration, and the original's storages that it lacks. Its storages
/// are only those that the file names, but a cluster that accepts writes keeps the original's authentication unless the file has its own.
fn first_policy(config: &Config, options: RestoreOptions<'_>, system: &Rebuild) -> anyhow::Result<(Kind, Sections)> {
    let original = tables::cluster(&system.rows())?.and_then(|cluster| cluster.policy).unwrap_or_default();
    let (mut sections, mut lacking) = (config.policy(), Sections::new());
    let keeps_auth = !options.frozen && !sections.contains_key("auth");
    for (name, text) in original.sections.clone() {
        // A file from before a command does not undo it.
        let is_unchanged = |own: &String| original.files.values().any(|file| file.sections.get(&name) == Some(own));
        match sections.get(&name).filter(|own| !own.is_empty()) {
            Some(own) if is_unchanged(own) => drop(sections.insert(name, text)),
            Some(_) => {}
            None if STORAGES.contains(&name.as_str()) => drop(lacking.insert(name, text)),
            None if keeps_auth => drop(sections.entry(name).or_insert(text)),
            None => {}
        }
    }
    let mut commanded = original.commanded;
    commanded.retain(|name| sections.get(name) == original.sections.get(name));
    let put = PutPolicy { replaces: 0, sections, commanded };
    Ok((Kind::Policy(PolicyOp { kind: Some(policy_op::Kind::Put(put)) }), lacking))
}

fn refuse_successor(successor: Option<String>) -> anyhow::Result<()> {
    let Some(successor) = successor else { return Ok(()) };
    bail!(
        "{}, and has the later writes: restore its backup, or create a standby from it. If it has none, or to run this older \
         state beside it, name the moment with --to",
        describe_successor(&successor)
    )
}

/// Says who has taken a cluster's place, for [`Restored::successor`].
pub fn describe_successor(successor: &str) -> String {
    match successor {
        RECOVERED => "a recovered cluster took this cluster's place".into(),
        uuid => format!("a standby ({uuid}) took this cluster's place"),
    }
}

/// Rebuilds a shard as of a moment, for a new cluster. Damaged objects move from `cluster` to `damaged`.
pub(super) async fn restore_shard(
    storage: &Storage,
    cluster: &mut StoredCluster,
    (shard, moment): (usize, i64),
    is_standby: bool,
    node: &StoppedNode,
    damaged: &mut Vec<Problem>,
) -> anyhow::Result<Rebuild> {
    let mut replica = blocking::in_place(|| node.rebuild(shard as u32))?;
    loop {
        let Some(&snapshot) = cluster.snapshots_for(shard, moment).first() else {
            return Err(cannot_restore(cluster, &format!(" to {}", format_time(moment)), damaged));
        };
        let rebuilt = rebuild(storage, cluster, (shard, snapshot), moment, &mut replica).await;
        let Some((shard, path)) = rebuilt.with_context(|| format!("shard {shard}"))? else { break };
        cluster.shards[shard].remove(&path);
        damaged.push(Problem::Damaged { shard, path });
    }
    // A retired shard would refuse the op that makes it a standby.
    ensure!(
        !tables::shard_row(&replica.rows())?.access.is_retired,
        "shard {shard} was split at this very moment: choose a millisecond earlier, or try again"
    );
    // Workers may have later events in their caches.
    let resync = (shard != 0).then(|| Kind::Resync(op::Resync::default()));
    let role = match is_standby {
        true => vec![begin_standby(storage, cluster, shard, &replica, moment)?],
        false => unseal(&replica)?.into_iter().chain(resync).collect(),
    };
    blocking::in_place(|| role.into_iter().try_for_each(|kind| replica.apply_last(command(kind, moment))))?;
    Ok(replica)
}

fn layout(
    storage: &Storage,
    cluster: &StoredCluster,
    moment: i64,
    options: RestoreOptions<'_>,
    config: &Config,
) -> anyhow::Result<op::Layout> {
    let mut layout = op::Layout { splits: cluster.splits_until(moment).cloned().collect(), ..Default::default() };
    if options.spread {
        let nodes =
            std::collections::BTreeSet::from_iter(config.peers.iter().map(|peer| peer.id).chain([config.node_id]));
        layout.holders = cluster
            .shards_at(moment)
            .into_iter()
            .skip(1)
            .map(|shard| shard as u32)
            .zip(nodes.iter().copied().cycle())
            .collect();
        layout.backup = Some(state::BackupMoment {
            storage: storage.absolute_location()?,
            uuid: cluster.uuid.clone(),
            moment,
            is_for_standby: options.standby,
        });
    }
    Ok(layout)
}

/// Chooses the cluster to restore. A candidate is ruled out only if its backup is intact and does not span `moment`, so
/// that damage never silently selects another cluster.
fn choose(storage: &Storage, mut clusters: Vec<StoredCluster>, moment: Option<i64>) -> anyhow::Result<StoredCluster> {
    if let Some(moment) = moment.filter(|_| clusters.len() > 1) {
        let in_gap = |cluster: &StoredCluster| cluster.gaps().iter().any(|gap| gap.contains(moment));
        clusters.retain(|cluster| cluster.can_restore(moment) || in_gap(cluster) || !cluster.problems().is_empty());
        if clusters.is_empty() {
            bail!("there is no backup of this moment: see `everstep backup list`");
        }
    }
    only_one(storage, clusters)
}

/// Chooses the cluster that a standby is to follow. Clusters whose place another one has taken are ruled out.
async fn choose_primary(storage: &Storage, clusters: Vec<StoredCluster>) -> anyhow::Result<StoredCluster> {
    let (mut active, mut successors) = (Vec::new(), Vec::new());
    for cluster in clusters {
        match (Claims { storage, primary: &cluster.uuid }).rival(None).await? {
            Some(successor) => successors.push(successor),
            None => active.push(cluster),
        }
    }
    if let (true, Some(why)) = (active.is_empty(), successors.pop()) {
        bail!(why);
    }
    let cluster = only_one(storage, active)?;
    ensure!(
        cluster.records_gaps || cluster.shards.is_empty(),
        "the backup of `{}` comes from version 0.2.0, which a standby cannot follow: upgrade the primary",
        cluster.cluster_id
    );
    ensure!(
        cluster.latest().is_some(),
        "{}\nIf the primary has only just begun its backup, try again later.",
        cannot_restore(&cluster, "", &[])
    );
    Claims { storage, primary: &cluster.uuid }.check_storage().await?;
    Ok(cluster)
}

fn begin_standby(
    storage: &Storage,
    cluster: &StoredCluster,
    shard: usize,
    replica: &Rebuild,
    moment: i64,
) -> anyhow::Result<Kind> {
    let (uuid, cluster_id) = (cluster.uuid.clone(), cluster.cluster_id.clone());
    let primary = (shard == 0).then_some(Primary { storage: storage.absolute_location()?, uuid, cluster_id });
    let begin = Begin { next: replica.last() + 1, primary, moment };
    Ok(Kind::Standby(standby::Op { kind: Some(standby::Kind::Begin(begin)) }))
}

/// Returns the op that undoes a seal, which belonged to the original cluster.
fn unseal(replica: &Rebuild) -> anyhow::Result<Option<Kind>> {
    let access = tables::shard_row(&replica.rows())?.access;
    Ok(access
        .is_sealed()
        .then(|| Kind::SealShard(op::SealShard { number: access.seal_number + 1, ..Default::default() })))
}

/// Explains why a moment cannot be restored, and which ones can.
fn cannot_restore(cluster: &StoredCluster, to: &str, damaged: &[Problem]) -> anyhow::Error {
    let mut text = format!("the backup of {} cannot be restored{to}", cluster.name());
    for problem in damaged.iter().chain(&cluster.problems()) {
        text += &format!("\n  {problem}");
    }
    for range in cluster.ranges() {
        text += &format!("\n--to can be {} to {}", format_time(range.from), format_time(range.until));
    }
    anyhow!(text)
}

/// Returns the op that makes the restored rows a new cluster with the configured nodes.
fn new_cluster(config: &Config, uuid: &str, frozen: bool, layout: &op::Layout) -> Kind {
    let others = config.peers.iter().filter(|peer| peer.id != config.node_id);
    let own = state::Node {
        node_id: config.node_id,
        peer_address: config.advertised_peer_address(),
        ..state::Node::default()
    };
    let others = others.map(|peer| state::Node {
        node_id: peer.id,
        peer_address: peer.address.clone(),
        ..state::Node::default()
    });
    Kind::RestoreCluster(op::RestoreCluster {
        cluster_id: config.cluster_id.clone(),
        uuid: uuid.into(),
        node_id: config.node_id,
        nodes: std::iter::once(own).chain(others).collect(),
        frozen,
        layout: Some(layout.clone()),
    })
}

pub(super) fn command(kind: Kind, moment: i64) -> Command {
    let proposal = op::Proposal {
        time_and_seed: Some(op::TimeAndSeed { now: moment, seed: Bytes::copy_from_slice(&rand::random::<[u8; 16]>()) }),
        op: Some(op::Op { kind: Some(kind) }),
        op_id: Bytes::copy_from_slice(&rand::random::<[u8; 8]>()),
        format: Format::NEWEST.number(),
        ..op::Proposal::default()
    };
    Command::new(proposal.encode_to_vec().into(), Format::NEWEST)
}
