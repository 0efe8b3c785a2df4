//! Temporal's dynamic configuration keys, and their effect in Everstep. Keys are case-insensitive. A key that is not in
//! the table only causes a warning.

use serde_json::Value;

use super::{duration, Config};

pub struct Key {
    pub name: &'static str,
    pub rule: Rule,
}

pub enum Rule {
    /// Sets the Everstep key of this name.
    Sets(&'static str),
    /// Everstep always behaves as with this value.
    Always(bool),
    /// The key has no effect, because it configures something that Everstep lacks or always does. Holds the reason.
    Nothing(&'static str),
    /// The key belongs to the named Temporal feature, which Everstep does not implement yet.
    Later(&'static str),
}

use Rule::{Always, Later, Nothing, Sets};

const CHASM: &str = "selects an implementation inside Temporal";
const BUILD_ID_RULES: &str = "worker deployments replace the deprecated build id rules";
const PARTITIONS: &str = "task queues have no partitions here";
const PERSISTENCE: &str = "there is no separate database";
const CONSTANT: &str = "always Temporal's default here";
const CACHES: &str = "there is no cache to refresh";
const MANY_HOSTS: &str = "Everstep has one limit for all roles of a node";

/// Temporal accepts a fraction as the burst ratio. Everstep needs an integer, and rounds up.
const BURST_RATIO: &str = "frontend.namespace_burst_ratio";

pub const KEYS: &[Key] = &[
    key("frontend.rps", Sets("frontend.requests_per_second")),
    key("frontend.namespaceRPS", Sets("frontend.namespace_requests_per_second")),
    key("frontend.namespaceBurstRatio", Sets(BURST_RATIO)),
    key("frontend.namespaceRPS.visibility", Sets("frontend.namespace_visibility_requests_per_second")),
    key("frontend.namespaceCount", Sets("frontend.namespace_long_polls")),
    key("frontend.visibilityMaxPageSize", Sets("frontend.list_page_max")),
    key("frontend.historyMaxPageSize", Sets("frontend.history_page_max")),
    key("frontend.shutdownDrainDuration", Sets("frontend.shutdown_drain")),
    key("frontend.httpAllowedHosts", Sets("frontend.http_allowed_hosts")),
    key("matching.longPollExpirationInterval", Sets("frontend.poll_timeout")),
    key("history.longPollExpirationInterval", Sets("frontend.history_poll_timeout")),
    key("limit.blobSize.error", Sets("limits.blob_bytes")),
    key("limit.memoSize.error", Sets("limits.memo_bytes")),
    key("limit.numPendingActivities.error", Sets("limits.pending_activities")),
    key("limit.numPendingChildExecutions.error", Sets("limits.pending_children")),
    key("limit.numPendingSignals.error", Sets("limits.pending_signals")),
    key("limit.numPendingCancelRequests.error", Sets("limits.pending_cancels")),
    key("limit.historyCount.error", Sets("limits.history_events")),
    key("limit.historySize.error", Sets("limits.history_bytes")),
    key("limit.historyCount.suggestContinueAsNew", Sets("limits.suggest_continue_events")),
    key("limit.historySize.suggestContinueAsNew", Sets("limits.suggest_continue_bytes")),
    key("frontend.linkMaxSize", Sets("limits.link_bytes")),
    key("frontend.maxlinksPerRequest", Sets("limits.links_per_request")),
    key("history.maximumBufferedEventsBatch", Sets("limits.buffered_events")),
    key("history.maximumBufferedEventsSizeInBytes", Sets("limits.buffered_bytes")),
    key("history.maximumSignalsPerExecution", Sets("limits.signals")),
    key("history.maxInFlightUpdates", Sets("limits.updates_in_flight")),
    key("history.maxTotalUpdates", Sets("limits.updates_total")),
    key("history.MaxBufferedQueryCount", Sets("limits.buffered_queries")),
    key("history.workflowIdReuseMinimalInterval", Sets("limits.run_gap_min")),
    key("history.workflowTaskHeartbeatTimeout", Sets("limits.workflow_task_heartbeat")),
    key("system.namespaceMinRetentionLocal", Sets("limits.retention_min")),
    key("system.enableEagerWorkflowStart", Sets("features.eager_workflow_start")),
    key("system.enableActivityEagerExecution", Sets("features.eager_activities")),
    key("system.enableCrossNamespaceCommands", Sets("features.cross_namespace_commands")),
    key("frontend.enableCancelWorkerPollsOnShutdown", Sets("features.end_polls_on_shutdown")),
    key("frontend.WorkerHeartbeatsEnabled", Sets("features.worker_heartbeats")),
    key("history.enableCHASMSignalBacklinks", Sets("features.signal_request_ids")),
    key("frontend.sendRawWorkflowHistory", Sets("features.raw_history")),
    key("callback.allowedAddresses", Sets("callbacks.allowed_addresses")),
    key("component.callbacks.allowedAddresses", Sets("callbacks.allowed_addresses")),
    key("callback.request.timeout", Sets("callbacks.request_timeout")),
    key("component.callbacks.request.timeout", Sets("callbacks.request_timeout")),
    key("frontend.MaxConcurrentBatchOperationPerNamespace", Sets("batches.running_per_namespace")),
    key("worker.batcherRPS", Sets("batches.operations_per_second")),
    key("worker.batcherConcurrency", Sets("batches.concurrent")),
    key("frontend.MaxExecutionCountBatchOperationPerNamespace", Nothing("the size of a request is the only limit")),
    key("system.maxCallbacksPerWorkflow", Sets("limits.callbacks")),
    key("frontend.callbackURLMaxLength", Nothing(CONSTANT)),
    key("frontend.callbackHeaderMaxLength", Nothing(CONSTANT)),
    key("frontend.enableUpdateWorkflowExecution", Always(true)),
    key("frontend.enableUpdateWorkflowExecutionAsyncAccepted", Always(true)),
    key("frontend.enableExecuteMultiOperation", Always(true)),
    key("frontend.activityAPIsEnabled", Always(true)),
    key("frontend.ListWorkersEnabled", Always(true)),
    key("history.enableRequestIdRefLinks", Always(true)),
    key("system.enableNexus", Always(true)),
    key("system.enableDeployments", Always(true)),
    key("system.enableDeploymentVersions", Always(true)),
    key("frontend.enableServerVersionCheck", Always(false)),
    key("system.forceSearchAttributesCacheRefreshOnRead", Nothing(CACHES)),
    key("system.refreshNexusEndpointsMinWait", Nothing(CACHES)),
    key("system.system.refreshNexusEndpointsMinWait", Nothing(CACHES)),
    key("system.namespaceCacheRefreshInterval", Nothing(CACHES)),
    key("system.clusterMetadataRefreshInterval", Nothing(CACHES)),
    key("history.enableChasm", Nothing(CHASM)),
    key("history.enableTransitionHistory", Nothing(CHASM)),
    key("history.enableCHASMCallbacks", Nothing(CHASM)),
    key("matching.useNewMatcher", Nothing(CHASM)),
    key("matching.numTaskqueueReadPartitions", Nothing(PARTITIONS)),
    key("matching.numTaskqueueWritePartitions", Nothing(PARTITIONS)),
    key("frontend.persistenceMaxQPS", Nothing(PERSISTENCE)),
    key("history.persistenceMaxQPS", Nothing(PERSISTENCE)),
    key("matching.persistenceMaxQPS", Nothing(PERSISTENCE)),
    key("worker.persistenceMaxQPS", Nothing(PERSISTENCE)),
    key("history.rps", Nothing(MANY_HOSTS)),
    key("matching.rps", Nothing(MANY_HOSTS)),
    key("limit.maxIDLength", Nothing(CONSTANT)),
    key("limit.userMetadataSummarySize", Later("setting for the size of user metadata")),
    key("limit.userMetadataDetailsSize", Later("setting for the size of user metadata")),
    key("frontend.searchAttributesNumberOfKeysLimit", Nothing(CONSTANT)),
    key("frontend.searchAttributesSizeOfValueLimit", Nothing(CONSTANT)),
    key("frontend.searchAttributesTotalSizeLimit", Nothing(CONSTANT)),
    key("limit.blobSize.warn", Nothing("Everstep has no warning limits")),
    key("limit.memoSize.warn", Nothing("Everstep has no warning limits")),
    key("limit.historySize.warn", Nothing("Everstep has no warning limits")),
    key("limit.historyCount.warn", Nothing("Everstep has no warning limits")),
    key("history.enableSignalWithStartFromWorkflow", Always(true)),
    key("history.enableUpdateCallbacks", Always(true)),
    key("component.nexusoperations.recordCancelRequestCompletionEvents", Always(true)),
    key("component.nexusoperations.useSystemCallbackURL", Sets("nexus.system_callback_url")),
    key("component.nexusoperations.callback.endpoint.template", Sets("nexus.callback_url")),
    key("component.nexusoperations.request.timeout", Sets("nexus.request_timeout")),
    key("component.nexusoperations.limit.operation.concurrency", Sets("limits.pending_nexus_operations")),
    key("nexusoperation.enableStandalone", Always(true)),
    key("activity.enableStandalone", Always(true)),
    key("activity.enableCallbacks", Always(true)),
    key("activity.startDelayEnabled", Always(true)),
    key("frontend.workerCommandsEnabled", Sets("features.worker_commands")),
    key("system.enableCancelActivityWorkerCommand", Sets("features.worker_commands")),
    key("frontend.workerVersioningRuleAPIs", Nothing(BUILD_ID_RULES)),
    key("frontend.workerVersioningDataAPIs", Nothing(BUILD_ID_RULES)),
    key("frontend.workerVersioningWorkflowAPIs", Always(true)),
    key("frontend.enableVersioningDataAPIs", Nothing(BUILD_ID_RULES)),
    key("frontend.enableVersioningWorkflowAPIs", Always(true)),
    key("worker.buildIdScavengerEnabled", Nothing(BUILD_ID_RULES)),
    key("worker.removableBuildIdDurationSinceDefault", Nothing(BUILD_ID_RULES)),
    key("matching.maxDeployments", Sets("deployments.per_namespace")),
    key("matching.maxVersionsInDeployment", Sets("deployments.versions")),
    key("matching.maxTaskQueuesInDeploymentVersion", Sets("deployments.queues_per_version")),
    key("matching.wv.VersionDrainageStatusVisibilityGracePeriod", Sets("deployments.drainage_grace_period")),
    key("matching.wv.VersionDrainageStatusRefreshInterval", Sets("deployments.drainage_interval")),
    key("matching.PollerHistoryTTL", Sets("deployments.poller_ttl")),
];

const fn key(name: &'static str, rule: Rule) -> Key {
    Key { name, rule }
}

/// Splits `key=json`.
pub fn parse(argument: &str) -> Result<(String, Value), String> {
    let (name, text) = argument.split_once('=').ok_or_else(|| format!("`{argument}` is not KEY=JSON"))?;
    let value = serde_json::from_str(text).map_err(|error| format!("the value of {name} is not JSON: {error}"))?;
    Ok((name.into(), value))
}

/// Applies one of Temporal's dynamic configuration keys. Returns a warning to log if the key is unknown or its value
/// cannot be honoured exactly.
pub fn apply(config: &mut Config, name: &str, value: &Value) -> anyhow::Result<Option<String>> {
    let Some(key) = KEYS.iter().find(|key| key.name.eq_ignore_ascii_case(name)) else {
        return Ok(Some(format!("dynamic configuration {name} is unknown and has no effect")));
    };
    match &key.rule {
        Sets(BURST_RATIO) if value.as_f64().is_some_and(|ratio| ratio > 0.0 && ratio.fract() != 0.0) => {
            let whole = Value::from(value.as_f64().map(f64::ceil));
            apply(config, name, &whole)?;
            let ratio = config.frontend.namespace_burst_ratio;
            return Ok(Some(format!("dynamic configuration {name}={value} is rounded up to {ratio}")));
        }
        Sets(ours) => set(config, ours, value).map_err(|error| anyhow::anyhow!("{name}: {error}"))?,
        Always(fixed) if value.as_bool() != Some(*fixed) => {
            return Ok(Some(format!("dynamic configuration {name} has no effect: it is always {fixed}")));
        }
        Always(_) | Nothing(_) | Later(_) => {}
    }
    Ok(None)
}

/// Sets one of Everstep's keys, `section.name`.
fn set(config: &mut Config, key: &str, value: &Value) -> Result<(), String> {
    let mut whole = serde_json::to_value(&*config).map_err(|error| error.to_string())?;
    let place =
        whole.pointer_mut(&format!("/{}", key.replace('.', "/"))).ok_or_else(|| format!("there is no {key}"))?;
    // `convert` takes every text for a duration.
    *place = if key == "nexus.callback_url" { value.clone() } else { convert(place, value)? };
    *config = serde_json::from_value(whole).map_err(|_| format!("{value} is not a valid value"))?;
    Ok(())
}

/// Converts `new` to the type of the setting's `old` value: a boolean, a list, a number or a duration. Temporal writes
/// durations as a string in Go's notation or as a number of seconds.
fn convert(old: &Value, new: &Value) -> Result<Value, String> {
    match old {
        Value::Bool(_) if new.is_boolean() => Ok(new.clone()),
        Value::Array(_) if new.is_array() => Ok(new.clone()),
        Value::Array(_) => Err(format!("{new} is not a list")),
        Value::Bool(_) => Err(format!("{new} is neither true nor false")),
        Value::String(_) => match (new.as_str(), new.as_u64()) {
            (Some(text), _) => duration::parse(text).map(|_| new.clone()),
            (None, Some(seconds)) => Ok(Value::from(format!("{seconds}s"))),
            (None, None) => Err(format!("{new} is not a duration")),
        },
        _ => {
            let whole = new.as_f64().filter(|float| float.fract() == 0.0).map(|float| float as i64);
            new.as_i64().or(whole).map(Value::from).ok_or_else(|| format!("{new} is not a whole number"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::config::AllowedAddress;

    fn applied(argument: &str) -> (Config, Option<String>) {
        let mut config = Config::default();
        let (name, value) = parse(argument).expect(argument);
        let warning = apply(&mut config, &name, &value).expect(argument);
        (config, warning)
    }

    #[test]
    fn keys_of_the_test_suites_take_effect() {
        assert_eq!(applied("history.workflowIdReuseMinimalInterval=\"0s\"").0.limits.run_gap_min, Duration::ZERO);
        assert_eq!(applied("limit.historyCount.suggestContinueAsNew=50").0.limits.suggest_continue_events, 50);
        assert!(!applied("system.enablecrossnamespacecommands=false").0.features.cross_namespace_commands);
        assert_eq!(applied("matching.longPollExpirationInterval=5").0.frontend.poll_timeout, Duration::from_secs(5));
        assert_eq!(applied("frontend.rps=5e3").0.frontend.requests_per_second, 5000);
        let addresses = "component.callbacks.allowedAddresses=[{\"Pattern\":\"*\",\"AllowInsecure\":true}]";
        let allowed = AllowedAddress { pattern: "*".into(), allow_insecure: true };
        assert_eq!(applied(addresses).0.callbacks.allowed_addresses, [allowed]);
    }

    #[test]
    fn a_fraction_as_the_burst_ratio_is_rounded_up() {
        let (config, warning) = applied("frontend.namespaceBurstRatio=2.5");
        assert_eq!(config.frontend.namespace_burst_ratio, 3);
        assert!(warning.is_some_and(|text| text.ends_with("is rounded up to 3")));
        assert_eq!(applied("frontend.namespaceBurstRatio=4.0").1, None);
    }

    #[test]
    fn a_key_without_effect_gives_a_warning() {
        assert!(applied("frontend.somethingNew=1").1.is_some_and(|text| text.contains("frontend.somethingNew")));
        assert!(applied("frontend.enableExecuteMultiOperation=false").1.is_some());
        assert_eq!(applied("frontend.enableExecuteMultiOperation=true").1, None);
    }

    #[test]
    fn wrong_values_are_refused() {
        for argument in
            ["limit.blobSize.error=-1", "limit.blobSize.error=\"x\"", "frontend.rps=1.5", "history.maxTotalUpdates=[]"]
        {
            let (name, value) = parse(argument).expect(argument);
            assert!(apply(&mut Config::default(), &name, &value).is_err(), "{argument}");
        }
        assert!(parse("a").is_err());
        assert!(parse("a=b").is_err());
    }

    #[test]
    fn keys_are_unique_and_map_to_documented_settings() {
        let documented: BTreeSet<_> = crate::config::document::texts().map(|(name, _)| name).collect();
        let mut seen = BTreeSet::new();
        for key in KEYS {
            assert!(seen.insert(key.name.to_lowercase()), "{}", key.name);
            if let Sets(ours) = key.rule {
                assert!(documented.contains(ours), "{ours}");
                let value = match ours {
                    "callbacks.allowed_addresses" | "frontend.http_allowed_hosts" => Value::Array(Vec::new()),
                    "nexus.callback_url" => Value::from("https://example.com/nexus/callback"),
                    flag if flag.starts_with("features.") || flag == "nexus.system_callback_url" => Value::Bool(true),
                    _ => Value::from(7),
                };
                assert_eq!(set(&mut Config::default(), ours, &value), Ok(()), "{ours}");
            }
        }
    }
}
