//! The places at which a node meets its machine: network, clock, disk and the end of the process. The cluster simulation
//! (tests/sim) takes them over, and so runs many whole nodes in one thread. The server never installs a simulator.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use tokio::sync::mpsc;

use crate::clock::NodeClock;
use crate::transport::Io;

static SIMULATOR: OnceLock<&'static dyn Simulator> = OnceLock::new();

/// Each method acts for the simulated machine whose code is running.
pub trait Simulator: Sync {
    /// Returns the wall clock in nanoseconds since the epoch.
    fn wall(&self) -> i64;

    fn clock(&self) -> Arc<NodeClock>;

    fn listen(&self, address: SocketAddr) -> mpsc::Receiver<Box<dyn Io>>;

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Io>>>;

    /// Waits for as long as the disk takes.
    fn disk(&self, access: DiskAccess) -> BoxFuture<'static, ()>;

    fn free_bytes(&self) -> u64;

    /// Returns a folder that outlasts the process, but not a power cut.
    fn shared_memory(&self) -> PathBuf;

    /// Ends the machine's process.
    fn exit(&self, why: String) -> !;

    fn omits(&self, safeguard: Safeguard) -> bool;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAccess {
    LogSync,
    /// Any other blocking work, such as reading, applying and flushing.
    Other,
}

/// What a simulation can leave out, to show that it finds the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Safeguard {
    DivergenceChecks,
    FoundersRecord,
    MemberFile,
    StallDetection,
    Relays,
    PatientFencing,
    FullPromotion,
    RestoreRecord,
    Tombstones,
    SingleFounding,
    DispatchedPlaces,
    HearingNodes,
    OnlyVoterAsks,
    CatchUp,
    SealAtLeader,
}

pub fn install(simulator: &'static dyn Simulator) {
    assert!(SIMULATOR.set(simulator).is_ok(), "a process has one simulator");
}

pub fn current() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

pub fn omits(safeguard: Safeguard) -> bool {
    current().is_some_and(|simulator| simulator.omits(safeguard))
}
