//! Runs each machine's process in a tokio runtime of its own, on a paused clock, and keeps its data directory.
//!
//! The machine that is due first runs: when data arrives for it, when its disk is done, and at least every `IDLE_STEP`.
//! So an idle hour is cheap, and what a timer sends leaves up to that much late, as on a busy machine.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use everstep_base::config::Config;
use everstep_node::managed;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;
use tokio::time::{Instant, advance, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::faults::Fault;
use crate::net;
use crate::world::{self, OUTSIDE};

const MILLISECOND: Duration = Duration::from_millis(1);
const IDLE_STEP: Duration = Duration::from_millis(20);
const RUN_MAX: Duration = Duration::from_secs(12 * 3600);

/// Counts the steps of all machines, for a watchdog in another thread.
pub static STEPS: AtomicU64 = AtomicU64::new(0);

pub enum Order {
    Start(Box<Config>),
    /// SIGTERM.
    Terminate,
    Kill,
}

struct Process {
    runtime: Runtime,
    stop: CancellationToken,
}

/// Has the order carried out, between two steps.
pub async fn order(node: u64, order: Order) {
    world::with(|world| world.orders.push((node, order)));
    sleep(IDLE_STEP * 2).await;
}

pub fn is_running(node: u64) -> bool {
    world::with(|world| world.machine(node).is_running)
}

/// Returns why a node has ended by itself.
pub fn exit_of(node: u64) -> Option<String> {
    world::with(|world| world.machine(node).exit.clone())
}

/// Returns the folder of this run, in memory if possible. Its name has the same length in every run.
fn root() -> PathBuf {
    let memory = Some(PathBuf::from("/dev/shm")).filter(|memory| memory.is_dir());
    memory.unwrap_or_else(std::env::temp_dir).join(format!("everstep-sim-{:010}", std::process::id()))
}

pub fn data_dir(node: u64) -> PathBuf {
    root().join(node.to_string())
}

pub fn image_of(node: u64) -> PathBuf {
    data_dir(node).with_extension("image")
}

pub fn member_file(node: u64) -> PathBuf {
    data_dir(node).with_extension("member")
}

pub fn take_image(node: u64) {
    copy_at_rest(&data_dir(node), &image_of(node));
}

/// Returns a node to its image, and takes its member file, which would refuse that image. A pod has none, and the image of a whole
/// machine has an older one.
pub fn set_back(node: u64) {
    copy(&image_of(node), &data_dir(node));
    forget_member_file(node);
}

pub fn forget_member_file(node: u64) {
    if member_file(node).exists() {
        fs_err::remove_file(member_file(node)).expect("a file of the run can be removed");
    }
}

pub fn shared_memory(node: u64) -> PathBuf {
    data_dir(node).with_extension("memory")
}

pub fn remove(folder: &Path) {
    if folder.exists() {
        fs_err::remove_dir_all(folder).expect("a folder of the run can be removed");
    }
}

/// Replaces `to` by a copy of `from`.
pub fn copy(from: &Path, to: &Path) {
    remove(to);
    let Ok(entries) = fs_err::read_dir(from) else { return };
    fs_err::create_dir_all(to).expect("a folder can be created");
    for entry in entries.flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy(&from, &to);
        } else if let Err(error) = fs_err::copy(from, to) {
            // RocksDB deletes obsolete files in the background.
            assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        }
    }
}

/// Copies a folder that is in use. RocksDB's threads may flush or compact meanwhile, and a copy that spans such a step is
/// none that a crash could leave.
pub fn copy_at_rest(from: &Path, to: &Path) {
    let mut copied = None;
    while copied.replace(file_sizes(from)) != copied {
        copy(from, to);
    }
}

fn file_sizes(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let sizes = |path: PathBuf| match path.is_dir() {
        true => file_sizes(&path),
        false => BTreeMap::from_iter(path.metadata().ok().map(|file| (path, file.len()))),
    };
    fs_err::read_dir(folder).into_iter().flatten().flatten().flat_map(|entry| sizes(entry.path())).collect()
}

/// Runs the scenario on the outside machine, until it ends or something is violated.
pub fn run(scenario: impl Future<Output = ()> + 'static) {
    remove(&root());
    let (mut processes, outside) = (BTreeMap::from([(OUTSIDE, boot(OUTSIDE))]), LocalSet::new());
    let scenario = outside.spawn_local(scenario);
    while !scenario.is_finished() && world::with(|world| world.violation.is_none()) {
        STEPS.fetch_add(1, Ordering::Relaxed);
        let (number, at) = next_step();
        let step = async {
            let gap = at.saturating_duration_since(Instant::now());
            // After a pause, all timers are late at once.
            if gap > IDLE_STEP {
                advance(gap).await;
            }
            sleep_until(at).await;
            net::deliver();
            sleep_until(at + MILLISECOND).await;
        };
        match number {
            OUTSIDE => outside.block_on(&processes[&OUTSIDE].runtime, step),
            node => processes[&node].runtime.block_on(step),
        }
        for (node, order) in world::with(|world| std::mem::take(&mut world.orders)) {
            match order {
                Order::Start(config) => assert!(processes.insert(node, start(*config)).is_none(), "n{node} runs twice"),
                Order::Terminate => processes.get(&node).iter().for_each(|process| process.stop.cancel()),
                Order::Kill => processes.remove(&node).into_iter().for_each(|process| kill(node, process)),
            }
        }
        world::require(world::now() < RUN_MAX, "progress", || "the scenario does not end".into());
    }
    std::mem::forget((outside, processes.remove(&OUTSIDE)));
    processes.into_iter().for_each(|(node, process)| kill(node, process));
    remove(&root());
}

fn next_step() -> (u64, Instant) {
    world::with(|world| {
        let runs = |number: u64| !world.faults.contains(&Fault::Paused(number));
        let running = world.machines.iter().filter(|(number, machine)| machine.is_running && runs(**number));
        let due = running.map(|(&number, machine)| (machine.due.min(world.network.next_arrival(number)), number));
        let (due, number) = due.min().expect("the outside always runs");
        (world.now, world.current) = (world.now.max(due), number);
        world.here().due = world.now + IDLE_STEP;
        (number, world.origin + world.now)
    })
}

fn boot(number: u64) -> Process {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(advance(world::now()));
    world::with(|world| {
        let skew = if number == OUTSIDE { 0 } else { world.random.between(-50_000_000, 50_000_000) };
        *world.machine(number) = world::Machine { is_running: true, due: world.now, skew, ..Default::default() };
    });
    Process { runtime, stop: CancellationToken::new() }
}

fn start(config: Config) -> Process {
    world::note(format!("n{} starts", config.node_id));
    let process = boot(config.node_id);
    fs_err::create_dir_all(shared_memory(config.node_id)).expect("a folder can be created");
    let (member_file, stop) = (Some(member_file(config.node_id)), process.stop.clone());
    process.runtime.spawn(async {
        let is_pod = config.join.contains(&config.advertised_peer_address());
        let ended = if is_pod {
            managed::run(config, managed::Options::default(), stop).await
        } else {
            everstep_node::run(config, everstep_node::Options { member_file, ..Default::default() }, stop).await
        };
        let why = ended.err().map(|error| format!("{error:#}"));
        world::with(|world| world.end_process(why));
    });
    process
}

/// Ends a process at once. It loses its unsynced log, and the rows that it has not flushed.
fn kill(node: u64, process: Process) {
    let why = exit_of(node).unwrap_or_default().replace(&root().display().to_string(), "");
    world::note(format!("n{node} ends {why}"));
    world::with(|world| (world.current, world.machine(node).is_running) = (node, false));
    // RocksDB flushes when it is closed, so the files are saved before.
    let (state, saved) = (data_dir(node).join("state"), root().join("saved"));
    copy_at_rest(&state, &saved);
    drop(process);
    copy(&saved, &state);
}
