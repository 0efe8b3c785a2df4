//! The smaller configuration sections: `[frontend]`, `[features]`, `[batches]`, `[bootstrap]` and `[log]`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::duration;

setting::section! {
    /// Quotas, long poll timeouts and page sizes of the API.
    pub struct Frontend: "frontend." {
        /// Requests per second that this node accepts; 0 is no limit. (Temporal: 2400.)
        requests_per_second: u32 = 0;
        /// Quota of requests per second for each namespace on this node; 0 is no limit. (Temporal: 2400.)
        namespace_requests_per_second: u32 = 0;
        /// Burst size of a namespace's request quota, as a multiple of its rate per second.
        namespace_burst_ratio: u32 = 2;
        /// Quota of list and count requests per second for each namespace on this node; 0 is no limit. (Temporal: 10.)
        namespace_visibility_requests_per_second: u32 = 0;
        /// Maximum number of concurrent long polls on this node, per namespace and kind of poll; 0 is no limit.
        /// (Temporal: 1200.)
        namespace_long_polls: u32 = 10_000;
        /// Maximum number of worker polls per namespace that wait on this node, including polls forwarded by other
        /// nodes. Further polls are refused with ResourceExhausted.
        namespace_pollers: usize = 20_000, min 1;
        /// Maximum number of task queues per namespace that this node holds in memory. Only queues with pollers or
        /// waiting tasks count.
        namespace_queues: usize = 25_000, min 1;
        /// Timeout of a worker's poll. A poll that gets no task returns an empty response shortly before this timeout.
        poll_timeout: Duration as "setting::duration" = Duration::from_secs(60), min Duration::from_secs(1);
        /// Timeout of a long poll for history events, updates or results.
        history_poll_timeout: Duration as "setting::duration" = Duration::from_secs(20);
        /// Maximum size of one gRPC request, and of the body of one HTTP request. It grows with a raised `limits.blob_bytes`.
        message_bytes_max: usize as "setting::amount" = 4 << 20, min 1024;
        /// Maximum number of rows in one page of a list.
        list_page_max: i32 = 1000, min 1;
        /// Maximum number of event batches in one history page. A batch holds the events of one state change.
        history_page_max: i32 = 256, min 1;
        /// Time that running requests get to finish after SIGTERM.
        shutdown_drain: Duration as "setting::duration" = Duration::from_secs(1);
        /// The only host names under which the [HTTP API](http-api.md#security) answers; `*` matches any text. Empty:
        /// any name with `auth.required`, otherwise IP addresses and private names.
        http_allowed_hosts: Vec<String> = Vec::new();
    }
}

setting::section! {
    /// Features that can be switched off; most are dynamic configuration in Temporal.
    pub struct Features: "features." {
        /// Return the first workflow task with the response to the start, if the client asks for it.
        eager_workflow_start: bool = true;
        /// Return activity tasks in the response to a workflow task completion (eager activity execution).
        eager_activities: bool = true;
        /// Let workflows signal, cancel and start workflows in other namespaces.
        cross_namespace_commands: bool = true;
        /// End a worker's polls as soon as it announces its shutdown.
        end_polls_on_shutdown: bool = true;
        /// Ask workers to send heartbeats with their status, which the worker list shows.
        worker_heartbeats: bool = true;
        /// Give the tasks of a [dead worker](trouble.md#dead-workers) to another one, without waiting for their timeouts.
        dead_worker_retries: bool = true;
        /// The task queues for which `dead_worker_retries` is off, separated by commas.
        dead_worker_retries_except: String = String::new();
        /// Tell workers to cancel a running activity at once, also one that sends no heartbeats, when its cancellation is
        /// requested or its workflow closes. Needs `worker_heartbeats`.
        worker_commands: bool = false;
        /// List the request ids of up to 1,000 signals, with their events, in a workflow's description.
        signal_request_ids: bool = false;
        /// Send histories as raw, encoded event batches. Enable it only if all clients support this, as Temporal's Go
        /// SDK does.
        raw_history: bool = false;
        /// Switch to a new [data format](upgrade.md#rollback) an hour after the last node's upgrade. With `false`, a rollback stays
        /// possible until `everstep cluster upgrade`.
        format_switch: bool = true;
    }
}

setting::section! {
    /// Batch operations: one operation for many workflows.
    pub struct Batches: "batches." {
        /// Maximum number of workflows per second that this node changes, across all its batch operations. The node
        /// slows down while batch operations delay other work. (Temporal: 50 for each batch operation.)
        operations_per_second: u32 = 500, min 1;
        /// Maximum number of workflows that one batch operation changes concurrently. (Temporal: 5.)
        concurrent: usize = 20, min 1;
        /// Maximum number of running batch operations per namespace. More are refused with ResourceExhausted.
        /// (Temporal: 1.)
        running_per_namespace: i64 = 10, min 1;
    }
}

setting::section! {
    /// Namespaces and search attributes that a node creates at each start if they are missing. Existing ones stay unchanged.
    pub struct Bootstrap: "bootstrap." {
        /// Custom search attributes (`Name = "Keyword"`) for the namespaces in `bootstrap.namespaces`.
        search_attributes: BTreeMap<String, SearchAttributeKind> = BTreeMap::new();
        /// Namespaces that this node creates whenever it starts, even if they were deleted: `[[bootstrap.namespaces]]` with `name`
        /// and `retention` (default 24h). A standby, sealed or restored cluster creates them once it accepts writes. Empty: a
        /// new cluster gets `default`.
        namespaces: Vec<NamespaceSeed> = Vec::new();
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "{ name = \"default\", retention = \"24h\" }")]
pub struct NamespaceSeed {
    pub name: String,
    #[serde(with = "duration", default = "one_day")]
    pub retention: Duration,
}

impl NamespaceSeed {
    pub fn named(name: &str) -> Self {
        Self { name: name.into(), retention: one_day() }
    }
}

fn one_day() -> Duration {
    Duration::from_secs(24 * 3600)
}

/// Type of a search attribute, named as in Temporal's CLI. Names are case-insensitive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub enum SearchAttributeKind {
    Text,
    Keyword,
    Int,
    Double,
    Bool,
    Datetime,
    KeywordList,
}

impl SearchAttributeKind {
    pub const ALL: [Self; 7] =
        [Self::Text, Self::Keyword, Self::Int, Self::Double, Self::Bool, Self::Datetime, Self::KeywordList];

    /// Returns the type's number in Temporal's API.
    pub fn indexed_value_type(self) -> proto::temporal::api::enums::v1::IndexedValueType {
        use proto::temporal::api::enums::v1::IndexedValueType as Api;
        match self {
            Self::Text => Api::Text,
            Self::Keyword => Api::Keyword,
            Self::Int => Api::Int,
            Self::Double => Api::Double,
            Self::Bool => Api::Bool,
            Self::Datetime => Api::Datetime,
            Self::KeywordList => Api::KeywordList,
        }
    }
}

impl TryFrom<String> for SearchAttributeKind {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let kind = Self::ALL.into_iter().find(|kind| format!("{kind:?}").eq_ignore_ascii_case(name.trim()));
        kind.ok_or_else(|| format!("`{name}` is not one of Text, Keyword, Int, Double, Bool, Datetime, KeywordList"))
    }
}

setting::section! {
    /// The log on standard error.
    pub struct Log: "log." {
        /// Log level: `error`, `warn`, `info`, `debug`, `trace`, `never`, or a filter such as
        /// `info,everstep::raft=debug`.
        level: String = "info".into();
        /// Log format: `text` or `json`.
        format: LogFormat = LogFormat::Text;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum LogFormat {
    #[value(alias = "pretty")]
    Text,
    Json,
}

impl TryFrom<String> for LogFormat {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        clap::ValueEnum::from_str(name.trim(), true).map_err(|_| format!("`{name}` is neither text nor json"))
    }
}
