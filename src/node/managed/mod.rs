//! Runs a node under Kubernetes (`everstep server --managed`). A managed node takes its id from its data directory
//! rather than from the configuration, and delays its shutdown while a quorum needs it. [`everstep_cluster::lifecycle`]
//! has the rules.

mod probe;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use everstep_base::boxed;
use everstep_base::config::Config;
use everstep_cluster::Bootstrap;
use everstep_cluster::lifecycle::{self, Neighbours, Phase};
use everstep_cluster::tasks::Fatal;
use everstep_raft::Origin;
use everstep_storage::identity;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::probe::Readiness;
use super::empty::{self, Start};
use super::start::name_removal;
use super::{Node, Removed, neighbours, plan};

#[derive(Default)]
pub struct Options {
    /// The file from which the configuration was read.
    pub file: PathBuf,
    /// Address for `/ready`, without TLS.
    pub probe: Option<SocketAddr>,
    /// Also serve `/metrics` at the probe address.
    pub probe_metrics: bool,
    /// Maximum time to keep serving after a stop request while a shard needs this node for its quorum.
    pub quorum_wait: Duration,
    /// Names or peer addresses of pods that must not start, so that no other waits for them.
    pub fenced_pods: Vec<String>,
}

/// Returns the addresses in `join` that are not those of the fenced pods.
fn unfenced(join: &[String], fenced: &[String]) -> anyhow::Result<Vec<String>> {
    let mut pods = join.to_vec();
    for name in fenced.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
        let is_named = |address: &String| address == name || address.split('.').next() == Some(name);
        ensure!(
            join.iter().any(is_named),
            "EVERSTEP_FENCED_PODS: `{name}` is not the name or address of a pod in `join`"
        );
        pods.retain(|address| !is_named(address));
    }
    Ok(pods)
}

/// Runs a node until `stop` is cancelled and the cluster can do without it, or until the node fails.
#[boxed]
pub async fn run(config: Config, options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    ensure!(config.joins_itself(), "join: must list all nodes, this one included");
    let (readiness, seen) = watch::channel(Readiness::NoMember);
    if let Some(address) = options.probe {
        probe::serve(address, seen, options.probe_metrics).await?;
    }
    // A node that starts empty is not ready until every shard has a second voter, so that a new cluster gets no clients
    // while its data exists on only one volume.
    let voters_min = if identity::has_replicas(&config.data_dir)? { 0 } else { config.join.len().min(2) };
    let node = tokio::select! {
        node = start(config.clone(), &options, &readiness) => node?,
        () = stop.cancelled() => return Ok(()),
    };
    let neighbours = Neighbours::new(&config, node.backend.peers.connector().clone());
    let dispensable = async {
        stop.cancelled().await;
        lifecycle::wait_until_dispensable(node.server(), &neighbours, &node.phase, options.quorum_wait).await;
    };
    let failure = tokio::select! {
        () = dispensable => None,
        why = node.failed() => Some(why),
        () = probe::follow(node.server(), &readiness, voters_min) => None,
    };
    readiness.send_replace(Readiness::NoMember);
    let is_leaving = lifecycle::is_leaving(node.server());
    node.shutdown().await;
    match failure {
        // A removed node idles instead of exiting. Kubernetes would restart it at once, and it would then rejoin as a
        // new node.
        Some(Fatal::Removed(_)) => {
            lifecycle::refuse_only_copy(&neighbours, &config.data_dir).await?;
            tracing::info!(
                "this node stays idle; when it is started again, it deletes its data and joins with a new id"
            );
            idle(&config, |_| stop.cancelled()).await;
            stop.cancelled().await;
            Ok(())
        }
        Some(why) => Err(anyhow!(why)),
        // A pod can be stopped before it has seen its removal. Long after, its cluster could no longer confirm its logs.
        None if is_leaving => lifecycle::check_if_obsolete(&neighbours, &config.data_dir).await.map(drop),
        None => Ok(()),
    }
}

async fn start(config: Config, options: &Options, readiness: &watch::Sender<Readiness>) -> anyhow::Result<Node> {
    let pods = unfenced(&config.join, &options.fenced_pods)?;
    if !pods.contains(&config.advertised_peer_address()) {
        lifecycle::give_up(&config.data_dir)?;
        bail!("this pod is fenced: give it an empty volume, and remove it from EVERSTEP_FENCED_PODS");
    }
    let (node_id, start) = match stored_place(&config).await? {
        Some(place) => place,
        None => {
            empty::wait_for_cluster(&config, &super::Options { file: options.file.clone(), ..Default::default() })
                .await?
        }
    };
    tracing::info!(node = node_id, ?start, "the node has its id");
    readiness.send_replace(Readiness::Unready);
    let config = Config { node_id, ..config };
    let configured = Bootstrap { pods, ..plan(&config) };
    let plan = match start {
        Start::Create => Bootstrap { voters: BTreeSet::from([node_id]), join: Vec::new(), ..configured },
        Start::Join => configured,
        Start::Resume => Bootstrap { join: Vec::new(), ..configured },
    };
    let started = Node::start_with(config.clone(), plan).await.map_err(name_removal);
    if started.as_ref().is_err_and(|error| error.is::<Removed>()) {
        tracing::warn!(
            "this node was removed, and waits for a member; when it is started again, it joins with a new id"
        );
        idle(&config, Neighbours::until_one_has_a_cluster).await;
    }
    started
}

/// Keeps a removed node's peer port open, because a pod that starts as the only voter waits for its answer.
async fn idle<F: Future>(config: &Config, until: impl FnOnce(Neighbours) -> F) {
    if let Err(error) = empty::serve_phase(config, watch::channel(Phase::Stopping).1, None, until).await {
        tracing::warn!(%error, "cannot answer the other pods");
    }
}

/// Returns the node id stored in the data directory, and how to start with it. Returns `None` if the directory is
/// empty. A directory that belongs to a removed or replaced node is emptied first.
async fn stored_place(config: &Config) -> anyhow::Result<Option<(u64, Start)>> {
    let directory = &config.data_dir;
    if !identity::has_replicas(directory)? {
        return Ok(None);
    }
    // A restored directory gets its identity at the first start.
    let Some((node_id, _)) = identity::owner(directory)? else {
        return Ok(Some((config.node_id, Start::Join)));
    };
    if let Some(is_confirmed) = lifecycle::check_if_obsolete(&neighbours(config)?, directory).await? {
        ensure!(is_confirmed, "no member has confirmed yet that it has this removed node's writes");
        tracing::warn!(
            node = node_id,
            "the data directory belongs to a node that was removed or replaced; emptying it"
        );
        identity::discard(directory)?;
        return Ok(None);
    }
    let origin = Origin::parse(&identity::recorded_cluster(directory)?.unwrap_or_default());
    Ok(Some((node_id, start_of(node_id, &origin))))
}

fn start_of(node_id: u64, origin: &Origin) -> Start {
    match origin {
        // This node founded the cluster, and may have crashed before it had created all shards.
        Origin { founders, .. } if *founders == BTreeSet::from([node_id]) => Start::Create,
        Origin { uuid: Some(_), .. } => Start::Resume,
        Origin { uuid: None, .. } => Start::Join,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_founding_node_resumes_creating_the_cluster() {
        let start = |node_id, origin| start_of(node_id, &Origin::parse(origin));
        assert_eq!([start(1, "/1"), start(1, "a/1")], [Start::Create; 2]);
        assert_eq!([start(101, "a/1"), start(1, "a/1,2,3"), start(1, "restored/")], [Start::Resume; 3]);
        assert_eq!([start(1, ""), start(1, "/1,2,3")], [Start::Join; 2]);
    }

    #[test]
    fn a_pod_is_fenced_by_its_whole_name_or_address() {
        let join = ["orders-1.orders-peers:7234", "orders-10.orders-peers:7234", "10.0.0.2:7234"].map(String::from);
        let left = unfenced(&join, &["orders-1".into(), " 10.0.0.2:7234".into()]).expect("both are pods");
        assert_eq!(left, join[1..2]);
        assert!(unfenced(&join, &["2".into()]).is_err());
    }
}
