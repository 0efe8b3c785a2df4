//! `everstep cluster`: shows the state of a running cluster and changes its members, through any of its nodes.

use std::process::ExitCode;

use clap::Subcommand;
use everstep_base::output::Output;
use everstep_cluster::problems;

use crate::nodes::Nodes;

mod audit;
mod capacity;
mod change;
mod disarm;
mod policy;
mod recover;
mod scrub;
mod seal;
mod status;
mod survive;
mod time_zones;
mod zoneinfo;

/// Exit code of `status` if the cluster has a problem.
pub(super) const UNHEALTHY: u8 = 2;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Show nodes, shards, leaders and replication lag, as a table or as JSON.
    ///
    /// Exit code 0: the cluster is healthy. Any one node can be stopped safely, or the cluster is configured as a
    /// single node.
    ///
    /// Exit code 1: no node responds.
    ///
    /// Exit code 2: the cluster is not healthy. A node is down, stopping or lagging, or its disk is full or stalled; a
    /// shard lacks voters or a leader; a replica has stopped, differs or is stuck at a log entry; a link between two nodes
    /// is broken or too slow; the check for a promoted standby fails; writes may be missing, or another cluster may
    /// accept writes too; a node cannot follow the cluster's policy; the cluster misses its survival goal; or some nodes are
    /// upgraded, but the command reaches only an old one.
    ///
    /// Quarantined workflows and the age of the backup are shown, but do not affect the exit code.
    Status {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Wait until a node started with `join` in its configuration has become a member.
    Join(change::Join),
    /// Remove a node, whether it is running or down. Its replicas move to the remaining nodes.
    Remove(change::Remove),
    /// Replace a node, whether it is running or down: move its replicas to a node that has joined, then remove it.
    Replace(change::Replace),
    /// Set the loss that the cluster should survive, and the regions that its leaders prefer.
    ///
    /// The cluster then places its voters to reach the goal, and refuses to remove a node that the goal needs.
    Survive(survive::Survive),
    /// Print the cluster's [auth], [login], [backup] and [archive], or change them on all nodes without a restart.
    Policy(policy::Policy),
    /// Split data shards while the cluster runs, until there are so many.
    ///
    /// Each shard pauses briefly, which clients see as latency. Shards cannot be merged again.
    Shards(capacity::Shards),
    /// Choose whether only a shard's voters store it, or all nodes.
    Replicas(capacity::Replicas),
    /// Stop all writes, so that a standby can be promoted without losing any. Reads go on.
    Seal(seal::Seal),
    /// Accept writes again after `seal`. Refused if a standby has been promoted.
    Unseal(seal::Unseal),
    /// Make a node the preferred leader of a shard.
    Transfer(change::Transfer),
    /// Switch the cluster to the newest data format that every node supports.
    ///
    /// After the switch, no node can be rolled back to an earlier version. Without this command, the cluster switches
    /// automatically once all nodes have run the new version for an hour, unless `features.format_switch` holds it.
    Upgrade(change::Upgrade),
    /// Print the newest audit log entries of all nodes as JSON lines. Needs `audit.file` in the nodes' configuration.
    Audit(audit::Audit),
    /// Check that each shard's replicas hold the same data, while the cluster runs. Exits with code 2 if replicas
    /// differ or cannot be read.
    Scrub(scrub::Scrub),
    /// Make a cluster of the nodes that have survived the loss of a quorum. Data that only the other nodes had is lost.
    Recover(recover::Recover),
    /// Make open workflows and schedules request again the results that they are waiting for from other shards.
    ///
    /// Run this command after a shard has lost acknowledged log entries. `recover` and restores run it by themselves.
    Resync(change::Resync),
    /// End the alarms about log entries that may have been acknowledged, and that the cluster lacks.
    ///
    /// If a disk may have been set back, read them first with `everstep inspect DIRECTORY --truncated`.
    Disarm(disarm::Disarm),
    /// Show the version of the time zone database that schedules and cron workflows follow, or update it. Exits with
    /// code 2 while the shards have different databases.
    ///
    /// A cluster adopts the database of a newer Everstep version by itself. Use `--update` if a country changes its
    /// rules before that.
    TimeZones(time_zones::TimeZones),
    /// Skip a log entry that a majority of a shard's voters cannot apply, without waiting for unreachable nodes. Can
    /// lose data.
    ///
    /// The shard continues, and the workflow or other object that the entry was for is quarantined. Replicas skip such
    /// an entry automatically once every node that may have it responds, so try to start the missing nodes first.
    ///
    /// If a missing node has applied the entry, a client may have been told that its request succeeded. That change is
    /// then lost, along with the later changes that depend on it, and the node must be replaced. Other workflows in the
    /// shard may lose changes too; the command lists them.
    Refuse(change::Refuse),
    /// Move all shard leaderships off a node, and keep it from leading until you run `drain --undo`.
    Drain(change::Drain),
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<ExitCode> {
    let exit_code = |is_healthy: bool| if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) };
    let result = match command {
        Command::Status { nodes } => {
            let (_, status) = nodes.first().await?;
            output.print(&status::to_table(&status), &status::to_json(&status))?;
            return Ok(exit_code(problems(&status).is_empty()));
        }
        Command::Scrub(scrub) => return scrub.run(output).await.map(exit_code),
        Command::TimeZones(zones) => return zones.run(output).await.map(exit_code),
        Command::Audit(audit) => return audit.run().await.map(|()| ExitCode::SUCCESS),
        Command::Policy(policy) => return policy.run(output).await.map(|()| ExitCode::SUCCESS),
        Command::Join(join) => join.run(output).await,
        Command::Remove(remove) => remove.run(output).await,
        Command::Replace(replace) => replace.run(output).await,
        Command::Survive(survive) => survive.run(output).await,
        Command::Shards(shards) => return shards.run(output).await.map(|()| ExitCode::SUCCESS),
        Command::Replicas(replicas) => replicas.run(output).await,
        Command::Seal(seal) => seal.run().await,
        Command::Unseal(unseal) => unseal.run().await,
        Command::Transfer(transfer) => transfer.run().await,
        Command::Upgrade(upgrade) => upgrade.run().await,
        Command::Resync(resync) => resync.run().await,
        Command::Disarm(disarm) => disarm.run().await,
        Command::Refuse(refuse) => refuse.run().await,
        Command::Drain(drain) => drain.run().await,
        Command::Recover(recover) => recover.run().await,
    };
    output.result(&result?).map(|()| ExitCode::SUCCESS)
}
