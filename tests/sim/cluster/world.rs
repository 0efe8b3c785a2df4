//! The state of a run that no machine owns: time, random numbers, faults, the trace and the first violation.
//!
//! Code that holds its lock must not call anything that locks it again, and so must not drop a connection.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use everstep_base::clock::NodeClock;
use everstep_base::simulation::{self, DiskAccess, Safeguard, Simulator};
use everstep_base::transport::Io;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use sim::digest::Digest;
use sim::{Random, Violation};
use statemachine::testing::harness::START;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::faults::{DiskFault, Fault};
use crate::machines::Order;
use crate::net::{self, Network};

/// The machine of the clients, the workers and the operator. Every other machine runs the node with its number.
pub const OUTSIDE: u64 = 0;
pub const DISK_RESERVE_BYTES: u64 = 1 << 20;
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(200);

static WORLD: OnceLock<Mutex<World>> = OnceLock::new();

pub struct World {
    /// The instant at which the clock of every machine's runtime begins.
    pub origin: Instant,
    pub now: Duration,
    /// The machine whose code is running.
    pub current: u64,
    pub random: Random,
    pub machines: BTreeMap<u64, Machine>,
    pub orders: Vec<(u64, Order)>,
    pub network: Network,
    pub faults: Vec<Fault>,
    pub digest: Digest,
    pub violation: Option<Violation>,
    counts: BTreeMap<&'static str, u64>,
    trace: bool,
    pub without: Vec<Safeguard>,
}

#[derive(Default)]
pub struct Machine {
    pub is_running: bool,
    /// Why the node has ended by itself.
    pub exit: Option<String>,
    /// When the machine runs next.
    pub due: Duration,
    pub clock: Arc<NodeClock>,
    /// The lasting error of its wall clock, in nanoseconds.
    pub skew: i64,
}

pub fn install(seed: u64, trace: bool, without: Option<Safeguard>) {
    let mut random = Random::new(seed);
    WORLD.get_or_init(|| {
        Mutex::new(World {
            origin: Instant::now(),
            now: Duration::ZERO,
            current: OUTSIDE,
            network: Network::new(random.one_of([1, 3, 12])),
            random,
            machines: BTreeMap::new(),
            orders: Vec::new(),
            faults: Vec::new(),
            digest: Digest::default(),
            violation: None,
            counts: BTreeMap::new(),
            trace,
            without: Vec::from_iter(without),
        })
    });
    simulation::install(&Hardware);
}

pub fn with<T>(look: impl FnOnce(&mut World) -> T) -> T {
    look(&mut WORLD.get().and_then(Mutex::try_lock).expect("one thread uses the world, once at a time"))
}

pub fn random<T>(draw: impl FnOnce(&mut Random) -> T) -> T {
    with(|world| draw(&mut world.random))
}

pub fn pick<T: Clone>(from: &[T]) -> T {
    random(|random| random.pick(from).cloned()).expect("there is a choice")
}

pub fn percent(chance: u64) -> bool {
    random(|random| random.percent(chance))
}

pub fn now() -> Duration {
    with(|world| world.now)
}

/// Returns a random time of at most so many milliseconds.
pub fn up_to(millis: u64) -> Duration {
    Duration::from_millis(random(|random| random.below(millis + 1)))
}

/// Adds an event to the digest, and prints it if the run is traced.
pub fn note(what: impl AsRef<str>) {
    with(|world| {
        world.digest.add(what.as_ref().as_bytes());
        if world.trace {
            println!("{:>9.3}s == {}", world.now.as_secs_f64(), what.as_ref());
        }
    });
}

pub fn count(what: &'static str) {
    with(|world| *world.counts.entry(what).or_default() += 1);
}

/// Ends the run with a violation, unless the condition holds.
pub fn require(holds: bool, invariant: &'static str, what: impl FnOnce() -> String) {
    if let Err(violation) = sim::require(holds, invariant, what) {
        with(|world| world.violation = world.violation.take().or(Some(violation)));
    }
}

/// Takes a panic for a violation, unless its process has ended already.
pub fn panicked(what: String) {
    if WORLD.get().is_some_and(Mutex::is_locked) {
        eprintln!("{what}");
        std::process::abort();
    }
    require(!with(|world| world.here().is_running), "no_panic", || what);
}

impl World {
    pub fn machine(&mut self, number: u64) -> &mut Machine {
        self.machines.entry(number).or_default()
    }

    pub fn here(&mut self) -> &mut Machine {
        self.machine(self.current)
    }

    pub fn end_process(&mut self, why: Option<String>) {
        if std::mem::take(&mut self.here().is_running) {
            self.here().exit = why;
            self.orders.push((self.current, Order::Kill));
        }
    }

    pub fn summary(&self) -> String {
        let counts = self.counts.iter().map(|(what, count)| format!(", {count} {what}"));
        format!("{} s{}", self.now.as_secs(), String::from_iter(counts))
    }

    fn disk_fault(&self) -> Option<DiskFault> {
        self.faults.iter().find_map(|fault| match fault {
            Fault::Disk(node, fault) if *node == self.current => Some(*fault),
            _ => None,
        })
    }

    /// Returns how long an access takes, or `None` while it hangs.
    fn disk_time(&mut self, access: DiskAccess) -> Option<Duration> {
        let millis = match (self.disk_fault(), access) {
            (Some(DiskFault::Hangs(only)), _) if only.is_none_or(|only| only == access) => return None,
            (Some(DiskFault::Slow(millis)), DiskAccess::LogSync) => millis / 2 + self.random.below(millis / 2),
            _ if self.random.below(300) == 0 => self.random.below(100),
            (_, DiskAccess::LogSync) => 1 + self.random.below(4),
            (_, DiskAccess::Other) => return Some(Duration::ZERO),
        };
        let (time, now) = (Duration::from_millis(millis), self.now);
        self.here().due = self.here().due.min(now + time + Duration::from_millis(1));
        Some(time)
    }
}

struct Hardware;

impl Simulator for Hardware {
    fn wall(&self) -> i64 {
        with(|world| {
            let jump = world.faults.iter().find_map(|fault| match fault {
                Fault::Clock(node, seconds) if *node == world.current => Some(seconds * 1_000_000_000),
                _ => None,
            });
            START + world.origin.elapsed().as_nanos() as i64 + world.here().skew + jump.unwrap_or_default()
        })
    }

    fn clock(&self) -> Arc<NodeClock> {
        with(|world| world.here().clock.clone())
    }

    fn listen(&self, address: SocketAddr) -> mpsc::Receiver<Box<dyn Io>> {
        net::listen(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        net::connect(address.parse().expect("an address of the simulation")).boxed()
    }

    fn disk(&self, access: DiskAccess) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                match with(|world| world.disk_time(access)) {
                    Some(Duration::ZERO) => return,
                    Some(time) => return sleep(time).await,
                    None => sleep(HANG_CHECK_INTERVAL).await,
                }
            }
        })
    }

    fn free_bytes(&self) -> u64 {
        match with(|world| world.disk_fault()) {
            Some(DiskFault::Full { percent_of_reserve }) => DISK_RESERVE_BYTES * percent_of_reserve / 100,
            _ => 1 << 40,
        }
    }

    fn shared_memory(&self) -> std::path::PathBuf {
        crate::machines::shared_memory(with(|world| world.current))
    }

    fn exit(&self, why: String) -> ! {
        with(|world| world.end_process(Some(why)));
        std::panic::resume_unwind(Box::new(()))
    }

    fn omits(&self, safeguard: Safeguard) -> bool {
        with(|world| world.without.contains(&safeguard))
    }
}
