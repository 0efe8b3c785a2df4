//! The forms for Linux.

use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, Mode, OFlags};
use rustix::time::{ClockId, clock_gettime};

use super::Usage;

/// The flag that opens a file for writes that bypass the page cache.
pub const DIRECT_WRITES: i32 = OFlags::DIRECT.bits().cast_signed();
/// A folder whose files outlast a process, but are on no disk.
pub const SHARED_MEMORY: Option<&str> = Some("/dev/shm");

/// Returns true if the file system of `directory` accepts [`DIRECT_WRITES`].
pub fn takes_direct_writes(directory: &Path) -> bool {
    #[repr(align(4096))]
    struct Block([u8; 4096]);
    // The file has no name, and disappears when it is closed.
    let flags = OFlags::TMPFILE | OFlags::DIRECT | OFlags::WRONLY;
    let file = rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR);
    file.and_then(|file| rustix::io::write(&file, &Block([0; 4096]).0)).is_ok()
}

pub fn release_from_page_cache(file: &Path) -> io::Result<()> {
    Ok(rustix::fs::fadvise(fs_err::File::open(file)?, 0, None, Advice::DontNeed)?)
}

/// Returns for how long the machine has been suspended since its boot.
pub fn time_asleep() -> Duration {
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let awake = read(ClockId::Monotonic);
    read(ClockId::Boottime).saturating_sub(awake)
}

/// Returns a process's program and arguments, with spaces between them.
pub fn command_line(pid: u32) -> io::Result<String> {
    Ok(fs_err::read_to_string(format!("/proc/{pid}/cmdline"))?.trim_end_matches('\0').replace('\0', " "))
}

pub fn usage(pid: u32) -> io::Result<Usage> {
    let read = |name| fs_err::read_to_string(format!("/proc/{pid}/{name}"));
    let field =
        |text: &str, name| text.lines().find_map(|it| it.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    let (stat, status) = (read("stat")?, read("status")?);
    // The fields 14 and 15 are the user's and the system's time, in hundredths of a second. The name may contain anything.
    let ticks = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2).flat_map(str::parse::<u64>);
    Ok(Usage {
        cpu: Duration::from_millis(10 * ticks.sum::<u64>()),
        resident_bytes: 1024 * field(&status, "VmRSS:").unwrap_or(0_u64),
        // Only the process's owner can read these two.
        written_bytes: read("io").ok().and_then(|text| field(&text, "write_bytes:")),
        open_files: fs_err::read_dir(format!("/proc/{pid}/fd")).ok().map(|files| files.count() as u64),
        threads: field(&status, "Threads:"),
    })
}
