//! The nodes of one cluster, with settings that follow from the seed.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::time::Duration;

use everstep_base::config::Config;
use everstep_cluster::lifecycle;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::bucket;
use crate::machines::{self, Order, data_dir, exit_of, is_running};
use crate::operator::{eventually, status};
use crate::world::{self, DISK_RESERVE_BYTES, pick};

pub const API_PORT: u16 = 7233;
pub const PEER_PORT: u16 = 7234;
const INIT_TIME: Duration = Duration::from_secs(600);

pub fn address(node: u64, port: u16) -> String {
    format!("10.0.0.{node}:{port}")
}

pub struct Site {
    pub nodes: Vec<u64>,
    founders: RangeInclusive<u64>,
    are_pods: bool,
    settings: String,
    /// Whether a node has been started, so that `everstep init` has had its turn.
    is_installed: Cell<bool>,
}

impl Site {
    /// `log_every` is the interval of the continuous backup in seconds, if there is one.
    pub fn new(founders: RangeInclusive<u64>, log_every: Option<u64>) -> Self {
        let mut settings = format!(
            "data_shards = {}\nraft = {{ snapshot_log_bytes = {}, log_entries_kept = {} }}\n\
             storage = {{ disk_reserve_bytes = {DISK_RESERVE_BYTES} }}\nplacement = {{ replace_after = '{}s' }}\n",
            pick(&[1, 2, 2, 3]),
            pick(&[32 << 10, 256 << 10, 64 << 20]),
            pick(&[0, 50, 100_000]),
            pick(&[10, 30, 300]),
        );
        settings += &format!("[backup]\nkey_files = {:?}\n", bucket::key_files());
        if let Some(every) = log_every {
            settings += &format!("storage = '{}'\nlog_every = '{every}s'\n", bucket::LOCATION);
        }
        world::note(format!("nodes {founders:?}: {}", settings.replace('\n', "; ")));
        Self { nodes: founders.clone().collect(), founders, are_pods: false, settings, is_installed: false.into() }
    }

    /// Sets `backup.lease` for a cluster that has a backup.
    pub fn with_lease(mut self, has_lease: bool) -> Self {
        self.settings += &format!("lease = {has_lease}");
        self
    }

    pub fn with_one_shard(self) -> Self {
        self.with_shards(1)
    }

    pub fn with_shards(mut self, count: u32) -> Self {
        let drawn = self.config(self.nodes[0]).data_shards;
        self.settings = self.settings.replace(&format!("data_shards = {drawn}"), &format!("data_shards = {count}"));
        self
    }

    /// Makes the nodes purge their logs early, so that a new replica begins with a snapshot.
    pub fn with_short_log(mut self) -> Self {
        let drawn = self.settings.lines().find(|line| line.starts_with("raft")).expect("it is always set");
        self.settings = self.settings.replace(drawn, "raft = { snapshot_log_bytes = 32768, log_entries_kept = 0 }");
        self
    }

    /// Sets `raft.round_trip`, and so lengthens the nodes' timers.
    pub fn with_round_trip(mut self, time: Duration) -> Self {
        self.settings =
            self.settings.replace("raft = { ", &format!("raft = {{ round_trip = '{}ms', ", time.as_millis()));
        self
    }

    /// Makes the nodes serve clients from the leaders' replicas only.
    pub fn with_hidden_replicas(mut self, are_hidden: bool) -> Self {
        if are_hidden {
            world::count("clusters with hidden replicas");
            self.settings.insert_str(0, "chaos = true\nchaos_hide_replicas = true\n");
        }
        self
    }

    /// Lets namespaces archive, with any retention.
    pub fn with_archive(mut self) -> Self {
        let archive = format!("archive = {{ storage = 's3://backups/archive', delay = '{}s' }}\n", pick(&[1, 2, 10]));
        self.settings.insert_str(0, &(archive + "limits = { retention_min = '1s' }\n"));
        self
    }

    /// Starts the nodes as the Helm chart does, with `--managed` and `everstep init`.
    pub async fn install_as_pods(&mut self) {
        self.are_pods = true;
        self.forget_founders();
        self.start_all().await;
        eventually(60, "progress", async || status(self.nodes[0]).await).await;
    }

    /// Runs `everstep init` in the background, unless a restore has given the cluster its data.
    pub fn install(&self) {
        if !self.is_installed.replace(true) && self.nodes.iter().all(|node| !data_dir(*node).exists()) {
            let neighbours = everstep_node::neighbours(&self.config(self.nodes[0])).expect("it has no certificates");
            spawn_local(async move { lifecycle::init(&neighbours, Default::default(), INIT_TIME, |_| {}).await });
        }
    }

    /// Removes `[backup]` from the files with which nodes start from now on.
    pub fn leave_backup_out(&mut self) {
        self.settings.truncate(self.settings.find("[backup]").expect("it is always set"));
    }

    /// Replaces `peers` by `join` on all nodes.
    pub fn forget_founders(&mut self) {
        self.founders = 0..=0;
    }

    pub fn has_pods(&self) -> bool {
        self.are_pods
    }

    pub fn zone(node: u64) -> u64 {
        node % 3
    }

    pub fn config(&self, node: u64) -> Config {
        let peer = |node| address(node, PEER_PORT);
        let others = if self.founders.contains(&node) {
            let founders = self.founders.clone().map(|id| format!("{{ id = {id}, address = '{}' }}, ", peer(id)));
            format!("peers = [{}]", String::from_iter(founders))
        } else {
            let listed = self.nodes.iter().copied().filter(|other| self.are_pods || *other != node);
            format!("join = {:?}", Vec::from_iter(listed.map(peer)))
        };
        let text = format!(
            "node_id = {node}\ndata_dir = {:?}\nlocation = 'eu.z{}'\n{others}\nlisten = {{ api = '{}', peer = '{}' }}\n{}",
            data_dir(node),
            Self::zone(node),
            address(node, API_PORT),
            peer(node),
            self.settings
        );
        Config::parse(&text).expect("the settings are valid")
    }

    /// Starts a node, unless it runs or has ended by itself.
    pub async fn start(&self, node: u64) {
        self.install();
        if !is_running(node) && exit_of(node).is_none() {
            machines::order(node, Order::Start(Box::new(self.config(node)))).await;
            sleep(world::up_to(pick(&[0, 500]))).await;
        }
    }

    pub async fn start_all(&self) {
        let mut nodes = self.nodes.clone();
        nodes.sort_by_cached_key(|_| world::random(sim::Random::word));
        for node in nodes {
            self.start(node).await;
        }
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().copied().filter(|node| is_running(*node)).collect()
    }

    pub fn replace_after(&self) -> Duration {
        self.config(self.nodes[0]).placement.replace_after
    }
}
