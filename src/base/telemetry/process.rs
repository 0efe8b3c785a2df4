//! Metrics of this process.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::{Resource, getrlimit};

use super::catalog;
use crate::{platform, version};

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
    let Ok(usage) = platform::usage(std::process::id()) else { return String::new() };
    for (name, value) in [
        ("process_resident_memory_bytes", Some(usage.resident_bytes)),
        ("process_threads", usage.threads),
        ("process_open_fds", usage.open_files),
        ("process_max_fds", getrlimit(Resource::Nofile).current),
    ] {
        value.inspect(|value| metrics::gauge!(name).set(*value as f64));
    }
    let seconds = usage.cpu.as_secs_f64();
    metrics::gauge!("process_cpu_seconds").set(seconds);
    let help = catalog::ALL.iter().find(|metric| metric.name == CPU_SECONDS).map_or("", |metric| metric.help);
    format!("# HELP {CPU_SECONDS} {help}\n# TYPE {CPU_SECONDS} counter\n{CPU_SECONDS} {seconds}\n\n")
}
