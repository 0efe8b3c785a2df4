//! `everstep backup`: backs up a running cluster to a directory or an S3 bucket, and restores it to a point in time.

mod report;

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use everstep_backup::{self as backup, Copies, Keys, RestoreOptions, Storage, format_time};
use everstep_base::clock;
use everstep_base::config::{Config, duration};
use everstep_base::output::Output;
use everstep_objectstore::KeyError;
use serde_json::json;
use setting::amount;
use statemachine::rfc3339;

use super::confirm::Confirm;
use super::nodes::Nodes;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const RATE_MIN: u64 = 1 << 10;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Back up a running cluster. Backups to the same storage are incremental: only new, missing or damaged data is
    /// copied. A continuous backup to that storage keeps this one until `prune` removes it.
    Create(Create),
    /// List the time ranges to which each cluster can be restored. Looks only at object names and sizes; `verify`
    /// checks the contents.
    List(Stored),
    /// Read every object in the backup storage and verify its checksum.
    ///
    /// Fails if a cluster cannot be restored or its backup has lost data. Lists the time ranges that cannot be
    /// restored.
    Verify(Verify),
    /// Restore a cluster into one node's empty data directory. Start that node first; the other nodes copy their data
    /// from it.
    Restore(Restore),
    /// Delete backup data that is only needed for restore points older than --keep, one-off backups included. The latest restore point is always
    /// kept.
    Prune(Prune),
    /// Delete a cluster's entire backup.
    Delete(Delete),
}

#[derive(clap::Args)]
pub(super) struct Location {
    /// Backup storage: a directory, or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and
    /// if needed AWS_REGION and AWS_ENDPOINT_URL.
    #[arg(long, value_name = "LOCATION", env = "EVERSTEP_BACKUP")]
    pub(super) storage: String,
    /// File with a key of an encrypted storage. Can be given several times; one key that fits is enough. Commands with
    /// --config take the keys from that file by default.
    #[arg(long = "key-file", value_name = "FILE", env = "EVERSTEP_KEY_FILE")]
    pub(super) key_files: Vec<PathBuf>,
}

impl Location {
    pub(super) fn keys(&self) -> anyhow::Result<Keys> {
        Keys::read(&self.key_files)
    }

    fn open_existing(&self) -> anyhow::Result<Storage> {
        backup::open_existing(&self.storage, self.keys()?)
    }

    /// Opens the backup that the node of `config` is restored from. If the new cluster's nodes will read it too, their own keys
    /// must fit as well.
    pub(super) async fn open_source(&self, config: &Config, nodes_read_it: bool) -> anyhow::Result<Storage> {
        const ADVICE: &str = "The new cluster takes the keys for this backup from `backup.source_key_files` in its \
            configuration ([] for none), or else from `backup.key_files`.";
        if self.key_files.is_empty() || nodes_read_it {
            let storage = backup::open_existing(&self.storage, backup::source_keys(&config.backup)?)?;
            match storage.check_keys().await {
                Err(error) if error.is::<KeyError>() => {
                    bail!(KeyError(format!("the keys in the configuration do not fit: {error}\n{ADVICE}")))
                }
                checked => checked?,
            }
            if self.key_files.is_empty() {
                return Ok(storage);
            }
        }
        self.open_existing()
    }
}

#[derive(clap::Args)]
pub(super) struct Stored {
    #[command(flatten)]
    pub(super) location: Location,
    /// UUID or name of the cluster, if the storage holds backups of several clusters.
    #[arg(long, value_name = "UUID")]
    pub(super) cluster: Option<String>,
}

#[derive(clap::Args)]
struct Create {
    #[command(flatten)]
    location: Location,
    /// Maximum read rate from the cluster, in bytes per second. A higher rate slows down the cluster's clients.
    #[arg(long, value_name = "BYTES", default_value = "24MiB", value_parser = rate)]
    rate: u64,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    scratch: Scratch,
}

#[derive(clap::Args)]
struct Verify {
    #[command(flatten)]
    stored: Stored,
    /// Also test a restore: rebuild each shard's latest state from each of its two newest snapshots, and compare the
    /// results.
    #[arg(long)]
    restore: bool,
    /// Also fail unless every moment from this long ago to the latest one can be restored, such as 30d, and the latest
    /// is at most an hour old, and within that period. This finds losses that leave no trace in the storage. The cluster at --address is asked for
    /// its time.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    keep: Option<Duration>,
    /// With --keep: do not ask the cluster. You vouch that its time has never been ahead of this machine's clock; otherwise a
    /// backup that has stopped may pass.
    #[arg(long, requires = "keep")]
    trust_clocks: bool,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    scratch: Scratch,
}

#[derive(clap::Args)]
struct Scratch {
    /// Working directory for test restores, with enough free space for the largest shard. Snapshots of versions before
    /// 0.4.0 are always checked there. Default: the system's temporary directory.
    #[arg(long, value_name = "FOLDER")]
    scratch: Option<PathBuf>,
}

impl Scratch {
    fn folder(self) -> anyhow::Result<PathBuf> {
        let Some(folder) = self.scratch else { return Ok(std::env::temp_dir()) };
        ensure!(folder.is_dir(), "--scratch: there is no folder {}", folder.display());
        Ok(folder)
    }
}

#[derive(clap::Args)]
struct Restore {
    #[command(flatten)]
    stored: Stored,
    /// Configuration file of the node to restore into.
    #[arg(long, short = 'c', value_name = "FILE")]
    config: PathBuf,
    /// Point in time to restore to, with a time zone, such as 2026-03-01T09:30:00Z or 2026-03-01T10:30:00.250+01:00.
    /// Default: the latest state in the backup.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<i64>,
    /// Make the restored cluster permanently read-only: it fires no timers, dispatches no tasks and deletes no expired
    /// workflows.
    #[arg(long)]
    frozen: bool,
    /// With `archive.storage`: the restored cluster takes the original's place, and goes on writing its archive.
    #[arg(long)]
    continue_archive: bool,
    /// Restore although the storage is read-only, so that the original's standbys cannot be told. For a drill, or once they
    /// are deleted.
    #[arg(long, env = "EVERSTEP_IGNORE_STANDBYS")]
    ignore_standbys: bool,
    /// Divide the data among all nodes in `peers`, for a cluster that one node cannot hold. Each node reads its share from the
    /// storage when it starts.
    #[arg(long)]
    spread: bool,
}

#[derive(clap::Args)]
struct Prune {
    #[command(flatten)]
    stored: Stored,
    /// How far back restores must remain possible, with a unit, such as 30d.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    keep: Duration,
    /// Show what would be deleted, without deleting anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    scratch: Scratch,
}

#[derive(clap::Args)]
struct Delete {
    #[command(flatten)]
    location: Location,
    /// UUID of the cluster whose backup to delete.
    #[arg(long, value_name = "UUID")]
    cluster: uuid::Uuid,
    #[command(flatten)]
    confirm: Confirm,
}

fn rate(text: &str) -> Result<u64, String> {
    let rate: u64 = amount::parse_argument(text)?;
    (rate >= RATE_MIN).then_some(rate).ok_or_else(|| "must be at least 1KiB, with its unit, such as 24MiB".into())
}

fn moment(text: &str) -> Result<i64, String> {
    // Accept a space between date and time, as well as RFC 3339's `T`.
    let time = rfc3339::nanos(&text.trim().replacen(' ', "T", 1));
    time.ok_or_else(|| "not a time with a zone, such as 2026-03-01T09:30:00Z".into())
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    let existing = |location: &Location| location.open_existing().map(Arc::new);
    match command {
        Command::Create(create) => {
            let storage = Arc::new(backup::open(&create.location.storage, create.location.keys()?)?);
            with_progress(storage.clone(), create.run(&storage, output)).await
        }
        Command::List(stored) => {
            let storage = existing(&stored.location)?;
            with_progress(storage.clone(), stored.list(&storage, output)).await
        }
        Command::Verify(verify) => {
            let storage = existing(&verify.stored.location)?;
            with_progress(storage.clone(), verify.run(&storage, output)).await
        }
        Command::Restore(restore) => {
            let config = Config::load(&restore.config)?;
            let storage = Arc::new(restore.stored.location.open_source(&config, restore.spread).await?);
            with_progress(storage.clone(), restore.run(&storage, &config, output)).await
        }
        Command::Prune(prune) => {
            let storage = existing(&prune.stored.location)?;
            with_progress(storage.clone(), prune.run(&storage, output)).await
        }
        Command::Delete(delete) => {
            let storage = existing(&delete.location)?;
            with_progress(storage.clone(), delete.run(&storage, output)).await
        }
    }
}

/// Runs `work`, and periodically prints the number of bytes transferred to standard error.
pub(super) async fn with_progress(
    storage: Arc<Storage>,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let progress = tokio::spawn(async move {
        let mut before = (0, 0);
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let (now, seconds) = (storage.transferred(), begun.elapsed().as_secs());
            // Stay quiet once the transfer has paused: the command may be waiting at a confirmation prompt.
            if std::mem::replace(&mut before, now) != now || now == (0, 0) {
                eprintln!(
                    "{seconds} s: {} MB read from {storage}, {} MB written",
                    now.0 / 1_000_000,
                    now.1 / 1_000_000
                );
            }
        }
    });
    let result = work.await;
    progress.abort();
    result
}

impl Create {
    async fn run(self, storage: &Arc<Storage>, output: Output) -> anyhow::Result<()> {
        let scratch = self.scratch.folder()?;
        let copies = Copies::open(storage, &self.nodes.source()?, self.rate).await?;
        let moment = copies.create().await?;
        copies.check_old_snapshots(moment, &scratch).await?;
        let moment = format_time(moment);
        let has_gaps = !copies.take_gaps().is_empty();
        if has_gaps {
            eprintln!(
                "Some earlier moments cannot be restored: the nodes no longer have their log. See `everstep backup list`."
            );
        }
        output.print(
            &format!("The cluster can be restored to {moment}\n"),
            &json!({ "moment": moment, "new_gaps": has_gaps }),
        )
    }
}

impl Stored {
    async fn list(self, storage: &Storage, output: Output) -> anyhow::Result<()> {
        let clusters = backup::stored_clusters(storage, self.cluster.as_deref()).await?;
        clusters.iter().flat_map(report::warnings).for_each(|warning| eprintln!("{warning}"));
        output.print(&report::table(&clusters), &clusters.iter().map(report::to_json).collect())
    }
}

const NO_TIME: &str = "--keep needs the cluster's time to tell the backup's age. Give its nodes with --address, or vouch for its \
    time with --trust-clocks";

impl Verify {
    async fn run(self, storage: &Storage, output: Output) -> anyhow::Result<()> {
        let listed = clock::now();
        let clusters = backup::stored_clusters(storage, self.stored.cluster.as_deref()).await?;
        ensure!(!clusters.is_empty(), "there is no backup in {storage}");
        let scratch = self.scratch.folder()?;
        let answered = match self.keep.is_some() && !self.trust_clocks {
            true => Some(self.nodes.source()?.time().await.context(NO_TIME)?),
            false => None,
        };
        let (mut text, mut results, mut failed, mut has_promises) = (String::new(), Vec::new(), Vec::new(), true);
        for cluster in clusters {
            let mut verified = backup::verify(storage, cluster, &scratch).await?;
            if let Some(keep) = self.keep {
                verified.require_last(keep, listed, answered.as_ref());
            }
            let rehearsed = match self.restore && verified.cluster.latest().is_some() {
                true => Some(backup::rehearse(storage, &verified.cluster, &scratch).await),
                false => None,
            };
            if !verified.is_intact() || matches!(rehearsed, Some(Err(_))) {
                failed.push(verified.cluster.uuid.clone());
            }
            has_promises &= verified.has_promises;
            text += &report::verified_text(&verified, rehearsed.as_ref());
            results.push(report::verified_json(&verified, rehearsed.as_ref()));
        }
        if self.keep.is_none() && !has_promises {
            text += "not checked: whether the backup should have more moments than these; --keep requires a period\n";
        }
        if self.trust_clocks {
            text += "not checked: whether the cluster's time agrees with this machine's clock\n";
        }
        output.print(&text, &results.into())?;
        ensure!(failed.is_empty(), "the backup is damaged, incomplete or out of date: {}", failed.join(", "));
        Ok(())
    }
}

pub(super) const SPREAD: &str = " Then start all other `peers` with empty data directories.\n\
    The data shards have not been read yet: each node rebuilds its share from the storage, and none serves until all have \
    finished. `everstep cluster status` shows how far they are.";

impl Restore {
    async fn run(self, storage: &Storage, config: &Config, output: Output) -> anyhow::Result<()> {
        let options = RestoreOptions {
            cluster: self.stored.cluster.as_deref(),
            moment: self.to,
            frozen: self.frozen,
            continue_archive: self.continue_archive,
            ignore_standbys: self.ignore_standbys,
            standby: false,
            spread: self.spread,
        };
        let restored = backup::restore(storage, options, config).await;
        let restored = restored.with_context(|| format!("cannot restore into {}", config.data_dir.display()))?;
        let damaged: Vec<String> = restored.damaged.iter().map(ToString::to_string).collect();
        damaged.iter().for_each(|problem| eprintln!("{problem}; it was not needed"));
        let (name, uuid, moment) = (&restored.cluster_id, &restored.uuid, format_time(restored.moment));
        let part = if self.spread { "The system shard of " } else { "" };
        let mut text = format!("{part}`{name}` ({uuid}) was restored as of {moment}\nStart node {}.", config.node_id);
        if !self.spread && config.peers.iter().any(|peer| peer.id != config.node_id) {
            text += " Once it is up, start the others with empty data directories. Until a majority runs, it only answers reads.";
        }
        if self.spread {
            text += SPREAD;
        }
        report::restore_warnings(&restored).iter().for_each(|warning| eprintln!("{warning}"));
        if let Err(error) = &restored.recorded {
            eprintln!(
                "warning: the standbys of this cluster cannot be told of the restore, so promote none of them: {error:#}"
            );
        }
        let successor = restored.successor.unwrap_or_else(|error| {
            eprintln!("warning: it is unknown whether a standby took this cluster's place: {error:#}");
            None
        });
        if let Some(what) = successor.as_deref().map(backup::describe_successor) {
            eprintln!("warning: {what}. It has the later writes, and may still run the same workflows.");
        }
        let backup::LaterExports { sealed, deleted, reopened, is_incomplete } = &restored.later_exports;
        for name in sealed {
            text += &format!(
                "\nThe namespace {name:?} was exported later, so it is sealed. `everstep export undo --force` opens it."
            );
        }
        for name in deleted {
            text += &format!("\nThe namespace {name:?} was exported later, so its unfinished import is deleted.");
        }
        for name in reopened {
            text += &format!(
                "\nAn export may have paused the schedules of {name:?}. `everstep export undo --force` resumes them."
            );
        }
        if !restored.revoked_keys.is_empty() {
            text += &format!("\nThese API keys were revoked later, and stay revoked: {:?}", restored.revoked_keys);
        }
        if !self.frozen && !restored.lacking_storages.is_empty() {
            text += "\nThe original had these sections, and this cluster lacks them. If it takes the original's place, give them to \
                     `everstep cluster policy --from FILE`:\n";
            text += everstep_base::config::policy::to_file(&restored.lacking_storages).trim_end();
        }
        if *is_incomplete {
            eprintln!(
                "warning: some of the later log cannot be read, so a namespace that was exported since may be open here too"
            );
        }
        let json = json!({
            "cluster_id": name, "uuid": uuid, "moment": moment, "frozen": self.frozen, "damaged": damaged,
            "successor": successor, "exported_later": ([&sealed[..], deleted].concat()), "export_given_up": reopened,
            "revoked_later": restored.revoked_keys,
        });
        output.print(&(text + "\n"), &json)
    }
}

impl Prune {
    async fn run(self, storage: &Storage, output: Output) -> anyhow::Result<()> {
        let cluster = backup::select(storage, self.stored.cluster.as_deref()).await?;
        let pruned = backup::prune(storage, cluster, self.keep, self.dry_run, &self.scratch.folder()?).await?;
        pruned.damaged.iter().for_each(|problem| eprintln!("warning: {problem}; see `everstep backup verify`"));
        let done = if self.dry_run { "would be removed" } else { "removed" };
        let one_offs = Vec::from_iter(pruned.one_offs.iter().map(|period| format_time(period.until)));
        let named = String::from_iter(one_offs.iter().map(|time| format!("  the one-off backup of {time} {done}\n")));
        let text = format!(
            "{} objects {done} ({} MB)\n{named}{}",
            pruned.objects,
            pruned.bytes / 1_000_000,
            report::ranges_text(&pruned.left)
        );
        let restorable = report::ranges_json(&pruned.left);
        let json = json!({ "objects": pruned.objects, "bytes": pruned.bytes, "dry_run": self.dry_run,
            "one_off_backups": one_offs, "restorable": restorable });
        output.print(&text, &json)?;
        ensure!(!pruned.left.is_empty(), "nothing can be restored, so nothing is removed");
        Ok(())
    }
}

impl Delete {
    async fn run(self, storage: &Storage, output: Output) -> anyhow::Result<()> {
        let cluster = backup::select(storage, Some(&self.cluster.to_string())).await?;
        let (name, megabytes, ranges) = (&cluster.cluster_id, cluster.bytes() / 1_000_000, cluster.ranges());
        let warning = if cluster.is_recent() {
            "It was written in the last hour: its cluster may still be running.\n"
        } else {
            ""
        };
        self.confirm.ask(&format!(
            "The whole backup of `{name}` ({megabytes} MB) will be removed.\n{}{warning}",
            report::ranges_text(&ranges)
        ))?;
        let objects = backup::delete(storage, &cluster).await?;
        output.print(&format!("{objects} objects removed\n"), &json!({ "objects": objects }))
    }
}

#[cfg(test)]
mod tests {
    use statemachine::time::MILLISECOND;

    use super::*;

    #[test]
    fn tiny_rates_are_refused() {
        assert!(rate("0").is_err() && rate("24").is_err() && rate("1KiB").is_ok());
    }

    #[test]
    fn a_moment_needs_a_time_zone() {
        assert_eq!(moment("1970-01-01T00:00:01Z"), Ok(1000 * MILLISECOND));
        assert_eq!(moment("1970-01-01 01:00:00.250+01:00 "), Ok(250 * MILLISECOND));
        assert_eq!(moment(&format_time(5 * MILLISECOND)), Ok(5 * MILLISECOND));
        assert!(moment("1970-01-01T00:00:01").is_err() && moment("yesterday").is_err());
    }
}
