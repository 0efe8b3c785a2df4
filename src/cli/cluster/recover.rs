//! `everstep cluster recover`: makes a cluster of the nodes that have survived the loss of a quorum.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use everstep_backup::{self as backup, Succeeded};
use everstep_base::config::Config;
use everstep_base::tls::{Connector, Section};
use everstep_cluster::lifecycle::Neighbours;
use everstep_cluster::{BootstrapError, Recovery, RecoveryPlan};
use prost::Message;
use proto::everstep::admin::v1::Survey;

use crate::confirm::Confirm;
use crate::server::MemberFile;

const SEALS: &str =
    "From version 0.4.0 on, they are SEALED if they reach the backup storage: for a drill, remove [backup] first.\n";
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
    /// Recover although the backup storage cannot record that, nor say whether a standby was promoted. Delete all standbys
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
        let config = Config::load(&self.config)?;
        let node = config.node_id;
        let recovery = self.open(&config)?;
        if let Some(path) = &self.survey {
            fs_err::write(path, encode(recovery.survey()))?;
            return Ok(format!(
                "wrote the survey of node {node}: keep the node stopped, and give all surveys to `recover \
                 --with` on every surviving node"
            ));
        }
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
        self.check_standbys(&config, &recovery, &plan)?;
        let later = match &config.backup.storage {
            Some(storage) => backup::later_members(storage, recovery.survey(), &plan).await,
            None => Ok(Default::default()),
        };
        let joined = plan.add_later_members(later.as_ref().cloned().unwrap_or_default());
        let joined = joined.map_err(|why| anyhow!("cannot recover node {node}: {why}"))?;
        if !joined.is_empty() {
            eprintln!("warning: the backup shows that the cluster has gone on, with the new nodes {}", list(&joined));
        }
        let connector = Connector::new(Section::for_peers(&config.peer_tls)?.and_then(|section| section.caller));
        let silent = recovery.require_lost(&plan, &Neighbours::new(&config, connector)).await?;
        self.require_fenced(&plan.survivors, &silent)?;
        let loss = match is_alone {
            true => warning(node, &plan.lost),
            false => warning_for_several(&plan),
        };
        self.confirm.ask(
            &(loss + &kept_replicas(&plan) + MAY_WRITE + if config.backup.storage.is_some() { SEALS } else { "" }),
        )?;
        if let Some(storage) = &config.backup.storage {
            // A storage that could not name the members must not seal them.
            let claimed = match later {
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
        self.warn_of_damage(&recovery);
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

/// Lists the replicas that are kept, with times that an operator can compare with the backup's.
fn kept_replicas(plan: &RecoveryPlan) -> String {
    let mut text =
        String::from("These replicas are kept. If you have a backup, compare their times with `backup list`:\n");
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
