//! The nemesis, which injects faults. `plan` derives a fault schedule from a seed without any I/O, `act` injects and
//! undoes a single fault, and `run` executes the schedule.

mod act;
mod broken_disk;
mod damage;
mod people;
pub mod plan;
mod run;

use clap::ValueEnum;
pub use run::{Broken, run};
use serde::{Deserialize, Serialize};

use crate::history::Nanos;

/// Kinds of faults. Those that a run's plan may choose from are given on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// kill -9 of one node.
    Kill,
    /// kill -9 of a majority at once.
    KillMajority,
    /// kill -9 of all nodes at once.
    KillAll,
    /// SIGSTOP of one node, and SIGCONT.
    Pause,
    /// SIGSTOP of a majority, and SIGCONT.
    PauseMajority,
    /// Partitions one node from all others.
    Isolate,
    /// Partitions the nodes into two groups.
    Halves,
    /// Partitions the nodes into two groups that both still reach one node.
    Bridge,
    /// Every node reaches only its neighbours.
    Ring,
    /// Blocks one node's outgoing traffic to the other nodes.
    Mute,
    /// Blocks one node's incoming traffic from the other nodes.
    Deaf,
    /// Cuts the link between two nodes for half a minute, in one direction or both.
    OneLink,
    /// Clients do not reach one node.
    NoClients,
    /// Delays all traffic between nodes (proxy mode only).
    Slow,
    /// Packets between nodes are lost.
    Lossy,
    /// SIGTERM of one node, followed by a restart.
    Restart,
    /// Rolling restart: SIGTERM and restart of each node in turn.
    Rolling,
    /// Drains one node of its leaderships for a while.
    Drain,
    /// A shard's leadership moves.
    Transfer,
    /// A new node replaces a running or killed node. Needs netns mode if combined with network faults.
    Replace,
    /// Two nodes join, and two leave.
    Resize,
    /// One node's wall clock jumps.
    Clock,
    /// One node's wall clock jumps, and stays wrong for longer than a node waits before it follows a jump.
    ClockWrong,
    /// Power cut of one node: kill -9, and what it had not synced is gone.
    LoseUnsynced,
    /// Power cut of a majority at once.
    LoseUnsyncedMajority,
    /// Power cut of all nodes at once.
    LoseUnsyncedAll,
    /// One node's disk is full.
    DiskFull,
    /// One node's disk returns I/O errors. The node must exit, and is then restarted or replaced.
    Eio,
    /// One node's fsyncs block for seconds.
    FsyncStall,
    /// One node's reads, writes and syncs block for half a minute or more. It must give up its shards.
    DiskHang,
    /// A node returns with an older image of its disk. It refuses to run or catches up, and is replaced.
    OldImage,
    /// A stopped node's files are damaged. It refuses to start or recovers, and is replaced.
    Corrupt,
    /// Operator mistakes and everyday events: a wrong `peers` list, a copied data directory, a changed address, a low
    /// open file limit, slowly filling disks, a proxy that closes idle connections, or suspended machines. Needs proxy
    /// mode, root and `cc`.
    People,
    /// kill -9 of each region in turn, or of each zone if there is one region. Needs `--locations`.
    KillArea,
    /// Partitions each region in turn from the others, or each zone if there is one region. Needs `--locations`.
    CutArea,
    /// kill -9 of each pair of nodes in turn.
    KillTwo,
    /// A planned switch to a standby cluster. The old primary then becomes the standby.
    Switch,
}

impl Kind {
    /// Returns true if the fault affects the links between nodes.
    pub fn is_of_network(self) -> bool {
        let cuts = matches!(self, Self::Isolate | Self::Halves | Self::Bridge | Self::Ring | Self::Mute | Self::Deaf);
        cuts || matches!(self, Self::Slow | Self::Lossy | Self::CutArea | Self::OneLink)
    }

    /// Returns true if the fault needs the harness's FUSE file system.
    pub fn is_of_disk(self) -> bool {
        let cuts = matches!(self, Self::LoseUnsynced | Self::LoseUnsyncedMajority | Self::LoseUnsyncedAll);
        cuts || matches!(self, Self::DiskFull | Self::Eio | Self::FsyncStall | Self::DiskHang | Self::People)
    }

    pub fn moves_clocks(self) -> bool {
        matches!(self, Self::Clock | Self::ClockWrong | Self::People)
    }

    /// Returns true if injecting the fault takes a while and already disturbs the cluster. Such a fault counts from the
    /// start of its injection, and any other fault from the end.
    pub fn is_gradual(self) -> bool {
        let members = matches!(self, Self::Replace | Self::Resize | Self::Transfer | Self::Drain);
        let said =
            matches!(self, Self::DiskFull | Self::Eio | Self::DiskHang | Self::OldImage | Self::Corrupt | Self::People);
        members || said || matches!(self, Self::Rolling | Self::Restart | Self::Switch)
    }

    /// Returns true if this fault may be injected while `other` is active. The required behaviour must still be known,
    /// and each fault must be undoable independently.
    pub fn joins(self, other: Self) -> bool {
        match (self, other) {
            (Self::People | Self::Switch, _) | (_, Self::People | Self::Switch) => false,
            (Self::Clock | Self::ClockWrong, Self::Clock | Self::ClockWrong) => false,
            (Self::Clock | Self::ClockWrong | Self::NoClients, other) => self != other,
            // The required reaction to a full or corrupt disk depends on the other nodes being able to take over.
            (_, Self::DiskFull | Self::Corrupt | Self::DiskHang | Self::OldImage) => false,
            (network, other) if network.is_of_network() => !other.is_of_network(),
            // These faults leave no node for a second fault, or choose only at their end which nodes leave.
            (_, Self::KillAll | Self::LoseUnsyncedAll | Self::Rolling | Self::Resize) => false,
            (Self::Kill | Self::Pause | Self::Restart | Self::LoseUnsynced | Self::FsyncStall, _) => true,
            _ => false,
        }
    }

    /// Returns true if the fault affects a node's process or disk. A node has at most one such fault at a time.
    pub fn is_of_process(self) -> bool {
        let elsewhere = matches!(self, Self::Clock | Self::ClockWrong | Self::NoClients | Self::Drain | Self::Transfer);
        !self.is_of_network() && !elsewhere
    }

    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// The record of an injected fault.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Fault {
    pub kind: Kind,
    /// The fault's details: nodes, links and amounts.
    pub what: String,
    /// The nodes that the fault targeted.
    pub nodes: Vec<u64>,
    /// Data shards that the targeted nodes led when the fault began.
    pub led: Vec<u32>,
    pub begin: Nanos,
    /// When the fault was undone.
    pub end: Nanos,
    /// When all nodes were up and all shards had a leader again; 0 if that was never observed.
    pub whole: Nanos,
    /// Whether another fault was active at the same time.
    pub combined: bool,
}
