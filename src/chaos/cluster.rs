//! Access to the cluster under test: reads its status and injects faults.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use everstep_base::config::address::is_loopback;
use everstep_base::config::location::region_of;
use everstep_base::tls::Connector;
use proto::everstep::admin::v1 as admin;
use proto::everstep::admin::v1::admin_client::AdminClient;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::schedule::{Area, Fault, PossibleFaults};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time for a cluster to recover after a fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Cluster {
    connector: Connector,
    /// Peer addresses for admin RPCs: the configured addresses at first, then every node's address once discovered.
    addresses: Vec<String>,
    pub nodes: BTreeMap<u64, admin::NodeStatus>,
    shards: usize,
}

impl Cluster {
    /// Discovers the cluster's nodes. Fails unless the cluster is bootstrapped and has at least three nodes.
    pub async fn find(addresses: &[String], connector: Connector) -> anyhow::Result<Self> {
        let mut cluster = Self { connector, addresses: addresses.to_vec(), nodes: BTreeMap::new(), shards: 0 };
        let status = cluster.status().await?;
        cluster.shards = status.shards.len();
        cluster.nodes = status.nodes.into_iter().map(|node| (node.node_id, node)).collect();
        cluster.addresses = cluster.nodes.values().map(|node| node.peer_address.clone()).collect();
        ensure!(
            cluster.nodes.len() >= 3,
            "faults need a cluster of three nodes or more; this one has {}",
            cluster.nodes.len()
        );
        ensure!(cluster.shards > 1, "the cluster is not bootstrapped yet");
        Ok(cluster)
    }

    pub fn possible_faults(&self) -> PossibleFaults {
        PossibleFaults {
            processes: self.nodes.values().all(|node| is_loopback(&node.peer_address) && is_node(node.pid)),
            cuts: self.nodes.values().all(|node| node.chaos),
            zones: self.areas(Area::Zone).len(),
            regions: self.areas(Area::Region).len(),
        }
    }

    /// Returns the nodes of each zone or region.
    fn areas(&self, area: Area) -> BTreeMap<&str, Vec<u64>> {
        let mut areas = BTreeMap::<_, Vec<_>>::new();
        for node in self.nodes.values().filter(|node| !node.location.is_empty()) {
            let name = if area == Area::Region { region_of(&node.location) } else { &node.location };
            areas.entry(name).or_default().push(node.node_id);
        }
        areas
    }

    /// Returns the API address of every node, by node id.
    pub fn api_addresses(&self) -> BTreeMap<u64, String> {
        self.nodes.iter().map(|(&id, node)| (id, node.api_address.clone())).collect()
    }

    pub async fn status(&self) -> anyhow::Result<admin::ClusterStatusResponse> {
        let mut failures = Vec::new();
        for address in &self.addresses {
            let asked = async {
                anyhow::Ok(self.connect(address).await?.cluster_status(admin::ClusterStatusRequest {}).await?)
            };
            match asked.await {
                Ok(status) => return Ok(status.into_inner()),
                Err(error) => failures.push(format!("{address}: {error}")),
            }
        }
        bail!("no node answers: {}", failures.join("; "))
    }

    /// Waits until all nodes are up and every shard has a leader.
    pub async fn wait_until_healthy(&mut self) -> anyhow::Result<()> {
        let end = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            if let Ok(status) = self.status().await {
                let up = status.nodes.iter().filter(|node| node.up).count();
                let led = status.shards.iter().filter(|shard| shard.leader != 0).count();
                if up >= self.nodes.len() && led >= self.shards {
                    self.nodes = status.nodes.into_iter().map(|node| (node.node_id, node)).collect();
                    return Ok(());
                }
            }
            if Instant::now() > end {
                bail!("the cluster has not recovered within {} s", RECOVERY_TIMEOUT.as_secs());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Injects a fault and returns its description once the fault is over. Cancelling `stop` ends a pause or a drain
    /// early.
    pub async fn inject(&self, fault: Fault, random: u64, stop: &CancellationToken) -> anyhow::Result<String> {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        let nth = |nth: usize| ids[nth % ids.len()];
        match fault {
            Fault::KillLeader => {
                let node = self.node_with_most_leaders().await?;
                self.signal(node, "KILL").await?;
                Ok(format!("kill -9 node {node}"))
            }
            Fault::Pause(time) => {
                let node = nth(random as usize);
                self.signal(node, "STOP").await?;
                let held = wait(time, stop).await;
                self.signal(node, "CONT").await?;
                Ok(format!("pause node {node} for {held:.1} s"))
            }
            Fault::CutOff(time) => {
                let node = nth(random as usize);
                self.cut_off(&[node], time).await?;
                Ok(format!("cut node {node} off for {:.1} s", time.as_secs_f64()))
            }
            Fault::Stop(at) => {
                let node = nth(at);
                self.signal(node, "TERM").await?;
                Ok(format!("stop and start node {node}"))
            }
            Fault::Drain(at, time) => {
                let node = nth(at);
                self.drain(node, false).await?;
                let held = wait(time, stop).await;
                self.undrain(node).await?;
                Ok(format!("drain node {node} for {held:.1} s"))
            }
            Fault::Transfer => self.transfer(random).await,
            Fault::CutOffArea(area, at, time) => {
                let areas = self.areas(area);
                let (name, nodes) = areas.iter().cycle().nth(at).context("no node has a location")?;
                self.cut_off(nodes, time).await?;
                Ok(format!("cut {name} off for {:.1} s", time.as_secs_f64()))
            }
            Fault::Delay(time) => self.delay_links(time, random).await,
            Fault::BreakLink(time) => {
                let (from, distance) = (random as usize % ids.len(), 1 + (random >> 16) as usize % (ids.len() - 1));
                self.break_link(nth(from), nth(from + distance), (random >> 32).is_multiple_of(2), time).await
            }
        }
    }

    /// Cuts the nodes off from all others, and waits until they have ended the partition by themselves.
    async fn cut_off(&self, nodes: &[u64], time: Duration) -> anyhow::Result<()> {
        let others = self.nodes.keys().copied().filter(|id| !nodes.contains(id)).collect();
        let request = admin::CutOffRequest { nodes: others, millis: u64::try_from(time.as_millis())? };
        for &node in nodes {
            self.connect(&self.node(node)?.peer_address).await?.cut_off(request.clone()).await?;
        }
        tokio::time::sleep(time).await;
        Ok(())
    }

    /// Breaks a link, and waits until the nodes have mended it by themselves.
    async fn break_link(&self, from: u64, to: u64, is_one_way: bool, time: Duration) -> anyhow::Result<String> {
        for (from, to) in [(from, to), (to, from)].into_iter().take(if is_one_way { 1 } else { 2 }) {
            let (node, millis) = (self.node(from)?, u64::try_from(time.as_millis())?);
            // Earlier versions, which know no fencing status, would ignore the request.
            ensure!(node.fencing.is_some(), "node {from} runs version {}, which cannot break a link", node.version);
            let request = admin::DelayLinksRequest { nodes: vec![to], millis, round_trip_millis: 0, is_broken: true };
            self.connect(&node.peer_address).await?.delay_links(request).await?;
        }
        tokio::time::sleep(time).await;
        Ok(format!(
            "break the link {from} {} {to} for {:.1} s",
            if is_one_way { "->" } else { "<->" },
            time.as_secs_f64()
        ))
    }

    /// Adds a tenth to a third of the heartbeat interval to every round trip. The cluster is configured for that much.
    async fn delay_links(&self, time: Duration, random: u64) -> anyhow::Result<String> {
        let heartbeat = self.nodes.values().map(|node| node.heartbeat_micros / 1000).min().unwrap_or_default();
        let round_trip_millis = heartbeat * (10 + random % 24) / 100;
        let (nodes, millis) = (self.nodes.keys().copied().collect(), u64::try_from(time.as_millis())?);
        let request = admin::DelayLinksRequest { nodes, millis, round_trip_millis, is_broken: false };
        for node in self.nodes.values() {
            self.connect(&node.peer_address).await?.delay_links(request.clone()).await?;
        }
        tokio::time::sleep(time).await;
        Ok(format!("add {round_trip_millis} ms to round trips for {:.1} s", time.as_secs_f64()))
    }

    async fn drain(&self, node_id: u64, undo: bool) -> anyhow::Result<()> {
        self.any_node().await?.drain_node(admin::DrainNodeRequest { node_id, undo }).await?;
        Ok(())
    }

    /// Ends a node's drain. Retries for a while, because the system shard may have no leader at the moment.
    async fn undrain(&self, node_id: u64) -> anyhow::Result<()> {
        let end = Instant::now() + CALL_TIMEOUT;
        loop {
            match self.drain(node_id, true).await {
                Err(error) if Instant::now() > end => {
                    return Err(error.context(format!("node {node_id} is still drained")));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Transfers a random data shard's leadership to another voter, then lets the balancer choose the leader again.
    async fn transfer(&self, random: u64) -> anyhow::Result<String> {
        let status = self.status().await?;
        let data: Vec<_> = status.shards.iter().filter(|shard| shard.shard != 0).collect();
        let shard = data[random as usize % data.len()];
        let others: Vec<u64> = shard.voters.iter().copied().filter(|node| *node != shard.leader).collect();
        let to = *others
            .get(random as usize / 7 % others.len().max(1))
            .ok_or_else(|| anyhow!("the shard has only one voter"))?;
        let request = |node_id| admin::TransferLeaderRequest { shard: shard.shard, node_id };
        self.any_node().await?.transfer_leader(request(to)).await?;
        self.any_node().await?.transfer_leader(request(0)).await?;
        Ok(format!("transfer shard {} to node {to}", shard.shard))
    }

    async fn connect(&self, address: &str) -> anyhow::Result<AdminClient<Channel>> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| anyhow!("not host:port"))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(CALL_TIMEOUT);
        Ok(AdminClient::new(self.connector.connect(&endpoint).await.map_err(|_| anyhow!("cannot connect"))?))
    }

    async fn any_node(&self) -> anyhow::Result<AdminClient<Channel>> {
        for address in &self.addresses {
            if let Ok(client) = self.connect(address).await {
                return Ok(client);
            }
        }
        bail!("no node answers")
    }

    async fn node_with_most_leaders(&self) -> anyhow::Result<u64> {
        let mut led = BTreeMap::<u64, usize>::new();
        for shard in self.status().await?.shards {
            *led.entry(shard.leader).or_default() += 1;
        }
        led.remove(&0);
        led.into_iter()
            .max_by_key(|(node, shards)| (*shards, *node))
            .map(|(node, _)| node)
            .context("no shard has a leader")
    }

    fn node(&self, id: u64) -> anyhow::Result<&admin::NodeStatus> {
        self.nodes.get(&id).with_context(|| format!("node {id} is not in the cluster any more"))
    }

    async fn signal(&self, id: u64, signal: &str) -> anyhow::Result<()> {
        let pid = self.node(id)?.pid;
        ensure!(is_node(pid), "process {pid} is no longer node {id}");
        let sent = Command::new("kill").args([format!("-{signal}"), pid.to_string()]).status().await?;
        ensure!(sent.success(), "cannot send SIG{signal} to node {id} (process {pid})");
        Ok(())
    }
}

/// Sleeps for `time`, or until `stop` is cancelled. Returns the seconds slept.
async fn wait(time: Duration, stop: &CancellationToken) -> f64 {
    let began = Instant::now();
    tokio::select! {
        () = tokio::time::sleep(time) => {}
        () = stop.cancelled() => {}
    }
    began.elapsed().as_secs_f64()
}

/// Returns true if the process runs the `server` subcommand. The pid comes from the cluster's status, and a wrong pid
/// must never get an unrelated process killed.
fn is_node(pid: u32) -> bool {
    pid > 1 && everstep_base::platform::command_line(pid).is_ok_and(|line| line.contains(" server --"))
}
