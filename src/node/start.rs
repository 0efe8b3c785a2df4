//! Runs a node that an operator, systemd or `everstep dev` starts. `managed` does the same for a pod.

use std::path::PathBuf;

use anyhow::anyhow;
use everstep_base::boxed;
use everstep_base::config::Config;
use everstep_cluster::lifecycle;
use everstep_cluster::tasks::Fatal;
use everstep_cluster::{Bootstrap, BootstrapError};
use everstep_storage::identity::{self, Note};
use tokio_util::sync::CancellationToken;

use crate::{Node, empty, neighbours, plan};

#[derive(Default)]
pub struct Options {
    /// The file from which the configuration was read.
    pub file: PathBuf,
    pub member_file: Option<PathBuf>,
    /// With an empty data directory, found a cluster without `everstep init`, unless something shows that there has been one.
    pub init: bool,
}

/// The error of a node that was removed from its cluster. Starting it again does not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Removed(String);

/// Runs a node until `stop` is cancelled or the node fails, then shuts it down gracefully.
#[boxed]
pub async fn run(config: Config, options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    loop {
        let Some(node_id) = stop.run_until_cancelled(find_id(&config, &options)).await else { return Ok(()) };
        let config = config.clone().with_node_id(node_id?);
        let plan = Bootstrap { member_file: options.member_file.clone(), ..plan(&config) };
        let Err(error) = run_until_stopped(config.clone(), plan, &stop).await else { return Ok(()) };
        if !has_successor(&config, &error).await? {
            return Err(error);
        }
        tracing::warn!(node = config.node_id, "the data directory belongs to a node that was replaced; emptying it");
        identity::discard(&config.data_dir)?;
    }
}

/// Returns the node's id: the configured one, or the one that it got when it took the place of a lost disk.
pub fn stored_id(config: &Config) -> anyhow::Result<u64> {
    let owner = identity::owner(&config.data_dir)?.map(|(owner, _)| owner);
    Ok(owner.filter(|owner| lifecycle::is_successor(*owner, config.node_id)).unwrap_or(config.node_id))
}

/// Returns the node's id once the node has data, or a cluster to get it from.
async fn find_id(config: &Config, options: &Options) -> anyhow::Result<u64> {
    let directory = &config.data_dir;
    everstep_storage::check_finished(directory)?;
    let is_founding = Note::Founders.read(directory)?.is_some() && Note::Started.read(directory)?.is_none();
    match is_founding || identity::has_replicas(directory)? {
        true => stored_id(config),
        false => Ok(empty::wait_for_cluster(config, options).await?.0),
    }
}

async fn run_until_stopped(config: Config, plan: Bootstrap, stop: &CancellationToken) -> anyhow::Result<()> {
    let node = tokio::select! {
        node = Box::pin(Node::start_with(config, plan)) => node.map_err(name_removal)?,
        () = stop.cancelled() => return Ok(()),
    };
    let failure = tokio::select! {
        () = stop.cancelled() => None,
        why = node.failed() => Some(why),
    };
    node.shutdown().await;
    failure.map_or(Ok(()), |why| Err(name_removal(anyhow!(why))))
}

/// Returns true if the node has ended because another one has taken its place on this machine, and the cluster has all its writes.
/// Fails if it may have the only copy of some.
async fn has_successor(config: &Config, error: &anyhow::Error) -> anyhow::Result<bool> {
    let (directory, is_removed) = (&config.data_dir, error.is::<Removed>());
    // A cluster that has forgotten this node may have given its id to another one.
    let is_refused = matches!(error.downcast_ref(), Some(BootstrapError::Refused(_)));
    if !(is_removed || is_refused && identity::has_replicas(directory)?) {
        return Ok(false);
    }
    let neighbours = neighbours(config)?;
    let is_confirmed = match is_removed {
        true => Some(lifecycle::refuse_only_copy(&neighbours, directory).await?),
        false => lifecycle::check_if_obsolete(&neighbours, directory).await?,
    };
    if is_confirmed == Some(false) {
        tracing::warn!("no member has confirmed that it has this node's writes; start the node again to ask again");
    }
    Ok(is_confirmed == Some(true) && lifecycle::is_superseded(&neighbours, directory).await?)
}

pub(crate) fn name_removal(error: anyhow::Error) -> anyhow::Error {
    let is_removed = matches!(error.downcast_ref(), Some(Fatal::Removed(_)))
        || matches!(error.downcast_ref(), Some(BootstrapError::Removed(_)));
    if is_removed { Removed(error.to_string()).into() } else { error }
}
