//! `everstep standby`: creates a standby cluster, shows how far it is behind its primary, and promotes or removes it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use everstep_backup::{self as backup, RestoreOptions, Storage, format_time};
use everstep_base::clock;
use everstep_base::config::{Config, duration};
use everstep_base::output::Output;
use everstep_cluster::{ReadOnly, failover};
use proto::everstep::admin::v1::{
    ClusterStatusResponse, PromoteStandbyRequest, PromoteStandbyResponse, RemoveStandbyRequest,
};
use serde_json::{Value, json};
use statemachine::standby::Stage;
use statemachine::time::SECOND;

use super::backup::{Stored, with_progress};
use super::cluster::UNHEALTHY;
use super::confirm::Confirm;
use super::nodes::{Nodes, refusal};

/// A promotion waits for as long as the standby gains on the storage.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Create a standby in one node's empty data directory, from the primary's continuous backup. Start that node
    /// first; the other nodes copy their data from it.
    ///
    /// Every node of the standby must reach the backup storage at the same location, and be allowed to write to it.
    Create(Create),
    /// Show how far a standby is behind its primary.
    ///
    /// Exit code 0: it follows the primary's backup, or was promoted. Exit code 1: no node responds, or the cluster is no
    /// standby. Exit code 2: it cannot follow, is too far behind, or waits for its other nodes; another cluster has
    /// taken the primary's place; or it could not tell the old primary of its promotion.
    Status {
        /// Lag above which the exit code is 2. It must be longer than the primary's `backup.log_every`.
        #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration::parse_argument)]
        max_lag: Duration,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Make a standby accept writes.
    ///
    /// For a switch that loses nothing, run `everstep cluster seal` on the primary first. If the command is interrupted,
    /// run it again.
    Promote(Promote),
    /// On the primary: end the lease for standbys that have stopped, so that an outage of the backup storage no longer stops it.
    ///
    /// Without this command, the primary does so an hour after its last standby has stopped.
    Remove {
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        nodes: Nodes,
    },
}

#[derive(clap::Args)]
struct Create {
    #[command(flatten)]
    stored: Stored,
    /// Configuration file of the standby's first node.
    #[arg(long, short = 'c', value_name = "FILE")]
    config: PathBuf,
    /// Divide the data among all nodes in `peers`, for a cluster that one node cannot hold. Each node reads its share from the
    /// storage when it starts.
    #[arg(long)]
    spread: bool,
}

#[derive(clap::Args)]
struct Promote {
    /// Promote although the primary is not sealed, because it is lost. The writes that it has not copied to the storage
    /// are lost with it. A primary that still runs seals itself.
    #[arg(long)]
    force: bool,
    /// With --force and --fenced: do not wait for a storage that is slow or silent, for log that the standby cannot apply, or for
    /// the primary's seal. Writes that the storage has may be lost, and another standby may have been promoted.
    #[arg(long, requires_all = ["force", "fenced"])]
    ignore_storage: bool,
    /// With --force: you have made sure that the primary is stopped, and stays so. Needed if it has no lease.
    #[arg(long, requires = "force")]
    fenced: bool,
    /// After a promotion without the storage: stop trying to tell the primary, because it is gone for good.
    #[arg(long, conflicts_with = "force")]
    forget_primary: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(create) => {
            let config = Config::load(&create.config)?;
            let storage = Arc::new(create.stored.location.open_source(&config, true).await?);
            with_progress(storage.clone(), create.run(&storage, &config, output)).await?;
        }
        Command::Promote(promote) => promote.run(output).await?,
        Command::Remove { confirm, nodes } => output.result(remove(&nodes, &confirm).await?)?,
        Command::Status { nodes, max_lag } => {
            let status = nodes.status().await?;
            output.print(&to_text(&status).context("this cluster is no standby")?, &to_json(&status))?;
            let lag = failover::following(&status).map_or(0, |standby| standby.lag);
            let is_late = Duration::from_nanos(lag.unsigned_abs()) > max_lag;
            if is_late {
                eprintln!("The standby is more than {} behind (--max-lag).", duration::format(max_lag));
            }
            if is_late || status.awaits_nodes || failover::standby_error(&status).is_some() {
                return Ok(ExitCode::from(UNHEALTHY));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn remove(nodes: &Nodes, confirm: &Confirm) -> anyhow::Result<&'static str> {
    let (mut client, _) = nodes.first_within(REMOVAL_TIMEOUT).await?;
    let mut ask = async |without_storage| {
        client.remove_standby(RemoveStandbyRequest { without_storage }).await.map(|it| it.into_inner()).map_err(refusal)
    };
    let answer = ask(false).await?;
    if !answer.storage_error.is_empty() {
        confirm.ask(&format!(
            "The backup storage cannot be told: {}\nContinue only if all standbys are STOPPED, and none was promoted. Otherwise both \
             clusters may accept writes.\n",
            answer.storage_error
        ))?;
        ask(true).await?;
        return Ok("the cluster needs no lease any more. Run this command again if the storage comes back");
    }
    Ok(if answer.had_standby {
        "the standby is removed, and the cluster needs no lease any more"
    } else {
        "no standby binds this cluster"
    })
}

impl Create {
    async fn run(self, storage: &Storage, config: &Config, output: Output) -> anyhow::Result<()> {
        let options = RestoreOptions {
            cluster: self.stored.cluster.as_deref(),
            standby: true,
            spread: self.spread,
            ..Default::default()
        };
        let restored = backup::restore(storage, options, config).await;
        let restored = restored.with_context(|| format!("cannot create a standby in {}", config.data_dir.display()))?;
        restored.damaged.iter().for_each(|problem| eprintln!("{problem}; it was not needed"));
        let (name, uuid, moment) = (&restored.cluster_id, &restored.uuid, format_time(restored.moment));
        let mut text = format!("The standby has `{name}` ({uuid}) as of {moment}\nStart node {}.", config.node_id);
        if !self.spread && config.peers.iter().any(|peer| peer.id != config.node_id) {
            text += " Once it is up, start the others with empty data directories.";
        }
        if self.spread {
            text += crate::backup::SPREAD;
        }
        output.print(&(text + "\n"), &json!({ "primary": { "cluster_id": name, "uuid": uuid }, "moment": moment }))
    }
}

impl Promote {
    async fn run(self, output: Output) -> anyhow::Result<()> {
        let (mut client, status) = self.nodes.first_within(PROMOTION_TIMEOUT).await?;
        if self.force && failover::following(&status).is_some() {
            let state = to_text(&status).unwrap_or_default();
            let fencing = match has_lease(&status) {
                Some(true) if !self.ignore_storage => {
                    "If the primary is silent, the promotion waits 66 seconds for the end of its lease."
                }
                _ if !self.fenced => {
                    "No lease is known to stop the primary. If it is silent, the promotion needs --fenced."
                }
                _ => {
                    "This promotion waits for no lease, so continue only if the primary is STOPPED.\n\
                     If it runs, and it or this standby is cut off from the storage, BOTH clusters write."
                }
            };
            self.confirm.ask(&format!(
                "{state}The primary's later writes may be lost. Their activities may run again, and their workflows are unknown here.\n\
                 A namespace whose export is among them is open here again.\n\
                 A primary that still runs will be SEALED, and accept no more writes: do not use this for a drill.\n\
                 {fencing}\n"
            ))?;
        }
        if self.forget_primary {
            self.confirm
                .ask("If the primary or another of its standbys returns, it can write beside this cluster.\n")?;
        }
        let promoted = client
            .promote_standby(PromoteStandbyRequest {
                force: self.force,
                ignore_storage: self.ignore_storage,
                forget_primary: self.forget_primary,
                requires_fence: !self.fenced,
            })
            .await;
        let promoted = promoted.map_err(refusal)?.into_inner();
        let json = json!({
            "moment": format_time(promoted.moment),
            "complete": promoted.is_complete,
            "fenced": promoted.is_fenced,
            "resynced": promoted.is_resynced,
            "lease_ended": promoted.has_lease_ended,
        });
        let text = match self.forget_primary {
            true => "This cluster no longer tries to tell its old primary of the promotion.\n".into(),
            false => promoted_text(promoted),
        };
        output.print(&text, &json)
    }
}

fn promoted_text(promoted: PromoteStandbyResponse) -> String {
    let PromoteStandbyResponse { moment, is_complete, is_fenced, is_resynced, has_lease_ended } = promoted;
    let (is_ahead, moment) = (moment > clock::now() + SECOND, format_time(moment));
    let mut text = match is_complete {
        true => "The standby is promoted, and has all writes of the primary.\n".to_owned(),
        false => {
            format!("The standby is promoted. What the primary has acknowledged after {moment} may be LOST.\n")
        }
    };
    if is_ahead && !is_complete {
        text +=
            "That moment is in the primary's time, which is ahead of this machine's clock, so it has already passed.\n";
    }
    if is_resynced {
        text += "Some shards have later writes than others; open workflows ask again for what they wait for.\n";
    }
    text += match (is_complete, is_fenced) {
        (true, _) => "",
        (false, true) if has_lease_ended => {
            "The primary's lease has ended, so it accepts no more writes, unless `everstep standby remove` is run on it without the storage.\n"
        }
        (false, true) => {
            "If the primary still runs, it seals itself once it reaches the storage that this standby followed.\n"
        }
        (false, false) => "The primary could NOT be told to seal itself: stop it, or keep all clients from it.\n",
    };
    text
}

/// Returns whether all nodes of a standby know that its primary has a lease.
fn has_lease(status: &ClusterStatusResponse) -> Option<bool> {
    failover::known_claims(status).map(|known| known.primary_has_lease).min()
}

fn to_text(status: &ClusterStatusResponse) -> Option<String> {
    let standby = status.standby.as_ref()?;
    let (row, primary) = standby.row.as_ref().and_then(|row| Some((row, row.primary.as_ref()?)))?;
    let mut text = format!("Primary:  `{}` ({}), from {}\n", primary.cluster_id, primary.uuid, primary.storage);
    let moment = format_time(failover::has_writes_until(status, row));
    text += &match row.stage() {
        Stage::Following if failover::minutes_lacking(status) > 0 => {
            format!("Follows:  has all writes only up to {moment}\n")
        }
        Stage::Following => format!("Follows:  has the writes up to {moment}, {:.1} s ago\n", standby.lag as f64 / 1e9),
        Stage::Cut => format!("Promoted: in progress, with the writes up to {moment}\n"),
        Stage::Promoted => format!("Promoted: at {}, with the writes up to {moment}\n", format_time(row.promoted)),
    };
    if standby.is_primary_sealed && row.stage() == Stage::Following && failover::standby_error(status).is_none() {
        text += "Sealed:   the primary was sealed at that moment\n";
    }
    text += match has_lease(status) {
        Some(true) => "Lease:    a forced promotion stops the primary, even if that is cut off\n",
        Some(false) => "Lease:    none is known; stop the primary before a forced promotion\n",
        None => "",
    };
    if status.awaits_nodes {
        text += &format!("Waits:    {}\n", ReadOnly::AwaitsNodes.explain());
    }
    text.extend(failover::standby_error(status).map(|error| format!("FAILS:    {error}\n")));
    Some(text)
}

/// Returns the standby's status as JSON, or null if the cluster has never been one.
pub(super) fn to_json(status: &ClusterStatusResponse) -> Value {
    let Some((standby, row)) = status.standby.as_ref().and_then(|standby| Some((standby, standby.row.as_ref()?)))
    else {
        return Value::Null;
    };
    let primary = row.primary.clone().unwrap_or_default();
    json!({
        "primary": { "cluster_id": primary.cluster_id, "uuid": primary.uuid, "storage": primary.storage },
        "moment": format_time(failover::has_writes_until(status, row)),
        "lag_seconds": standby.lag as f64 / 1e9,
        "primary_sealed": standby.is_primary_sealed,
        "primary_has_lease": has_lease(status),
        "promoted": (row.stage() == Stage::Promoted).then(|| format_time(row.promoted)),
        "fenced": row.is_fenced,
        "error": failover::standby_error(status),
    })
}
