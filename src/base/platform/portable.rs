//! The forms for macOS and other Unix systems. `linux.rs` says what each is for.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::Usage;

pub const DIRECT_WRITES: i32 = 0;
pub const SHARED_MEMORY: Option<&str> = None;

pub fn takes_direct_writes(_: &Path) -> bool {
    false
}

pub fn release_from_page_cache(_: &Path) -> io::Result<()> {
    Ok(())
}

/// A suspend looks like a jump of the wall clock, and is followed like any other lasting jump.
pub fn time_asleep() -> Duration {
    Duration::ZERO
}

pub fn command_line(pid: u32) -> io::Result<String> {
    ps(pid, "args=")
}

pub fn usage(pid: u32) -> io::Result<Usage> {
    let unreadable = || io::Error::other("cannot read the answer of ps");
    let cpu = cpu_time(&ps(pid, "time=")?).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let kibibytes: u64 = ps(pid, "rss=")?.parse().map_err(|_| unreadable())?;
    Ok(Usage { cpu: cpu.ok_or_else(unreadable)?, resident_bytes: 1024 * kibibytes, ..Default::default() })
}

fn ps(pid: u32, column: &str) -> io::Result<String> {
    let output = Command::new("ps").args(["-ww", "-o", column, "-p", &pid.to_string()]).output()?;
    let text = output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("there is no process {pid}")))
}

/// Returns the seconds of `[[DAYS-]HOURS:]MINUTES:SECONDS`.
pub(super) fn cpu_time(text: &str) -> Option<f64> {
    let parts = text.rsplit([':', '-']).zip([1.0, 60.0, 3600.0, 86_400.0]);
    parts.map(|(part, unit)| part.parse::<f64>().ok().map(|count| count * unit)).sum()
}
