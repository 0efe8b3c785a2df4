//! A simulated disk for tests that can lose power, which leaves only synced data, and can stall. The log's thread and the state stores
//! report each sync, and the simulated disk then copies their directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The simulated disks, by the directory that they watch.
static DISKS: Mutex<BTreeMap<PathBuf, Arc<Disk>>> = Mutex::new(BTreeMap::new());

struct Disk {
    directory: PathBuf,
    /// Directory with a copy of the synced data, which is what survives a power cut.
    kept: PathBuf,
    /// A ticket lock for copying: the next ticket to hand out, and the ticket being served. A plain mutex would let the
    /// log's thread starve the others.
    turns: Mutex<(u64, u64)>,
    next: Condvar,
    stall: Mutex<Stall>,
    stalled: Condvar,
}

#[derive(Default)]
struct Stall {
    on: bool,
    /// Number of syncs that wait for the end of the stall.
    waiting: usize,
}

/// Reports that everything in this directory is synced.
pub fn synced(directory: &Path) {
    let found = disks().values().find(|disk| directory.starts_with(&disk.directory)).cloned();
    if let Some(disk) = found {
        disk.synced(directory);
    }
}

fn disks() -> MutexGuard<'static, BTreeMap<PathBuf, Arc<Disk>>> {
    DISKS.lock()
}

impl Disk {
    fn synced(&self, directory: &Path) {
        let mut stall = self.stall.lock();
        stall.waiting += 1;
        self.stalled.notify_all();
        self.stalled.wait_while(&mut stall, |stall| stall.on);
        stall.waiting -= 1;
        drop(stall);
        let part = directory.strip_prefix(&self.directory).expect("it was found by that");
        self.in_turn(|| copy(directory, &self.kept.join(part)));
    }

    fn in_turn(&self, work: impl FnOnce()) {
        let mut turns = self.turns.lock();
        let mine = turns.0;
        turns.0 += 1;
        self.next.wait_while(&mut turns, |turns| turns.1 != mine);
        drop(turns);
        work();
        self.turns.lock().1 += 1;
        self.next.notify_all();
    }
}

/// A directory on a simulated disk. Dropping it stops the simulation but keeps the files.
pub struct TestDisk(Arc<Disk>);

impl TestDisk {
    /// Starts simulating a disk for `directory`. `kept` mirrors the files that would survive a power cut, initially all
    /// of them.
    pub fn watch(directory: &Path, kept: &Path) -> Self {
        fs_err::create_dir_all(directory).expect("a directory");
        copy(directory, kept);
        let disk = Arc::new(Disk {
            directory: directory.to_owned(),
            kept: kept.to_owned(),
            turns: Mutex::default(),
            stall: Mutex::default(),
            stalled: Condvar::new(),
            next: Condvar::new(),
        });
        disks().insert(directory.to_owned(), disk.clone());
        Self(disk)
    }

    /// Copies the files that a power cut would leave now to `to`.
    pub fn cut_power(&self, to: &Path) {
        self.0.in_turn(|| copy(&self.0.kept, to));
    }

    /// Stalls all syncs until the returned value is dropped.
    pub fn stall(&self) -> Stalled {
        self.0.stall.lock().on = true;
        Stalled(self.0.clone())
    }
}

impl Drop for TestDisk {
    fn drop(&mut self) {
        disks().remove(&self.0.directory);
    }
}

pub struct Stalled(Arc<Disk>);

impl Stalled {
    /// Waits until a sync is stalled.
    pub fn is_felt(&self) {
        let mut stall = self.0.stall.lock();
        self.0.stalled.wait_while_for(&mut stall, |stall| stall.waiting == 0, TEST_TIMEOUT);
        assert!(stall.waiting > 0, "nothing is synced");
    }
}

impl Drop for Stalled {
    fn drop(&mut self) {
        self.0.stall.lock().on = false;
        self.0.stalled.notify_all();
    }
}

/// Copies `from` to `to` as it is at one moment, even if a database removes files in the background.
pub fn copy(from: &Path, to: &Path) {
    let mut before = list(from);
    loop {
        if to.exists() {
            fs_err::remove_dir_all(to).expect("the last copy can go");
        }
        copy_now(from, to).expect("a copy");
        let after = list(from);
        if before == after {
            return;
        }
        before = after;
    }
}

/// Copies a directory; skips files that are removed meanwhile.
fn copy_now(from: &Path, to: &Path) -> io::Result<()> {
    fs_err::create_dir_all(to)?;
    for entry in fs_err::read_dir(from)? {
        let path = entry?.path();
        let target = to.join(path.file_name().expect("it has a name"));
        let copied = if path.is_dir() { copy_now(&path, &target) } else { fs_err::copy(&path, target).map(|_| ()) };
        copied.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// Lists all files below a directory with their sizes, except RocksDB's own `LOG`, which may grow at any time.
fn list(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for path in fs_err::read_dir(directory).into_iter().flatten().map(|entry| entry.expect("an entry").path()) {
        match fs_err::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => found.extend(list(&path)),
            Ok(metadata) if !path.ends_with("LOG") => drop(found.insert(path, metadata.len())),
            Ok(_) | Err(_) => {}
        }
    }
    found
}
