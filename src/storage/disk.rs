//! Watches the free disk space of the data directory, so that writes can be refused before the disk is full.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use everstep_base::{periodic, simulation};
use tokio::sync::watch;

use super::DiskState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the free space once a second until its last clone is dropped.
#[derive(Clone)]
pub struct DiskWatch {
    directory: PathBuf,
    reserve_bytes: u64,
    state: watch::Receiver<DiskState>,
    free_bytes: Arc<AtomicU64>,
    _stop: Arc<watch::Sender<()>>,
}

impl DiskWatch {
    /// Starts watching the free space of `directory`. Must be called within a tokio runtime.
    pub fn start(directory: &Path, reserve_bytes: u64) -> Self {
        let free = free_bytes_on(directory);
        let (report, state) = watch::channel(state_of(free, reserve_bytes));
        let (stop, stopped) = watch::channel(());
        let free_bytes = Arc::new(AtomicU64::new(free.unwrap_or(0)));
        tokio::spawn(check(directory.to_path_buf(), reserve_bytes, (report, free_bytes.clone()), stopped));
        Self { directory: directory.to_path_buf(), reserve_bytes, state, free_bytes, _stop: Arc::new(stop) }
    }

    /// Returns true if the reserve stays free after writing another `bytes`. Blocks on the file system.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        state_of(free_bytes_on(&self.directory), self.reserve_bytes.saturating_add(bytes)) == DiskState::Enough
    }

    pub fn state(&self) -> DiskState {
        *self.state.borrow()
    }

    /// Returns the free disk space as last measured, or 0 if the measurement failed.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }
}

/// Returns the reserve for the file system of `directory`: `wanted_bytes`, but at most half of its size.
pub fn reserve_on(directory: &Path, wanted_bytes: u64) -> u64 {
    let size = rustix::fs::statvfs(directory).map(|stat| stat.f_blocks.saturating_mul(stat.f_frsize));
    size.ok().filter(|size| *size > 0).map_or(wanted_bytes, |size| wanted_bytes.min(size / 2))
}

async fn check(
    directory: PathBuf,
    reserve_bytes: u64,
    (report, free_bytes): (watch::Sender<DiskState>, Arc<AtomicU64>),
    mut stopped: watch::Receiver<()>,
) {
    // The worst state logged since there was enough space.
    let mut logged = DiskState::Enough;
    loop {
        let now = *report.borrow();
        if now > logged || (now == DiskState::Enough && logged != now) {
            log_change(&directory, reserve_bytes, now);
            logged = now;
        }
        tokio::select! {
            _ = stopped.changed() => return,
            () = periodic::wait(CHECK_INTERVAL) => {}
        }
        let free = free_bytes_on(&directory);
        free_bytes.store(free.unwrap_or(0), Ordering::Relaxed);
        // Hysteresis: leaving the low-space state takes an eighth more than the reserve, because compactions constantly
        // use and free space.
        let wanted =
            if now == DiskState::Enough { reserve_bytes } else { reserve_bytes.saturating_add(reserve_bytes / 8) };
        let room = state_of(free, wanted) == DiskState::Enough;
        let next = if room { DiskState::Enough } else { state_of(free, reserve_bytes).max(DiskState::Low) };
        report.send_if_modified(|state| std::mem::replace(state, next) != next);
    }
}

fn log_change(directory: &Path, reserve_bytes: u64, now: DiskState) {
    let directory = directory.display();
    let what = match now {
        DiskState::Enough => return tracing::info!(%directory, "enough disk space again"),
        DiskState::Low => "refusing new work",
        DiskState::Scarce => "workflows are paused; only deletions and timeouts continue",
        DiskState::Critical => "compactions are paused",
        DiskState::Full => "refusing all writes",
    };
    tracing::warn!(%directory, reserve_bytes, "disk full: {what}; free some space");
}

/// Maps free space to a disk state. Unknown free space counts as enough, so that no work is refused.
fn state_of(free_bytes: Option<u64>, reserve_bytes: u64) -> DiskState {
    free_bytes.map_or(DiskState::Enough, |free_bytes| DiskState::of(free_bytes, reserve_bytes))
}

fn free_bytes_on(directory: &Path) -> Option<u64> {
    if let Some(simulator) = simulation::current() {
        return Some(simulator.free_bytes());
    }
    let stat = rustix::fs::statvfs(directory).inspect_err(|error| {
        tracing::warn!(directory = %directory.display(), %error, "cannot determine the free disk space");
    });
    stat.ok().map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize))
}
