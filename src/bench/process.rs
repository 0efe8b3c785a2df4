//! Measures the servers' resource usage: CPU, memory and disk writes from the system, disk space from their data
//! directories, and fsyncs from their metrics.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use everstep_base::platform;

use super::options::Options;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(super) struct Usage {
    pub(super) cpu: Duration,
    /// Resident memory at the end of a measurement. The other figures are differences between its start and its end.
    pub(super) memory_bytes: u64,
    pub(super) written_bytes: u64,
    pub(super) disk_bytes: u64,
    /// Number of Raft log fsyncs.
    pub(super) fsyncs: u64,
    known: bool,
    disk_known: bool,
    fsyncs_known: bool,
}

impl Usage {
    pub(super) fn of(options: &Options) -> anyhow::Result<Self> {
        let mut usage = Self {
            known: !options.pid.is_empty(),
            disk_known: !options.data_dir.is_empty(),
            fsyncs_known: !options.metrics.is_empty(),
            ..Self::default()
        };
        for pid in &options.pid {
            usage.add(*pid).with_context(|| format!("--pid {pid}"))?;
        }
        for directory in &options.data_dir {
            usage.disk_bytes += size(directory);
        }
        for address in &options.metrics {
            usage.fsyncs += fsyncs(address).with_context(|| format!("--metrics {address}"))?;
        }
        Ok(usage)
    }

    fn add(&mut self, pid: u32) -> anyhow::Result<()> {
        let usage = platform::usage(pid)?;
        self.cpu += usage.cpu;
        self.memory_bytes += usage.resident_bytes;
        self.written_bytes += usage.written_bytes.unwrap_or_default();
        Ok(())
    }

    pub(super) fn since(&self, before: &Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(before.cpu),
            memory_bytes: self.memory_bytes,
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
            disk_bytes: self.disk_bytes.saturating_sub(before.disk_bytes),
            fsyncs: self.fsyncs.saturating_sub(before.fsyncs),
            known: self.known,
            fsyncs_known: self.fsyncs_known,
            disk_known: self.disk_known,
        }
    }

    pub(super) fn is_known(&self) -> bool {
        self.known
    }

    pub(super) fn fsyncs_are_known(&self) -> bool {
        self.fsyncs_known
    }

    pub(super) fn disk_is_known(&self) -> bool {
        self.disk_known
    }
}

/// Scrapes a node's metrics and returns its number of Raft log fsyncs, which is the sample count of the fsync latency
/// histogram.
fn fsyncs(address: &str) -> anyhow::Result<u64> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(SCRAPE_TIMEOUT))?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(fsyncs_in(&answer))
}

fn fsyncs_in(metrics: &str) -> u64 {
    let counts =
        metrics.lines().filter_map(|line| line.strip_prefix("everstep_raft_log_sync_seconds")?.strip_prefix("_count"));
    counts.filter_map(|line| line.rsplit(' ').next()?.trim().parse::<u64>().ok()).sum()
}

/// Returns the disk space used by a directory. Skips files that disappear meanwhile.
fn size(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = fs_err::read_dir(directory) else { return 0 };
    let size_of = |entry: fs_err::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => size(&entry.path()),
        Ok(data) => data.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(size_of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fsyncs_are_counted_by_their_histogram() {
        let text = "# TYPE everstep_raft_log_sync_seconds histogram\neverstep_raft_log_sync_seconds_sum 0.2\n\
                    everstep_raft_log_sync_seconds_count 41\nother_count 5\n";
        assert_eq!(fsyncs_in(text), 41);
    }
}
