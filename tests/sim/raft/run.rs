//! Runs one seed: starts a cluster, injects faults under load, repairs them, and checks the result.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use sim::{Checked, Random, Violation};
use turmoil::Sim;

use crate::client::{self, Client};
use crate::faults::Faults;
use crate::history::Workflow;
use crate::invariants::{acknowledged_once, linearizable, liveness};
use crate::record::{self, Record};
use crate::settings::{Settings, node_name};
use crate::storage::disk;
use crate::{node, workload};

const TICK: Duration = Duration::from_millis(1);
/// Number of ticks between two checks of the groups and the network.
const CHECK_INTERVAL: u64 = 50;
/// Capacity of a connection in segments. turmoil panics if it is exceeded.
const SEGMENTS_MAX: usize = 1 << 16;

/// Panics of all tasks. Each one is a violation.
pub static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub struct Verdict {
    pub digest: u64,
    pub summary: String,
    pub violation: Option<Violation>,
}

pub fn run(seed: u64, trace: bool) -> Verdict {
    let mut random = Random::new(seed);
    let settings = Arc::new(Settings::of_seed(&mut random));
    record::with(|record| {
        *record = Record::default();
        record.random = Random::new(random.word());
        record.trace = trace;
        record.note(&format!("{settings:?}"));
    });
    let mut world = build(&settings, &mut random);
    let mut faults = Faults::new(settings.clone(), Random::new(random.word()));
    let mut healed = None;
    let mut ticks = 0;
    while !record::with(|record| record.violation.is_some()) {
        let clients_done = match world.step() {
            Ok(done) => done,
            Err(error) => {
                record::violated("no_fault", error.to_string());
                break;
            }
        };
        ticks += 1;
        let now = world.elapsed();
        record::with(|record| record.now = now);
        if ticks % CHECK_INTERVAL == 0 {
            check_groups(&world);
        }
        match healed {
            None if now < settings.load => faults.step(&mut world, now),
            None => {
                faults.heal(&mut world);
                record::with(|record| record.healed = true);
                healed = Some(now);
            }
            Some(since) if clients_done && all_caught_up(&settings) => {
                let checked = final_check(&settings);
                record::with(|record| {
                    record.check(checked);
                    record.counts.insert("ms to recover", (now - since).as_millis() as u64);
                });
                break;
            }
            Some(since) => record::with(|record| {
                let checked = liveness::check(record, since, clients_done, settings.nodes, settings.shards);
                record.check(checked);
            }),
        }
    }
    record::with(|record| Verdict {
        digest: record.digest.0,
        summary: format!("{:.1} s{}", record.now.as_secs_f64(), record.summary()),
        violation: record.violation.clone(),
    })
}

fn build(settings: &Arc<Settings>, random: &mut Random) -> Sim<'static> {
    let mut world = turmoil::Builder::new()
        .rng_seed(random.word())
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_nanos(workload::START as u64))
        .simulation_duration(settings.load + liveness::LIMIT * 2)
        .tick_duration(TICK)
        .max_message_latency(settings.latency_max)
        .tcp_capacity(SEGMENTS_MAX)
        .enable_random_order()
        .build();
    for number in 1..=settings.nodes {
        disk::of_node(number).set_slowness(settings.slowness);
        let settings = settings.clone();
        world.host(node_name(number), move || node::run(number, settings.clone()));
    }
    for number in 1..=settings.clients {
        let client = Client::new(number, settings.clone(), Random::new(random.word()));
        world.client(client::name(number), client.run());
    }
    world
}

/// Checks that no group has stopped and no task has panicked, and adds the messages in the network to the digest.
fn check_groups(world: &Sim<'_>) {
    let panics = std::mem::take(&mut *PANICS.lock());
    for panic in panics {
        record::violated("no_fault", panic);
    }
    let running = record::with(|record| record.running.clone());
    for (node, groups) in running {
        for group in groups.upgrade().iter().flat_map(|groups| groups.groups()) {
            if let Some(stopped) = group.status().stopped {
                record::violated("no_fault", format!("n{node} shard {} stopped: {stopped}", group.shard()));
            }
            if let Some(failed) = group.status().failed_entry {
                record::violated("no_fault", format!("n{node} shard {} waits at {:?}", group.shard(), failed.failure));
            }
        }
    }
    let mut under_way = String::new();
    world.links(|links| {
        for message in links.flatten() {
            under_way += &format!("{:?} {}\n", message.pair(), message.protocol());
        }
    });
    record::with(|record| record.digest.add(under_way.as_bytes()));
}

fn all_caught_up(settings: &Settings) -> bool {
    record::with(|record| liveness::caught_up(record, settings.nodes, settings.shards))
}

/// Checks that the final state of every workflow agrees with what clients were told.
fn final_check(settings: &Settings) -> Checked {
    let groups = record::with(|record| record.running.get(&1).and_then(std::sync::Weak::upgrade));
    let missing = || Violation { invariant: "no_fault", what: "n1 is not running".to_owned() };
    let groups = groups.ok_or_else(missing)?;
    for shard in 0..settings.shards {
        let rows = groups.group(shard).ok_or_else(missing)?.read_view();
        for number in 0..settings.workflows {
            let workflow: Workflow = (shard, workload::workflow_id(number));
            let signals = workload::signals(&rows, &workflow.1)
                .map_err(|fault| Violation { invariant: "no_fault", what: fault.to_string() })?;
            record::with(|record| {
                record.note(&format!("{workflow:?} has {} signals in the end", signals.len()));
                acknowledged_once::check(&record.history, &workflow, &signals)?;
                linearizable::order(&record.history, &workflow, &signals)?;
                let reading = record.history.begin_reading(&workflow);
                linearizable::read(&mut record.history, &reading, &signals)
            })?;
        }
    }
    Ok(())
}
