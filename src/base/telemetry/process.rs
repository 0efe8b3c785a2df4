//! Metrics of this process from `/proc`. They are absent on systems without it.

use std::time::{SystemTime, UNIX_EPOCH};

use super::catalog;
use crate::version;

/// The standard Prometheus name for CPU time. The recorder's counters hold only integers, so `measure` renders this
/// fractional counter itself.
const CPU_SECONDS: &str = "process_cpu_seconds_total";

pub(super) fn started() {
    let build = [
        ("version", version::VERSION.into()),
        ("commit", version::commit().into()),
        ("formats", version::own_formats()),
    ];
    metrics::gauge!("everstep_build_info", &build).set(1);
    metrics::counter!("restarts").absolute(1);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    metrics::gauge!("process_start_time_seconds").set(now.as_secs_f64());
}

/// Updates the process gauges, and returns the CPU time counter rendered in Prometheus' text format.
pub(super) fn measure() -> String {
    if let Ok(status) = fs_err::read_to_string("/proc/self/status") {
        if let Some(kibibytes) = field(&status, "VmRSS:") {
            metrics::gauge!("process_resident_memory_bytes").set(kibibytes * 1024.0);
        }
        if let Some(threads) = field(&status, "Threads:") {
            metrics::gauge!("process_threads").set(threads);
        }
    }
    if let Ok(entries) = fs_err::read_dir("/proc/self/fd") {
        metrics::gauge!("process_open_fds").set(entries.count() as f64);
    }
    let limits = fs_err::read_to_string("/proc/self/limits").unwrap_or_default();
    if let Some(soft) = field(&limits, "Max open files") {
        metrics::gauge!("process_max_fds").set(soft);
    }
    let stat = fs_err::read_to_string("/proc/self/stat").unwrap_or_default();
    let Some(seconds) = cpu_seconds(&stat) else { return String::new() };
    metrics::gauge!("process_cpu_seconds").set(seconds);
    let help = catalog::ALL.iter().find(|metric| metric.name == CPU_SECONDS).map_or("", |metric| metric.help);
    format!("# HELP {CPU_SECONDS} {help}\n# TYPE {CPU_SECONDS} counter\n{CPU_SECONDS} {seconds}\n\n")
}

fn field(status: &str, name: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the CPU time from `/proc/self/stat`: the sum of fields 14 (user) and 15 (system). They are in clock ticks,
/// always 100 per second on Linux.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let after_name = stat.rsplit_once(") ")?.1;
    let mut fields = after_name.split(' ').skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_proc() {
        assert_eq!(field("Name:\tx\nVmRSS:\t  2048 kB\n", "VmRSS:"), Some(2048.0));
        assert_eq!(field("Max open files            1024       524288     files\n", "Max open files"), Some(1024.0));
        let stat = "7 (a ) b) S 1 1 1 0 -1 4194304 1 0 0 0 250 50 0 0 20 0 1 0 100 1 1";
        assert_eq!(cpu_seconds(stat), Some(3.0));
    }
}
