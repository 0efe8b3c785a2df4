//! Cluster tests, with nodes in this process or as real processes. The test in this file runs three nodes of
//! `everstep dev`, and kills leaders while clients start and signal workflows.
//!
//! ```text
//!   load (clients) ──► start, signal 1..n, "done" ─┐
//!   worker (raw gRPC) ◄── tasks                    ├─► everstep dev --nodes 3 ◄── kill -9 of a leader every 10 s
//!   verify ──► every node's own API ◄── histories ─┘
//! ```
//! It checks that no acknowledged request is lost or applied twice, that histories are contiguous and the same on every
//! node, and that every workflow completes. `EVERSTEP_CHAOS_SECONDS` sets the duration (default 30; use 300 before a
//! release).

mod backup;
mod callbacks;
mod concurrency;
mod dev;
mod encryption;
mod faults;
mod health;
mod homes;
mod identity;
mod in_process;
mod inspect;
mod joined;
mod late;
mod locations;
mod members;
mod process;
mod quarantine;
mod replace;
mod restarts;
mod scrub;
mod slots;
mod splits;
mod sweeps;
mod terminal;
mod time_zones;
mod traces;

use std::sync::Arc;
use std::time::{Duration, Instant};

use everstep::chaos::{Journal, Load, Worker, verify};

/// Number of concurrent clients that generate load.
const LANES: usize = 6;
const KILL_EVERY: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_leaders_loses_and_duplicates_nothing() {
    let seconds = std::env::var("EVERSTEP_CHAOS_SECONDS").map_or(30, |text| text.parse().expect("a number of seconds"));
    let mut cluster = dev::Cluster::start().await;
    let (site, journal) = (cluster.site(), Arc::new(Journal::default()));
    let worker = Worker::start(&site, &journal).expect("an address");
    let load = Load::start(&site, LANES, &journal).expect("an address");

    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        tokio::time::sleep(KILL_EVERY).await;
        cluster.await_all_up().await;
        cluster.kill_busiest().await;
    }

    let records = load.stop().await;
    cluster.await_all_up().await;
    let faults = verify(&records, &site, &cluster.nodes()).await.expect("histories can be read");
    worker.stop();
    let signals: usize = records.iter().map(|record| record.signals.len()).sum();
    println!("{} workflows, {signals} signals acknowledged, {} kills", records.len(), cluster.kills());
    assert!(records.len() > 5 && cluster.kills() > 0, "too little happened to show anything");
    assert!(faults.is_empty(), "{} faults:\n{}\n{}", faults.len(), dev::lines(&faults), cluster.last_log_lines());
}
