//! Sequences of faults. The same seed gives the same sequence.

use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Shortest time between two faults. The cluster must also have recovered before the next one.
pub const FAULT_INTERVAL_MIN: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Schedule {
    /// Repeatedly kill the node that leads the most shards (kill -9)
    KillLeaders,
    /// Pause a node for 1 to 4 seconds (SIGSTOP)
    Pauses,
    /// Disconnect a node from the others for 3 to 6 seconds; needs `chaos = true` on all nodes
    Partitions,
    /// Stop each node in turn (SIGTERM), or drain it if it runs on another machine
    Rolling,
    /// Mix all of the above that this cluster allows, and leadership transfers
    Mix,
    /// Disconnect each zone in turn for 3 to 6 seconds; needs three zones, and `chaos = true` on all nodes
    Zones,
    /// Disconnect each region in turn for 3 to 6 seconds; needs three regions, and `chaos = true` on all nodes
    Regions,
    /// Slow down all links between nodes for 3 to 6 seconds; needs `chaos = true` on all nodes
    Delays,
    /// Break the link between two nodes for 10 to 20 seconds, in one direction or both; needs `chaos = true` on all nodes
    Links,
}

/// The kinds of faults that can be injected into the cluster under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PossibleFaults {
    /// True if the nodes are processes on this machine.
    pub processes: bool,
    /// True if every node has `chaos = true`, and so can simulate a network partition.
    pub cuts: bool,
    /// The numbers of zones and regions that the nodes are in.
    pub zones: usize,
    pub regions: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    KillLeader,
    Pause(Duration),
    CutOff(Duration),
    /// Stops the nth node with SIGTERM.
    Stop(usize),
    /// Drains the nth node for a while.
    Drain(usize, Duration),
    Transfer,
    /// Cuts the nth zone or region off.
    CutOffArea(Area, usize, Duration),
    Delay(Duration),
    BreakLink(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    Zone,
    Region,
}

impl Schedule {
    /// Returns an endless sequence of faults, or why this schedule cannot run on the cluster.
    pub fn faults(self, seed: u64, possible: PossibleFaults) -> Result<Faults, String> {
        let processes = "kills and pauses need nodes that run on this machine";
        let cuts = "partitions and delays need `chaos = true` in the configuration of every node";
        let too_few =
            |area, count| format!("a cluster needs three {area}s to survive the loss of one; this one has {count}");
        match self {
            Self::KillLeaders | Self::Pauses if !possible.processes => Err(processes.into()),
            Self::Partitions | Self::Zones | Self::Regions | Self::Delays | Self::Links if !possible.cuts => {
                Err(cuts.into())
            }
            Self::Zones if possible.zones < 3 => Err(too_few("zone", possible.zones)),
            Self::Regions if possible.regions < 3 => Err(too_few("region", possible.regions)),
            _ => Ok(Faults { schedule: self, possible, random: StdRng::seed_from_u64(seed), count: 0 }),
        }
    }
}

pub struct Faults {
    schedule: Schedule,
    possible: PossibleFaults,
    random: StdRng,
    count: usize,
}

impl Iterator for Faults {
    type Item = Fault;

    fn next(&mut self) -> Option<Fault> {
        let nth = self.count;
        self.count += 1;
        Some(match self.schedule {
            Schedule::KillLeaders => Fault::KillLeader,
            Schedule::Pauses => self.pause(),
            Schedule::Partitions => self.cut(),
            Schedule::Rolling => self.roll(nth),
            Schedule::Mix => self.any(nth),
            Schedule::Zones => Fault::CutOffArea(Area::Zone, nth, self.cut_time()),
            Schedule::Regions => Fault::CutOffArea(Area::Region, nth, self.cut_time()),
            Schedule::Delays => Fault::Delay(self.cut_time()),
            Schedule::Links => Fault::BreakLink(Duration::from_millis(self.random.random_range(10_000..=20_000))),
        })
    }
}

impl Faults {
    fn pause(&mut self) -> Fault {
        Fault::Pause(Duration::from_millis(self.random.random_range(1000..=4000)))
    }

    fn cut(&mut self) -> Fault {
        Fault::CutOff(self.cut_time())
    }

    fn cut_time(&mut self) -> Duration {
        Duration::from_millis(self.random.random_range(3000..=6000))
    }

    fn roll(&mut self, nth: usize) -> Fault {
        match self.possible.processes {
            true => Fault::Stop(nth),
            false => Fault::Drain(nth, Duration::from_secs(5)),
        }
    }

    fn any(&mut self, nth: usize) -> Fault {
        let mut kinds = vec!["roll", "transfer"];
        if self.possible.processes {
            kinds.extend(["kill", "kill", "pause", "pause"]);
        }
        if self.possible.cuts {
            kinds.extend(["cut", "cut"]);
        }
        match kinds.choose(&mut self.random) {
            Some(&"kill") => Fault::KillLeader,
            Some(&"pause") => self.pause(),
            Some(&"cut") => self.cut(),
            Some(&"transfer") => Fault::Transfer,
            _ => self.roll(nth),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: PossibleFaults = PossibleFaults { processes: true, cuts: true, zones: 3, regions: 1 };

    #[test]
    fn the_same_seed_gives_the_same_faults() {
        let list = |seed| Schedule::Mix.faults(seed, ALL).expect("possible").take(40).collect::<Vec<_>>();
        assert_eq!(list(7), list(7));
        assert_ne!(list(7), list(8));
        let kinds = |wanted: fn(&Fault) -> bool| list(7).iter().filter(|fault| wanted(fault)).count();
        assert!(kinds(|fault| matches!(fault, Fault::KillLeader)) > 0);
        assert!(kinds(|fault| matches!(fault, Fault::CutOff(_))) > 0);
        assert!(kinds(|fault| matches!(fault, Fault::Transfer)) > 0);
    }

    #[test]
    fn impossible_schedules_are_refused_and_impossible_faults_left_out() {
        let none = PossibleFaults { processes: false, cuts: false, ..ALL };
        assert!(Schedule::Zones.faults(1, ALL).is_ok() && Schedule::Regions.faults(1, ALL).is_err());
        for schedule in [Schedule::KillLeaders, Schedule::Pauses, Schedule::Partitions, Schedule::Delays] {
            assert!(schedule.faults(1, none).is_err(), "{schedule:?}");
        }
        let mut rolling = Schedule::Rolling.faults(1, none).expect("drains are possible everywhere");
        assert_eq!(rolling.next(), Some(Fault::Drain(0, Duration::from_secs(5))));
        let mix = Schedule::Mix.faults(1, none).expect("drains and transfers remain");
        assert!(mix.take(30).all(|fault| matches!(fault, Fault::Drain(..) | Fault::Transfer)));
    }
}
