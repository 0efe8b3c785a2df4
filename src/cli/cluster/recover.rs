//! `everstep cluster recover`: makes a cluster of the nodes that have survived the loss of a quorum.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use everstep_backup::{self as backup, Keys, LaterLog, Storage, Succeeded};
use everstep_base::config::{Backup, Config};
use everstep_cluster::{BootstrapError, Recovery, RecoveryPlan};
use prost::Message;
use proto::everstep::admin::v1::Survey;

use crate::confirm::Confirm;
use crate::server::MemberFile;

const SEALS: &str = "They are SEALED if they reach the backup storage.\n";
const DRILL: &str =
    "This is a drill: the recovered cluster has no backup and no archive, and the original is not told of it.\n";
const MAY_WRITE: &str = "Keep the lost nodes off: if they run again and cannot reach this one, both sides can accept writes.\n\
     Nodes that joined while this one was away are lost too, even if they are not named here.\n";

#[derive(clap::Args)]
pub(super) struct Recover {
    /// Configuration file of the surviving node. The node must be stopped.
    #[arg(long, short = 'c', value_name = "FILE")]
    config: PathBuf,
    /// Only write what this node has to a file, for a recovery from several nodes.
    #[arg(long, value_name = "FILE", conflicts_with = "with")]
    survey: Option<PathBuf>,
    /// The surveys of all surviving nodes, including this one. Run the command with the same files on each of them.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    with: Vec<PathBuf>,
    /// The lost nodes that you have powered off or shut out for good. The command cannot tell those on other machines
    /// from nodes that are only cut off, so it asks about them, and --yes does not answer that.
    #[arg(long, value_name = "IDS", value_delimiter = ',', conflicts_with = "survey")]
    fenced: Vec<u64>,
    /// Recover although the backup storage cannot be read, has later writes, or still gets them, as in a drill. Delete all standbys
    /// first: neither they nor the lost nodes learn of the recovery. A standby itself is recovered only with this flag.
    #[arg(long)]
    ignore_storage: bool,
    #[command(flatten)]
    member_file: MemberFile,
    #[command(flatten)]
    confirm: Confirm,
}

impl Recover {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let file = Config::load(&self.config)?;
        let node = everstep_node::stored_id(&file)?;
        let file = file.with_node_id(node);
        let (mut recovery, mut settings) = self.open_with_backup(&file)?;
        let (uuid, mut storage) = (recovery.survey().uuid.clone(), None);
        if let Some(location) = settings.storage.as_deref() {
            match self.goes_on(location, &uuid, settings.log_every).await? {
                true => {
                    recovery.mark_as_drill();
                    settings.storage = None;
                }
                false => {
                    storage =
                        Some(Keys::read(&settings.key_files).and_then(|keys| backup::open_existing(location, keys)))
                }
            }
        }
        let mut later_log = None;
        if let Some(storage) = &storage {
            drop(recovery);
            later_log = self.catch_up(&file, storage, &uuid).await?;
            recovery = self.open(&file)?;
        }
        self.warn_of_damage(&recovery);
        if let Some(path) = &self.survey {
            fs_err::write(path, encode(recovery.survey()))?;
            return Ok(format!(
                "wrote the survey of node {node}: keep the node stopped, and give all surveys to `recover \
                 --with` on every surviving node"
            ));
        }
        self.recover(recovery, &Config { backup: settings, ..file }, later_log.as_ref()).await
    }

    /// Opens the data directory, and returns the `[backup]` that is in force. Removing that from the file announces a drill.
    fn open_with_backup(&self, file: &Config) -> anyhow::Result<(Recovery, Backup)> {
        let mut recovery = self.open(file)?;
        let Some(policy) = recovery.policy()? else { return Ok((recovery, file.backup.clone())) };
        let declared = policy.files.get(&file.node_id).and_then(|its| its.sections.get("backup"));
        if file.backup.storage.is_none() && declared.is_some_and(|text| !text.is_empty()) {
            recovery.mark_as_drill();
            return Ok((recovery, file.backup.clone()));
        }
        Ok((recovery, file.with_policy(&policy.sections)?.backup))
    }

    /// Returns true for a drill beside a cluster that still writes its backup. A storage that fails is reported later.
    async fn goes_on(&self, location: &str, uuid: &str, log_every: Duration) -> anyhow::Result<bool> {
        let Ok(storage) = Storage::open_existing(location) else { return Ok(false) };
        let on_wait =
            |wait: Duration| eprintln!("Watching the backup for {} s, to see that it has stopped.", wait.as_secs());
        let goes_on = backup::goes_on(&storage, uuid, log_every, on_wait).await.unwrap_or(false);
        ensure!(
            !goes_on || self.ignore_storage,
            "the cluster is not lost, but running: it still writes its backup to {storage}. For a drill, add --ignore-storage, \
             on a machine that cannot reach its nodes"
        );
        Ok(goes_on)
    }

    /// Adds the backup's later writes to the node's replicas.
    async fn catch_up<'s>(
        &self,
        config: &Config,
        storage: &'s anyhow::Result<Storage>,
        uuid: &str,
    ) -> anyhow::Result<Option<LaterLog<'s>>> {
        let caught_up = async {
            let later = LaterLog::read(storage.as_ref().map_err(|error| anyhow!("{error:#}"))?, uuid).await?;
            anyhow::Ok((later.add_to(&config.data_dir, config.node_id).await?, later))
        };
        match caught_up.await {
            Ok((0, later)) => Ok(Some(later)),
            Ok((added, later)) => {
                eprintln!(
                    "Node {} has got {added} later log entries from the backup, and keeps them in any case.",
                    config.node_id
                );
                Ok(Some(later))
            }
            Err(error) if self.confirm.yes && !self.ignore_storage && self.survey.is_none() => {
                bail!(
                    "cannot read the backup, which may have later writes: {error:#}. Try again, or add --ignore-storage"
                )
            }
            Err(error) => {
                eprintln!("warning: cannot read the backup, which may have later writes: {error:#}");
                Ok(None)
            }
        }
    }

    async fn recover(&self, recovery: Recovery, config: &Config, log: Option<&LaterLog<'_>>) -> anyhow::Result<String> {
        let node = config.node_id;
        let surveys = self
            .with
            .iter()
            .map(|path| read(path).with_context(|| format!("cannot read the survey {}", path.display())));
        let mut plan =
            recovery.plan(surveys.collect::<Result<_, _>>()?).with_context(|| format!("cannot recover node {node}"))?;
        let is_alone = plan.survivors.len() == 1;
        ensure!(
            !is_alone || !plan.lost.is_empty(),
            "node {node} is the only node of its cluster and needs no recovery: start it"
        );
        ensure!(!plan.lost.is_empty(), "all nodes have survived, and need no recovery: start them");
        self.check_standbys(config, &recovery, &plan)?;
        let later = match &config.backup.storage {
            Some(storage) => backup::later_members(storage, recovery.survey(), &plan).await,
            None => Ok(Default::default()),
        };
        let joined = plan.add_later_members(later.as_ref().cloned().unwrap_or_default());
        let joined = joined.map_err(|why| anyhow!("cannot recover node {node}: {why}"))?;
        if !joined.is_empty() {
            eprintln!("warning: the backup shows that the cluster has gone on, with the new nodes {}", list(&joined));
        }
        log.filter(|_| !self.ignore_storage).map_or(Ok(()), |log| log.require_no_later_writes(&plan))?;
        let silent = match recovery.require_lost(&plan, &everstep_node::neighbours(config)?).await {
            Err(BootstrapError::Refused(_)) if recovery.survey().is_drill => bail!(
                "this copy reaches the original's nodes, and would join them if it were started: for a drill, use a machine that does not"
            ),
            silent => silent?,
        };
        self.require_fenced(&plan.survivors, &silent)?;
        let loss = match is_alone {
            true => warning(node, &plan.lost),
            false => warning_for_several(&plan),
        };
        let others = match config.backup.storage {
            _ if recovery.survey().is_drill => DRILL,
            Some(_) if !self.ignore_storage => SEALS,
            _ => "",
        };
        self.confirm.ask(&(loss + &kept_replicas(&plan) + MAY_WRITE + others))?;
        if let Some(storage) = &config.backup.storage {
            // A storage that could not name the members must not seal them.
            let claimed = match later {
                Ok(_) if self.ignore_storage => backup::refuse_rival(storage, recovery.survey()).await,
                Ok(_) => {
                    backup::claim_for_recovery(storage, recovery.survey(), &plan.survivors, plan.seal_number).await
                }
                Err(error) => Err(error),
            };
            self.require_claim(claimed, recovery.has_standby()?)?;
        }
        let (uuid, survivors) = (plan.uuid.clone(), list(&plan.survivors));
        recovery.run(plan)?;
        if !is_alone {
            return Ok(format!(
                "node {node} has the plan {uuid}. Once each of the nodes {survivors} has printed this UUID, replace their `peers` by \
                 `join` with each other's addresses, and start them. They change nothing until all run with the same plan"
            ));
        }
        Ok(format!(
            "node {node} is now a cluster of its own: remove the other nodes from its `peers`, start it, and add new nodes with `join`"
        ))
    }

    fn check_standbys(&self, config: &Config, recovery: &Recovery, plan: &RecoveryPlan) -> anyhow::Result<()> {
        ensure!(
            self.ignore_storage || !recovery.leaves_standby(plan)?,
            "the survivors are a standby, or have missed its promotion. Create the standby again from the primary's backup; if it \
             was promoted, restore its own backup. Without those, add --ignore-storage: the recovered cluster is a standby, whose \
             shards may be at different moments"
        );
        ensure!(
            config.backup.storage.is_some() || self.ignore_storage || !recovery.has_standby()?,
            "the cluster has had a standby, which can be promoted beside it unless `backup.storage` records the recovery. Put that \
             setting back; or, for a drill or once all standbys are deleted, add --ignore-storage"
        );
        Ok(())
    }

    /// Fails unless the backup storage has recorded the recovery, or the operator does without that.
    fn require_claim(&self, claimed: anyhow::Result<()>, has_standby: bool) -> anyhow::Result<()> {
        match claimed {
            Err(error) if error.is::<Succeeded>() => Err(error),
            Err(error) if has_standby && !self.ignore_storage => bail!(
                "cannot check whether the standby was promoted: {error:#}. Try again, or delete all standbys and add --ignore-storage"
            ),
            Err(error) if self.confirm.yes && !self.ignore_storage => bail!(
                "cannot record the recovery in the backup storage, which would seal the lost nodes: {error:#}. Try again, or \
                 add --ignore-storage"
            ),
            Err(error) => {
                eprintln!("warning: cannot record the recovery in the backup storage: {error:#}");
                self.confirm.ask(
                    "If a standby was or will be promoted, or the lost nodes run again, both clusters accept writes.\n",
                )
            }
            Ok(()) => Ok(()),
        }
    }

    fn open(&self, config: &Config) -> anyhow::Result<Recovery> {
        let node = config.node_id;
        let recovery = match Recovery::open(&config.data_dir, node, &config.cluster_id) {
            Err(BootstrapError::Store(error)) => {
                bail!("cannot recover node {node}: {error}. See docs/disaster-recovery.md#if-a-survivor-fails")
            }
            opened => opened.with_context(|| format!("cannot recover node {node}"))?,
        };
        recovery
            .require_newest_image(&self.member_file.or_beside(&self.config))
            .with_context(|| format!("cannot recover node {node}"))?;
        Ok(recovery)
    }

    fn warn_of_damage(&self, recovery: &Recovery) {
        let outcome = match self.survey.is_some() || !self.with.is_empty() {
            true => "The survey leaves it out.",
            false => "The node will stop when it meets the damage: prefer another survivor, or the backup.",
        };
        for (shard, damage) in recovery.damaged() {
            eprintln!("warning: the replica of shard {shard} is damaged ({damage})\n{outcome}");
        }
    }

    /// Fails unless the operator vouches for each of the lost nodes that is `silent`.
    fn require_fenced(&self, survivors: &[u64], silent: &[u64]) -> anyhow::Result<()> {
        if let Some(survivor) = self.fenced.iter().find(|node| survivors.contains(node)) {
            bail!("--fenced names node {survivor}, which is not lost, but a survivor");
        }
        if silent.iter().all(|node| self.fenced.contains(node)) {
            return Ok(());
        }
        let ids = list(silent).replace(' ', "");
        let risk = format!(
            "Nothing shows that the nodes {ids} have stopped. If they are only cut off, BOTH sides will accept writes.\n\
             Continue only once they are powered off, or no client or worker can reach them"
        );
        ensure!(!self.confirm.yes, "{risk}, and then add --fenced {ids}");
        self.confirm.ask(&(risk + ".\n"))
    }
}

/// Returns the confirmation prompt's warning about the data that a recovery may lose.
fn warning(node: u64, lost: &[u64]) -> String {
    let lost = list(lost);
    format!(
        "Node {node} will continue without the nodes {lost}.\n\
         Changes that they acknowledged and node {node} has not received are lost: the newest starts, signals and results,\n\
         and more if node {node} was down or cut off before.\n\
         The other nodes can never return with their data. If one of them still has its data, compare its list of replicas\n\
         with the one below, and recover the node whose shards have the latest entries.\n\
         The data gets this version's format, which earlier versions may not know.\n"
    )
}

fn warning_for_several(plan: &RecoveryPlan) -> String {
    format!(
        "The nodes {} will continue without the nodes {}, which can never return with their data.\nEach \
                 shard keeps its newest replica, and the others are deleted. Later changes are lost, and their activities and signals may be repeated.\n",
        list(&plan.survivors),
        list(&plan.lost)
    )
}

fn kept_replicas(plan: &RecoveryPlan) -> String {
    let mut text = String::from("These replicas are kept:\n");
    for (shard, kept) in &plan.kept {
        text += &format!(
            "  shard {shard}: node {}, up to entry {} ({} or later)\n",
            kept.node,
            kept.last.index,
            backup::format_time(kept.time)
        );
    }
    text
}

fn list(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// A survey is text, so that it can be pasted between terminals. Its length comes first, which shows a cut.
fn encode(survey: &Survey) -> String {
    hex::encode(survey.encode_length_delimited_to_vec()) + "\n"
}

fn read(path: &Path) -> anyhow::Result<Survey> {
    let digits = Vec::from_iter(fs_err::read(path)?.into_iter().filter(u8::is_ascii_graphic));
    let survey = hex::decode(&digits).ok().and_then(|bytes| Survey::decode_length_delimited(bytes.as_slice()).ok());
    survey
        .filter(|survey| encode(survey).trim().as_bytes() == digits)
        .context("it is cut or changed, or `recover --survey` has not written it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yes_does_not_vouch_for_silent_nodes() {
        let is_allowed = |fenced: &[u64]| {
            let (config, survey, with, ignore_storage, member_file) = Default::default();
            let command = Recover {
                config,
                survey,
                with,
                ignore_storage,
                member_file,
                fenced: fenced.into(),
                confirm: Confirm { yes: true },
            };
            command.require_fenced(&[1], &[2, 3]).is_ok()
        };
        assert_eq!([&[][..], &[2], &[1, 2, 3], &[3, 2], &[2, 3, 9]].map(is_allowed), [false, false, false, true, true]);
    }

    #[test]
    fn the_warning_names_the_lost_nodes() {
        let text = warning(2, &[1, 3]);
        assert!(text.contains("without the nodes 1, 3."), "{text}");
    }
}
