//! Lists every metric with its unit and help text. Metrics that Temporal's dashboards use keep Temporal's names and form:
//! counters without `_total`, latencies in seconds without a unit in the name. Metrics of Everstep alone begin with `everstep_`.

use metrics::Unit;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Debug, Clone, Copy)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    pub unit: Unit,
    pub help: &'static str,
    pub series: Series,
}

/// Which series of a counter are created with value 0 at startup. Prometheus' `rate()` misses a counter's first
/// increment if the series did not exist before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Series {
    /// No series at startup: they are created with the first request, or with a namespace's first use.
    Later,
    /// A single series without labels.
    One,
    /// One series for each value of a label.
    Each(&'static str, &'static [&'static str]),
}

const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, unit: Unit::Count, help, series: Series::Later }
}

const fn total(name: &'static str, help: &'static str) -> Metric {
    Metric { series: Series::One, ..counter(name, help) }
}

const fn totals(name: &'static str, help: &'static str, tag: &'static str, values: &'static [&'static str]) -> Metric {
    Metric { series: Series::Each(tag, values), ..counter(name, help) }
}

const fn gauge(name: &'static str, unit: Unit, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, unit, help, series: Series::Later }
}

const fn seconds(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Histogram, unit: Unit::Seconds, help, series: Series::Later }
}

const fn sizes(name: &'static str, unit: Unit, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Histogram, unit, help, series: Series::Later }
}

pub const ALL: &[Metric] = &[
    // Continuous backup, from the leader of the system shard.
    gauge(
        "everstep_backup_time",
        Unit::Seconds,
        "Latest Unix time to which the continuous backup can restore the cluster.",
    ),
    total("everstep_backup_gaps_total", "Times that the continuous backup lost part of its restorable period."),
    total("everstep_backup_failures", "Failed updates of the continuous backup."),
    // Archive.
    total("everstep_archived_runs_total", "Runs that this node has uploaded to the archive."),
    total("everstep_archive_failures_total", "Failed attempts to archive the waiting runs of a shard."),
    total("everstep_archive_damaged_reads_total", "Reads that met a missing or damaged object of the archive."),
    gauge(
        "everstep_archive_due_time",
        Unit::Seconds,
        "Unix time at which the oldest waiting run of a led shard was due for the archive; 0 if none is due.",
    ),
    // API, tags: operation, namespace, service_name; errors also error_type.
    counter("service_requests", "Requests received."),
    seconds("service_latency", "Time from a request's arrival to its response, including long polls."),
    gauge("service_pending_requests", Unit::Count, "Requests in progress."),
    counter("service_errors", "Requests that failed through no fault of the caller, such as Unavailable or Internal."),
    counter("service_error_with_type", "Requests that ended in an error, by error_type."),
    counter("service_errors_invalid_argument", "Requests refused as invalid."),
    counter("service_errors_entity_not_found", "Requests for something that does not exist."),
    counter("service_errors_execution_already_started", "Starts refused because the workflow id is in use."),
    counter("service_errors_namespace_already_exists", "Namespace registrations refused because the name is in use."),
    counter("service_errors_resource_exhausted", "Requests refused by a limit."),
    counter("service_errors_context_timeout", "Requests that ran past their deadline."),
    counter("service_errors_unauthorized", "Requests refused for lack of permission."),
    counter("service_errors_query_failed", "Queries that failed in the worker."),
    counter("service_errors_unavailable", "Requests that found no leader in time."),
    // Workers, tags: operation, namespace, taskqueue, task_type.
    counter("poll_success", "Polls that returned a task."),
    counter("poll_timeouts", "Polls that returned without a task."),
    seconds("poll_latency", "Duration of a poll."),
    seconds("task_schedule_to_start_latency", "Time that a task has waited for the poll that got it."),
    counter("no_poller_tasks", "Tasks added to a queue that nobody has polled for two minutes."),
    // Shards this node leads, tags: namespace, taskqueue, task_type. A queue's backlog is the sum over all nodes.
    gauge("approximate_backlog_count", Unit::Count, "Tasks waiting for a worker."),
    gauge("approximate_backlog_age_seconds", Unit::Seconds, "Age of the oldest task waiting for a worker."),
    gauge(
        "everstep_concurrency_places_held",
        Unit::Count,
        "Workflows and activities that count against a concurrency limit.",
    ),
    total(
        "everstep_matching_started_for_nobody",
        "Tasks that were queued again because their poll ended before they were delivered.",
    ),
    total(
        "everstep_matching_reservations_total",
        "Polls reserved so that a log entry can start a task for them: parked_poll, expected_poll or waiting_task.",
    ),
    total("everstep_matching_stranded_tasks_total", "Workflow tasks queued again because their node had died."),
    // Outcomes that workers report, tags: operation, namespace, taskqueue, workflowType, activityType.
    counter("activity_success", "Activities completed."),
    counter("activity_task_fail", "Failed activity attempts."),
    counter("activity_cancel", "Activities cancelled."),
    // Closed runs and timed-out activities, counted by the leader of their shard, tags: operation, namespace.
    counter("workflow_success", "Runs completed."),
    counter("workflow_failed", "Runs failed."),
    counter("failed_workflow_tasks", "Workflow tasks that have failed, by their cause."),
    counter("everstep_tasks_of_dead_workers_total", "Workflow tasks and activities whose workers were presumed dead."),
    counter("everstep_hook_notices_total", "Notices of hooks that were delivered, have failed or have expired."),
    counter("workflow_cancel", "Runs cancelled."),
    counter("workflow_terminate", "Runs terminated, by request or by the server."),
    counter("workflow_timeout", "Runs timed out."),
    counter("workflow_continued_as_new", "Runs continued as new."),
    // Schedules, counted by the leader of their shard, tags: operation, namespace.
    counter("schedule_action_success", "Workflows started by schedules."),
    seconds("schedule_action_delay", "Time from when an action of a schedule was due to its start."),
    counter("schedule_missed_catchup_window", "Actions skipped because they were due too long ago."),
    counter("schedule_buffer_overruns", "Actions dropped because the schedule's buffer was full."),
    // Batch operations, tags: operation, namespace.
    counter("batcher_processor_requests", "Targets of batch operations that were processed."),
    counter("batcher_processor_errors", "Targets of batch operations that failed."),
    counter("activity_task_timeout", "Activity attempts that timed out."),
    counter("start_to_close_timeout", "Activity attempts and workflow tasks that exceeded start-to-close."),
    counter(
        "schedule_to_start_timeout",
        "Activity attempts and workflow tasks that no worker started within schedule-to-start.",
    ),
    counter("schedule_to_close_timeout", "Activity attempts ended because the activity exceeded schedule-to-close."),
    counter("heartbeat_timeout", "Activity attempts whose worker sent no heartbeat in time."),
    // For alerts (docs/monitoring.md). A condition counts only after it has lasted for some seconds.
    gauge("everstep_build_info", Unit::Count, "Always 1; the labels are this node's version, commit and data formats."),
    gauge("everstep_data_format", Unit::Count, "Data format that the cluster uses."),
    gauge(
        "everstep_peers_down",
        Unit::Count,
        "Other members that do not respond to this node, or whose disk is stalled or full.",
    ),
    gauge("everstep_peers_relayed", Unit::Count, "Members that this node reaches only through other nodes."),
    gauge(
        "everstep_disk_stalled",
        Unit::Count,
        "1 while a sync, read or apply of this node hangs, and for 10 s after.",
    ),
    gauge(
        "everstep_entries_in_doubt",
        Unit::Count,
        "Replaced log entries on this node that may have been acknowledged, plus one for each removed node that has reported such entries.",
    ),
    gauge("everstep_fencing_fails", Unit::Count, "1 while this node cannot check whether a standby was promoted."),
    gauge(
        "everstep_survives",
        Unit::Count,
        "1 if the cluster now survives the `loss`: node, two-nodes, zone or region.",
    ),
    gauge(
        "everstep_survival_goal",
        Unit::Count,
        "1 for the `loss` that `everstep cluster survive` has set as the goal.",
    ),
    gauge("everstep_standby", Unit::Count, "1 while the cluster is a standby."),
    gauge(
        "everstep_standby_lag_seconds",
        Unit::Seconds,
        "How far a standby is behind its primary; 0 on other clusters.",
    ),
    gauge("everstep_sealed", Unit::Count, "1 while the cluster is sealed and refuses writes."),
    gauge(
        "everstep_shards_without_leader",
        Unit::Count,
        "Shards whose leader this node cannot reach; requests for their workflows wait.",
    ),
    gauge(
        "everstep_raft_follower_lag_entries",
        Unit::Count,
        "Log entries missing on the slowest follower, over the shards this node leads.",
    ),
    gauge("everstep_raft_stopped_groups", Unit::Count, "Shards that stopped on this node because of a fault."),
    gauge(
        "everstep_raft_groups_at_failed_entry",
        Unit::Count,
        "Shards that are stuck on this node at a log entry that it cannot apply.",
    ),
    total(
        "everstep_refused_entries_total",
        "Log entries that no replica could apply, and that were therefore refused.",
    ),
    gauge("everstep_quarantined", Unit::Count, "Workflows, schedules, activities and batch operations in quarantine."),
    totals(
        "everstep_panics_total",
        "Panics that the node has survived, outside of log entries.",
        "in",
        &["handler", "task"],
    ),
    gauge("everstep_peer_round_trip_seconds", Unit::Seconds, "Longest round trip from this node to another."),
    gauge("everstep_raft_disk_full", Unit::Count, "1 while writes are refused for lack of disk space."),
    total("everstep_audit_lost", "Audit log entries that could not be written."),
    gauge(
        "everstep_tls_certificate_expiry",
        Unit::Seconds,
        "Earliest expiry (Unix time) in the certificate chain of [tls] or [peer_tls] (tag: section).",
    ),
    gauge(
        "everstep_tls_authority_expiry",
        Unit::Seconds,
        "Earliest expiry (Unix time) of a CA of [tls] or [peer_tls], in `ca` or in the chain (tag: section).",
    ),
    total("everstep_trace_spans_lost", "Trace spans that could not be sent to the collector."),
    // Raft and storage.
    gauge("everstep_raft_leaders", Unit::Count, "Shards this node leads with a quorum."),
    total("everstep_raft_elections_total", "Raft terms begun, over all shards, as seen by this node."),
    seconds("everstep_raft_commit_seconds", "Time from a proposal to its answer, on the leader."),
    seconds("everstep_raft_apply_seconds", "Time to apply one batch of entries."),
    total("everstep_workflow_tasks_too_large_total", "Workflow tasks whose commands did not fit into one log entry."),
    total("everstep_raft_slow_entries_total", "Log entries that took more than 100 ms to apply."),
    sizes("everstep_raft_apply_batch_entries", Unit::Count, "Entries applied in one batch."),
    gauge("everstep_raft_proposals_in_flight", Unit::Count, "Proposals waiting for their answer."),
    totals(
        "everstep_raft_proposals_failed_total",
        "Proposals that got no answer, by reason.",
        "reason",
        &["not_leader", "unknown", "disk_full"],
    ),
    total("everstep_raft_snapshots_sent_total", "Snapshots sent to other nodes."),
    total("everstep_raft_snapshots_received_total", "Snapshots received from other nodes."),
    seconds("everstep_raft_log_sync_seconds", "Duration of one fsync of the log, with the write of large payloads."),
    sizes("everstep_raft_log_batch_entries", Unit::Count, "Log entries of all shards covered by one fsync."),
    sizes("everstep_raft_log_queue_jobs", Unit::Count, "Jobs that the log writer took from its queue at once."),
    seconds("everstep_raft_state_flush_seconds", "Duration of one flush of a state store."),
    total("everstep_router_retries", "Proposals and reads repeated because a leader changed."),
    total("everstep_starts_refused", "Workflow starts rejected because the node was overloaded."),
    total("everstep_memory_waits_total", "Large requests and history pages that waited for memory."),
    total("everstep_memory_refusals_total", "Requests refused because too many waited for memory, or too long."),
    total(
        "everstep_peer_requests_total",
        "Requests to other nodes, by `kind`: entries, commit, control, read or matching.",
    ),
    total("everstep_router_forwards", "Proposals forwarded to another node."),
    totals(
        "everstep_callback_requests",
        "Requests sent for completion callbacks, by outcome.",
        "outcome",
        &["delivered", "retried", "failed"],
    ),
    totals(
        "everstep_nexus_requests_total",
        "Requests that start or cancel a Nexus operation, by outcome.",
        "outcome",
        &["answered", "retried", "failed"],
    ),
    total(
        "everstep_nexus_breakers_opened_total",
        "Circuit breakers that opened because a Nexus endpoint kept failing.",
    ),
    total("everstep_effects_recoveries", "Shards whose in-memory state was rebuilt after a change of leader."),
    // The process.
    counter("restarts", "Starts of this process: always 1."),
    gauge("process_resident_memory_bytes", Unit::Bytes, "Resident memory of the process."),
    gauge("process_open_fds", Unit::Count, "Open file descriptors, sockets included."),
    gauge("process_max_fds", Unit::Count, "Maximum number of open file descriptors."),
    gauge("process_threads", Unit::Count, "Threads of the process."),
    counter("process_cpu_seconds_total", "CPU time used since the start, in seconds."),
    gauge("process_cpu_seconds", Unit::Seconds, "Same value as process_cpu_seconds_total, under an earlier name."),
    gauge("process_start_time_seconds", Unit::Seconds, "Start time of the process, in seconds since 1970."),
];

/// Returns the upper bucket bounds for histograms with this unit.
pub fn buckets(unit: Unit) -> &'static [f64] {
    match unit {
        Unit::Seconds => &SECONDS,
        Unit::Bytes => &BYTES,
        _ => &COUNTS,
    }
}

const SECONDS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 20.0, 60.0];
const BYTES: [f64; 9] = [1024.0, 4096.0, 16384.0, 65536.0, 262144.0, 1048576.0, 4194304.0, 16777216.0, 67108864.0];
const COUNTS: [f64; 10] = [1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 500.0, 2500.0, 10000.0];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Collects the string literals of all sources but this file.
    fn literals(folder: &Path, into: &mut BTreeSet<String>) {
        for entry in fs_err::read_dir(folder).expect("a folder of sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                literals(&path, into);
            } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("catalog.rs") {
                let text = fs_err::read_to_string(&path).expect("a source");
                into.extend(text.lines().flat_map(|line| line.split('"').skip(1).step_by(2)).map(String::from));
            }
        }
    }

    /// Returns the files in a folder and in those below it.
    fn files(folder: &Path) -> Vec<std::path::PathBuf> {
        let entries = fs_err::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
    }

    const FUNCTIONS_AND_LABELS: [&str; 8] = [
        "histogram_quantile",
        "max_over_time",
        "last_over_time",
        "app_kubernetes_io_name",
        "error_type",
        "task_type",
        "exported_namespace",
        "app_kubernetes_io_instance",
    ];

    #[test]
    fn alerts_and_dashboards_name_existing_metrics() {
        let known = |word: &str| {
            let parts = ["_bucket", "_sum", "_count"].into_iter().filter_map(|part| word.strip_suffix(part));
            std::iter::once(word).chain(parts).any(|name| ALL.iter().any(|metric| metric.name == name))
        };
        let mut metrics = 0;
        for path in files(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/monitoring"))) {
            let text = fs_err::read_to_string(&path).expect("a text");
            let is_query = |line: &&str| {
                line.trim_start().trim_start_matches('"').starts_with("expr") || line.contains("(everstep_")
            };
            for line in text.lines().filter(is_query) {
                let words = line.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
                for word in words.filter(|word| word.contains('_') && *word != "__rate_interval") {
                    let is_function = FUNCTIONS_AND_LABELS.contains(&word);
                    assert!(is_function || known(word), "{}: {word} in {line}", path.display());
                    metrics += usize::from(!is_function);
                }
            }
        }
        assert!(metrics > 30, "{metrics}");
    }

    #[test]
    fn the_list_holds_exactly_the_recorded_metrics() {
        let names: BTreeSet<_> = ALL.iter().map(|metric| metric.name.to_string()).collect();
        assert_eq!(names.len(), ALL.len(), "a name is listed twice");
        let mut used = BTreeSet::new();
        literals(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../src")), &mut used);
        let unused: Vec<_> = names.difference(&used).collect();
        assert!(unused.is_empty(), "nothing records {unused:?}");
        let ours = |name: &&String| {
            // The bare prefix `everstep_` is the start of an API key, not a metric name.
            name.strip_prefix("everstep_").is_some_and(|rest| !rest.is_empty())
                && !name.contains([' ', ':', '.', '{', '-'])
        };
        let missing: Vec<_> = used.difference(&names).filter(ours).collect();
        assert!(missing.is_empty(), "not in the list: {missing:?}");
    }
}
