//! Validates a configuration: the minimums that the sections declare, and the rules that involve several settings. An
//! error is one line with the key, the rule and the value.

use std::collections::BTreeSet;

use anyhow::{Error, anyhow, ensure};

use super::{Config, address};

pub(super) fn check(config: &Config) -> anyhow::Result<()> {
    ensure!(!config.cluster_id.is_empty(), "cluster_id: must not be empty");
    // Every RPC between nodes carries the cluster id in a header.
    let printable = !config.cluster_id.contains(char::is_control);
    ensure!(printable, "cluster_id: must be printable, not {:?}", config.cluster_id);
    config.check_bounds().map_err(Error::msg)?;
    ensure!(!config.data_dir.as_os_str().is_empty(), "data_dir: must not be empty");
    let shards = config.data_shards;
    ensure!((1..=1024).contains(&shards), "data_shards: must be between 1 and 1024, not {shards}");
    config.location.as_deref().map_or(Ok(()), super::location::check).map_err(|why| anyhow!("location: {why}"))?;
    ensure!(config.chaos || config.chaos_round_trip.is_zero(), "chaos_round_trip: needs `chaos = true`");
    ensure!(config.chaos || !config.chaos_hide_replicas, "chaos_hide_replicas: needs `chaos = true`");
    check_listen(config)?;
    check_peers(config)?;
    let has_memory = config.memory_bytes == 0 || config.memory_bytes >= super::MEMORY_BYTES_MIN;
    ensure!(has_memory, "memory_bytes: must be at least \"256MiB\", or 0 for the limit of the cgroup");
    config.tls.files()?;
    config.peer_tls.files()?;
    config.check_policy()?;
    config.traces.check()?;
    config.web.check()?;
    config.raft.check().map_err(Error::msg)?;
    let sections = [
        config.storage.check_bounds(),
        config.limits.check_bounds(),
        config.defaults.check_bounds(),
        config.frontend.check_bounds(),
        config.features.check_bounds(),
        config.batches.check_bounds(),
        config.listen.check_bounds(),
        config.tls.check_bounds(),
        config.audit.check_bounds(),
        config.peer_tls.check_bounds(),
        config.bootstrap.check_bounds(),
        config.log.check_bounds(),
        config.placement.check_bounds(),
        config.traces.check_bounds(),
    ];
    sections.into_iter().collect::<Result<(), String>>().map_err(Error::msg)?;
    check_callbacks(config)?;
    check_bootstrap(config)?;
    crate::telemetry::check_level(&config.log.level).map_err(|error| anyhow!("log.level: {error}"))
}

fn check_listen(config: &Config) -> anyhow::Result<()> {
    let listen = &config.listen;
    let all = [
        ("listen.api", Some(listen.api)),
        ("listen.peer", Some(listen.peer)),
        ("listen.web", listen.web),
        ("listen.http", listen.http),
        ("listen.metrics", listen.metrics),
    ];
    let given: Vec<_> = all.into_iter().filter_map(|(key, address)| Some((key, address?))).collect();
    for (at, (key, address)) in given.iter().enumerate() {
        let taken = given[..at].iter().find(|(_, other)| {
            let everywhere = address.ip().is_unspecified() || other.ip().is_unspecified();
            let overlap = address.ip() == other.ip() || everywhere && address.is_ipv4() == other.is_ipv4();
            address.port() != 0 && address.port() == other.port() && overlap
        });
        if let Some((other, _)) = taken {
            return Err(anyhow!("{key}: {address} is already used by {other}"));
        }
    }
    if let Some(address) = &config.advertise {
        address::check_node(address).map_err(|error| anyhow!("advertise: {error}"))?;
    }
    let reachable = config.advertise.is_some() || !listen.peer.ip().is_unspecified() || !config.peers.is_empty();
    ensure!(reachable, "advertise: required, because other nodes cannot connect to listen.peer ({})", listen.peer);
    Ok(())
}

fn check_peers(config: &Config) -> anyhow::Result<()> {
    for address in &config.join {
        address::check_node(address).map_err(|error| anyhow!("join: {error}"))?;
    }
    let one_way = config.join.is_empty() || config.peers.is_empty();
    ensure!(one_way, "join: cannot be combined with peers: use join for an existing cluster, peers for a new one");
    if config.peers.is_empty() {
        return Ok(());
    }
    let mut ids = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for peer in &config.peers {
        ensure!(peer.id >= 1, "peers: a node's id must be 1 or more");
        ensure!(ids.insert(peer.id), "peers: id {} is listed twice", peer.id);
        address::check_node(&peer.address).map_err(|error| anyhow!("peers: {error}"))?;
        ensure!(addresses.insert(&peer.address), "peers: address {} is listed twice", peer.address);
        let reachable = config.peers.len() == 1 || !address::is_unspecified(&peer.address);
        ensure!(reachable, "peers: other nodes cannot connect to {}", peer.address);
    }
    ensure!(ids.contains(&config.node_id), "peers: node_id {} is not in the list", config.node_id);
    Ok(())
}

fn check_callbacks(config: &Config) -> anyhow::Result<()> {
    let callbacks = &config.callbacks;
    if let Some(url) = callbacks.allowed_addresses.iter().find(|address| address.pattern.contains("://")) {
        return Err(anyhow!("callbacks.allowed_addresses: `{}` is a URL: write only host:port", url.pattern));
    }
    let is_http = |url: &str| url::Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    if let Some(url) = config.nexus.callback_url.as_deref().filter(|url| !is_http(url)) {
        return Err(anyhow!("nexus.callback_url: `{url}` is not an http or https URL"));
    }
    callbacks.check_bounds().and(config.nexus.check_bounds()).map_err(Error::msg)
}

fn check_bootstrap(config: &Config) -> anyhow::Result<()> {
    let mut names = BTreeSet::new();
    for seed in &config.bootstrap.namespaces {
        ensure!(!seed.name.is_empty(), "bootstrap.namespaces: a name must not be empty");
        ensure!(names.insert(&seed.name), "bootstrap.namespaces: `{}` is listed twice", seed.name);
        let enough = seed.retention >= config.limits.retention_min;
        ensure!(enough, "bootstrap.namespaces: the retention of `{}` is shorter than limits.retention_min", seed.name);
    }
    let unnamed = config.bootstrap.search_attributes.keys().any(String::is_empty);
    ensure!(!unnamed, "bootstrap.search_attributes: a name must not be empty");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_is_named() {
        let cases = [
            ("node_id = 0", "node_id: must be 1 or more"),
            ("data_shards = 0", "data_shards: must be between 1 and 1024"),
            ("cluster_id = \"a\\nb\"", "cluster_id: must be printable"),
            ("[listen]\nweb = \"127.0.0.1:7233\"", "listen.web: 127.0.0.1:7233 is already used by listen.api"),
            ("[listen]\nweb = \":7233\"", "listen.web: 0.0.0.0:7233 is already used by listen.api"),
            (
                "[listen]\npeer = \"0.0.0.0:7234\"",
                "advertise: required, because other nodes cannot connect to listen.peer (0.0.0.0:7234)",
            ),
            ("advertise = \"here\"", "advertise: `here` is not host:port"),
            ("[[peers]]\nid = 2\naddress = \"b:1\"", "peers: node_id 1 is not in the list"),
            ("[[peers]]\nid = 1\naddress = \"b\"", "peers: `b` is not host:port"),
            ("[[peers]]\nid = 1\naddress = \"http://b:1\"", "peers: `http://b:1` is a URL: write `b:1`"),
            (
                "peers = [{ id = 1, address = \"0.0.0.0:1\" }, { id = 2, address = \"b:1\" }]",
                "peers: other nodes cannot connect to 0.0.0.0:1",
            ),
            ("join = [\"a\"]", "join: `a` is not host:port"),
            ("join = [\"a:1\"]\n[[peers]]\nid = 1\naddress = \"b:1\"", "join: cannot be combined with peers"),
            ("[raft]\nelection_max = \"100ms\"", "raft.election_max: must be more than"),
            ("[raft]\nheartbeat = \"200ms\"", "raft.election_min: must be at least 1.4 times raft.heartbeat"),
            ("[backup]\nkeep = \"6m\"", "backup.keep: must be 1h or more, not 6m"),
            ("[raft]\nround_trip = \"1s\"", "raft.round_trip: must be at most 500ms"),
            ("location = \"eu west\"", "location: \"eu west\" is not `region.zone`"),
            ("[log]\nlevel = \"loud\"", "log.level: "),
            ("[callbacks]\nconcurrent = 0", "callbacks.concurrent: must be 1 or more, not 0"),
            (
                "[[callbacks.allowed_addresses]]\npattern = \"https://a:1\"",
                "callbacks.allowed_addresses: `https://a:1` is a URL",
            ),
            ("[storage]\ncache_bytes = 7", "storage.cache_bytes: must be 1048576 or more, not 7"),
            ("[frontend]\npoll_timeout = \"0\"", "frontend.poll_timeout: must be 1s or more, not 0s"),
            ("[limits]\nhistory_events = 0", "limits.history_events: must be 1 or more, not 0"),
            ("[frontend]\nnamespace_pollers = 0", "frontend.namespace_pollers: must be 1 or more"),
            (
                "[[bootstrap.namespaces]]\nname = \"a\"\nretention = \"1m\"",
                "bootstrap.namespaces: the retention of `a`",
            ),
        ];
        for (text, expected) in cases {
            let message = Config::parse(text).expect(text).validate().expect_err(text).to_string();
            assert!(message.starts_with(expected), "{text:?} gave {message:?}");
        }
        Config::default().validate().expect("the defaults are valid");
    }
}
