//! The keys that can change while the cluster runs, and their values as text.
//!
//! Addresses, TLS, authentication, Raft and memory are not among them, and the operators' RPCs read none of them. So no
//! stored value can keep an operator from changing it again.

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::{Config, document, duration, file};

const VALUE_BYTES_MAX: usize = 64;
const NAMES_BYTES_MAX: usize = 500;
const RUN_GAP_MAX: std::time::Duration = std::time::Duration::from_secs(3600);

/// The narrowest scope for which a key can be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Namespace,
}

macro_rules! keys {
    ($($key:ident = $section:ident.$field:ident, $scope:ident;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Key { $($key,)* }

        impl Key {
            pub const ALL: &[Self] = &[$(Self::$key,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$key => concat!(stringify!($section), ".", stringify!($field)),)* }
            }

            /// Returns the name without its section. A limit of the state machine has the same.
            pub fn field(self) -> &'static str {
                match self { $(Self::$key => stringify!($field),)* }
            }

            pub fn scope(self) -> Scope {
                match self { $(Self::$key => Scope::$scope,)* }
            }

            fn value(self, config: &Config) -> Value {
                match self { $(Self::$key => field_of(&config.$section, self),)* }
            }

            fn put(self, config: &mut Config, value: Value) -> Result<(), String> {
                match self {
                    $(Self::$key => {
                        let read = section_with(&config.$section, self, value)?;
                        read.check_bounds().map(|()| config.$section.$field = read.$field)
                    })*
                }
            }
        }
    };
}

keys! {
    BlobBytes = limits.blob_bytes, Namespace;
    MemoBytes = limits.memo_bytes, Namespace;
    WorkflowIdBytes = limits.workflow_id_bytes, Namespace;
    SearchAttributes = limits.search_attributes, Namespace;
    SearchAttributeValueBytes = limits.search_attribute_value_bytes, Namespace;
    SearchAttributesTotalBytes = limits.search_attributes_total_bytes, Namespace;
    PendingActivities = limits.pending_activities, Namespace;
    PendingChildren = limits.pending_children, Namespace;
    PendingSignals = limits.pending_signals, Namespace;
    PendingCancels = limits.pending_cancels, Namespace;
    PendingNexusOperations = limits.pending_nexus_operations, Namespace;
    Callbacks = limits.callbacks, Namespace;
    Signals = limits.signals, Namespace;
    BufferedEvents = limits.buffered_events, Namespace;
    BufferedBytes = limits.buffered_bytes, Namespace;
    HistoryEvents = limits.history_events, Namespace;
    HistoryBytes = limits.history_bytes, Namespace;
    SuggestContinueEvents = limits.suggest_continue_events, Namespace;
    SuggestContinueBytes = limits.suggest_continue_bytes, Namespace;
    UpdatesInFlight = limits.updates_in_flight, Namespace;
    UpdatesTotal = limits.updates_total, Namespace;
    LinksPerRequest = limits.links_per_request, Namespace;
    LinkBytes = limits.link_bytes, Namespace;
    RunGapMin = limits.run_gap_min, Namespace;
    WorkflowTaskHeartbeat = limits.workflow_task_heartbeat, Namespace;
    RetentionMin = limits.retention_min, Cluster;
    WorkflowTaskTimeout = defaults.workflow_task_timeout, Namespace;
    ActivityRetryInitialInterval = defaults.activity_retry_initial_interval, Namespace;
    ActivityRetryBackoffCoefficient = defaults.activity_retry_backoff_coefficient, Namespace;
    ActivityRetryMaximumIntervalFactor = defaults.activity_retry_maximum_interval_factor, Namespace;
    ActivityRetryMaximumAttempts = defaults.activity_retry_maximum_attempts, Namespace;
    WorkflowRetryInitialInterval = defaults.workflow_retry_initial_interval, Namespace;
    WorkflowRetryBackoffCoefficient = defaults.workflow_retry_backoff_coefficient, Namespace;
    WorkflowRetryMaximumIntervalFactor = defaults.workflow_retry_maximum_interval_factor, Namespace;
    WorkflowRetryMaximumAttempts = defaults.workflow_retry_maximum_attempts, Namespace;
    RequestsPerSecond = frontend.requests_per_second, Cluster;
    NamespaceRequestsPerSecond = frontend.namespace_requests_per_second, Namespace;
    NamespaceBurstRatio = frontend.namespace_burst_ratio, Namespace;
    NamespaceVisibilityRequestsPerSecond = frontend.namespace_visibility_requests_per_second, Namespace;
    NamespaceLongPolls = frontend.namespace_long_polls, Namespace;
    PollTimeout = frontend.poll_timeout, Namespace;
    HistoryPollTimeout = frontend.history_poll_timeout, Namespace;
    ListPageMax = frontend.list_page_max, Namespace;
    HistoryPageMax = frontend.history_page_max, Namespace;
    EagerWorkflowStart = features.eager_workflow_start, Namespace;
    EagerActivities = features.eager_activities, Namespace;
    CrossNamespaceCommands = features.cross_namespace_commands, Namespace;
    EndPollsOnShutdown = features.end_polls_on_shutdown, Namespace;
    WorkerHeartbeats = features.worker_heartbeats, Namespace;
    DeadWorkerRetries = features.dead_worker_retries, Namespace;
    DeadWorkerRetriesExcept = features.dead_worker_retries_except, Namespace;
    WorkerCommands = features.worker_commands, Cluster;
    SignalRequestIds = features.signal_request_ids, Namespace;
    RawHistory = features.raw_history, Namespace;
    FormatSwitch = features.format_switch, Cluster;
    RunningBatches = batches.running_per_namespace, Namespace;
    Deployments = deployments.per_namespace, Namespace;
    Versions = deployments.versions, Namespace;
    QueuesPerVersion = deployments.queues_per_version, Namespace;
}

fn field_of(section: &impl Serialize, key: Key) -> Value {
    Table::try_from(section).ok().and_then(|mut all| all.remove(key.field())).expect("a live key always has a value")
}

/// Reads a section of the same type, as from a file that has only this key.
fn section_with<S: DeserializeOwned>(_like: &S, key: Key, value: Value) -> Result<S, String> {
    let section = Table::from_iter([(key.field().to_owned(), value)]).try_into();
    section.map_err(|error| format!("{}: {}", key.name(), file::plain(error.message())))
}

impl Key {
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|key| key.name() == name)
    }

    /// Like [`Self::named`], but explains why a name is no live key.
    pub fn parse(name: &str) -> Result<Self, String> {
        Self::named(name).ok_or_else(|| {
            if crate::config::policy::has_key(name) {
                return format!("{name} is part of the cluster's policy: change it with `everstep cluster policy`");
            }
            if document::texts().any(|(known, _)| known == name) {
                return format!("{name} cannot change while a node runs: set it in each node's file, and restart");
            }
            let distance =
                |key: &&Self| [key.name(), key.field()].map(|it| strsim::levenshtein(it, name)).into_iter().min();
            let nearest =
                || Self::ALL.iter().min_by_key(distance).filter(|key| distance(key) <= Some(3)).map(|key| key.name());
            match crate::config::dynamic::counterpart(name).or_else(nearest) {
                Some(meant) => format!("there is no setting {name:?}: do you mean {meant}?"),
                None => format!("there is no setting {name:?}: `everstep config list` shows all"),
            }
        })
    }

    fn is_size(self) -> bool {
        self.field().contains("bytes")
    }

    /// Returns the key's value as [`Self::set`] reads it.
    pub fn get(self, config: &Config) -> String {
        match self.value(config) {
            Value::Integer(bytes) if self.is_size() => setting::amount::format(bytes).trim_matches('"').into(),
            Value::String(text) => text,
            other => other.to_string(),
        }
    }

    /// Sets the key from a value as in the file, with or without quotes. An error names the key, and changes nothing.
    pub fn set(self, config: &mut Config, text: &str) -> Result<(), String> {
        let (name, text) = (self.name(), text.trim());
        let has_names = self == Self::DeadWorkerRetriesExcept;
        let bytes_max = if has_names { NAMES_BYTES_MAX } else { VALUE_BYTES_MAX };
        if text.len() > bytes_max {
            return Err(format!("{name}: a value has at most {bytes_max} bytes"));
        }
        let value = text.parse().ok().filter(|value: &Value| !has_names || value.is_str());
        let value = value.unwrap_or_else(|| Value::String(text.into()));
        if self.value(config).is_integer() && !self.is_size() && value.as_integer().is_none_or(i64::is_negative) {
            return Err(format!("{name}: {text:?} is not a whole number without a unit, 0 or more"));
        }
        // A run keeps the delay that it was started with, so a mistake could not be taken back.
        let time = value.as_str().and_then(|text| duration::parse(text).ok());
        if self == Self::RunGapMin && time.is_some_and(|time| time > RUN_GAP_MAX) {
            return Err(format!("{name} must be {} or less", duration::format(RUN_GAP_MAX)));
        }
        self.put(config, value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_reads_its_own_text() {
        let mut config = Config::default();
        for key in Key::ALL {
            assert_eq!(key.set(&mut config, &key.get(&Config::default())), Ok(()));
        }
        assert_eq!(config, Config::default());
    }

    #[test]
    fn a_wrong_value_is_refused_by_name_and_changes_nothing() {
        let mut config = Config::default();
        for (key, text) in [
            (Key::BlobBytes, "5 minutes"),
            (Key::Signals, "5MiB"),
            (Key::Signals, "-1"),
            (Key::PollTimeout, "30"),
            (Key::HistoryEvents, "0"),
            (Key::WorkflowIdBytes, "5000"),
            (Key::RawHistory, "1"),
            (Key::ActivityRetryBackoffCoefficient, "nan"),
            (Key::MemoBytes, ""),
            (Key::RunGapMin, "800000h"),
        ] {
            let error = key.set(&mut config, text).expect_err(text);
            assert!(error.starts_with(key.name()), "{error}");
        }
        assert_eq!(config, Config::default());
    }

    #[test]
    fn a_wrong_name_gets_advice() {
        for (name, advice) in [
            ("limit.blobSize.error", "limits.blob_bytes?"),
            ("blob_byte", "limits.blob_bytes?"),
            ("listen.api", "restart"),
            ("auth.required", "`everstep cluster policy`"),
        ] {
            assert!(Key::parse(name).is_err_and(|error| error.ends_with(advice)), "{name}");
        }
    }
}
