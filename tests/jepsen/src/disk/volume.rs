//! A simulated disk. It serves the kernel's file system requests, and the harness can make it fail, stall, fill up or
//! lose power.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::Errno;
use parking_lot::{Condvar, Mutex};

use super::tree::{Node, Tree};

/// The capacity that a volume reports unless the harness has filled it.
const ROOMY_BYTES: u64 = 64 << 30;

/// The kinds of operations that fail with an I/O error.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Failing {
    pub reads: bool,
    pub writes: bool,
    pub syncs: bool,
}

struct State {
    tree: Tree,
    failing: Failing,
    stalled_until: Option<Instant>,
    hangs: bool,
    bytes_max: Option<u64>,
    /// Number of power cuts so far. A stalled operation fails if this changes while it waits.
    cuts: u64,
}

/// The attributes of a file or directory.
pub struct Seen {
    pub number: u64,
    pub is_directory: bool,
    pub size: u64,
    pub links: u32,
}

pub struct Volume {
    state: Mutex<State>,
    /// Notified when a stall ends early or the power is cut.
    changed: Condvar,
}

/// Fault injection, called by the harness.
impl Volume {
    pub fn new(backing: &Path) -> Self {
        let tree = Tree::new(backing);
        let state =
            State { tree, failing: Failing::default(), stalled_until: None, hangs: false, bytes_max: None, cuts: 0 };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Simulates a power cut: unsynced data is lost (see `Tree::lose`), and stalled operations fail.
    pub fn lose(&self, torn: Option<u64>) -> io::Result<()> {
        let mut state = self.state.lock();
        state.cuts += 1;
        state.stalled_until = None;
        self.changed.notify_all();
        state.tree.lose(torn)
    }

    pub fn fail(&self, failing: Failing) {
        self.state.lock().failing = failing;
    }

    /// Blocks all syncs for `duration`.
    pub fn stall(&self, duration: Duration) {
        self.state.lock().stalled_until = Some(Instant::now() + duration);
    }

    /// Blocks all reads, writes and syncs, or lets them go on.
    pub fn hang(&self, hangs: bool) {
        self.state.lock().hangs = hangs;
        self.changed.notify_all();
    }

    /// Carries out an operation, on another thread and later if the disk hangs.
    pub fn when_responsive(self: &Arc<Self>, operation: impl FnOnce(&Arc<Self>) + Send + 'static) {
        if !self.state.lock().hangs {
            return operation(self);
        }
        let volume = self.clone();
        std::thread::spawn(move || {
            volume.changed.wait_while(&mut volume.state.lock(), |state| state.hangs);
            operation(&volume);
        });
    }

    /// Limits the free space to `room` bytes.
    pub fn fill(&self, room: u64) {
        let mut state = self.state.lock();
        state.bytes_max = Some(state.tree.used() + room);
    }

    pub fn free(&self) {
        self.state.lock().bytes_max = None;
    }

    pub fn write_out(&self, folder: &Path) -> io::Result<()> {
        self.state.lock().tree.write_out(folder)
    }
}

/// File system operations, called for the kernel's requests.
impl Volume {
    pub fn see(&self, number: u64) -> Result<Seen, Errno> {
        see(&self.state.lock().tree, number)
    }

    pub fn lookup(&self, directory: u64, name: &OsStr) -> Result<Seen, Errno> {
        let state = self.state.lock();
        see(&state.tree, state.tree.lookup(directory, name)?)
    }

    /// Returns a directory's entries as (inode number, is a directory, name).
    pub fn list(&self, directory: u64) -> Result<Vec<(u64, bool, OsString)>, Errno> {
        let state = self.state.lock();
        let names = state.tree.names(directory)?;
        let one = |(name, &number): (&OsString, &u64)| {
            let is_directory = matches!(state.tree.node(number)?, Node::Directory { .. });
            Ok((number, is_directory, name.clone()))
        };
        names.iter().map(one).collect()
    }

    /// Changes directory entries. This counts as a write, so it fails when writes fail.
    pub fn change<T>(&self, work: impl FnOnce(&mut Tree) -> Result<T, Errno>) -> Result<T, Errno> {
        let mut state = self.state.lock();
        if state.failing.writes {
            return Err(Errno::EIO);
        }
        work(&mut state.tree)
    }

    pub fn create(&self, directory: u64, name: &OsStr) -> Result<Seen, Errno> {
        let number = self.change(|tree| {
            let number = tree.create(directory, name)?;
            tree.file(number)?.open()?;
            Ok(number)
        })?;
        self.see(number)
    }

    pub fn open(&self, number: u64) -> Result<(), Errno> {
        Ok(self.state.lock().tree.file(number)?.open()?)
    }

    pub fn close(&self, number: u64) -> Result<(), Errno> {
        self.state.lock().tree.file(number)?.close();
        Ok(())
    }

    pub fn read(&self, number: u64, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
        let mut state = self.state.lock();
        if state.failing.reads {
            return Err(Errno::EIO);
        }
        Ok(state.tree.file(number)?.read(offset, length)?)
    }

    pub fn write(&self, number: u64, offset: u64, data: &[u8]) -> Result<(), Errno> {
        let mut state = self.state.lock();
        if state.failing.writes {
            return Err(Errno::EIO);
        }
        let size = state.tree.file(number)?.size();
        let growth = (offset + data.len() as u64).saturating_sub(size);
        if growth > 0 && state.bytes_max.is_some_and(|most| state.tree.used() + growth > most) {
            return Err(Errno::ENOSPC);
        }
        Ok(state.tree.file(number)?.write(offset, data)?)
    }

    pub fn set_size(&self, number: u64, size: u64) -> Result<(), Errno> {
        let mut state = self.state.lock();
        if state.failing.writes {
            return Err(Errno::EIO);
        }
        Ok(state.tree.file(number)?.set_size(size)?)
    }

    /// Syncs a file or directory and passes the result to `answer`. During a stall, another thread does so later.
    pub fn sync(self: &Arc<Self>, number: u64, answer: impl FnOnce(Result<(), Errno>) + Send + 'static) {
        if self.state.lock().stalled_until.is_none() {
            return answer(self.sync_now(number));
        }
        let volume = self.clone();
        // The number of these threads is bounded by the node's threads that are blocked in a sync.
        std::thread::spawn(move || answer(volume.outwait().and_then(|()| volume.sync_now(number))));
    }

    fn sync_now(&self, number: u64) -> Result<(), Errno> {
        let mut state = self.state.lock();
        let fails = state.failing.syncs;
        match state.tree.file(number) {
            Ok(file) if fails => file.fail_sync(),
            Ok(file) => file.sync(),
            Err(_) if fails => {}
            Err(_) => state.tree.sync_directory(number)?,
        }
        if fails {
            return Err(Errno::EIO);
        }
        Ok(())
    }

    /// Returns when the stall is over.
    fn outwait(&self) -> Result<(), Errno> {
        let mut state = self.state.lock();
        let cuts = state.cuts;
        while state.cuts == cuts {
            let left =
                state.stalled_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                state.stalled_until = None;
                return Ok(());
            }
            self.changed.wait_for(&mut state, left);
        }
        Err(Errno::EIO)
    }

    /// Returns the total and the free space, in bytes.
    pub fn space(&self) -> (u64, u64) {
        let state = self.state.lock();
        let most = state.bytes_max.unwrap_or(ROOMY_BYTES);
        (most, most.saturating_sub(state.tree.used()))
    }
}

fn see(tree: &Tree, number: u64) -> Result<Seen, Errno> {
    Ok(match tree.node(number)? {
        Node::Directory { .. } => Seen { number, is_directory: true, size: 4096, links: 2 },
        Node::File(content) => Seen { number, is_directory: false, size: content.size(), links: tree.links(number) },
    })
}
