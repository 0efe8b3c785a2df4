//! The table of Temporal's dynamic configuration keys that Everstep knows.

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
    /// Sets the default retry policy of activities or of workflows.
    Retries(&'static str),
    /// Everstep lacks what the key changes. Holds what follows from that.
    Unsupported(&'static str),
    /// Like `Unsupported`, unless the value is `false` or 0.
    OnlyOff(&'static str),
}

use Rule::{Always, Nothing, OnlyOff, Retries, Sets, Unsupported};

const CHASM: &str = "selects an implementation inside Temporal";
const BUILD_ID_RULES: &str = "worker deployments replace the deprecated build id rules";
const PARTITIONS: &str = "task queues have no partitions here";
const PERSISTENCE: &str = "there is no separate database";
const CONSTANT: &str = "Temporal's default applies";
const PER_NODE: &str =
    "limits count for each node: divide the value by the number of nodes, and set it in `[frontend]`";
const DISPATCH_RATE: &str =
    "tasks are handed out without this limit: give each queue one with `temporal task-queue config set`";
const ARCHIVAL: &str = "set `archive.storage`, and enable archival for each namespace";
const VISIBILITY: &str = "lists are built in";
const CACHES: &str = "there is no such cache";
const MANY_HOSTS: &str = "Everstep has one limit for all roles of a node";

/// Temporal accepts a fraction as the burst ratio. Everstep needs an integer, and rounds up.
pub(super) const BURST_RATIO: &str = "frontend.namespace_burst_ratio";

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
    key("frontend.callbackURLMaxLength", Unsupported(CONSTANT)),
    key("frontend.callbackHeaderMaxLength", Unsupported(CONSTANT)),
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
    key("limit.maxIDLength", Sets("limits.workflow_id_bytes")),
    key("limit.userMetadataSummarySize", Unsupported(CONSTANT)),
    key("limit.userMetadataDetailsSize", Unsupported(CONSTANT)),
    key("frontend.searchAttributesNumberOfKeysLimit", Sets("limits.search_attributes")),
    key("frontend.searchAttributesSizeOfValueLimit", Sets("limits.search_attribute_value_bytes")),
    key("frontend.searchAttributesTotalSizeLimit", Sets("limits.search_attributes_total_bytes")),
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
    key("frontend.workerVersioningRuleAPIs", OnlyOff(BUILD_ID_RULES)),
    key("frontend.workerVersioningDataAPIs", OnlyOff(BUILD_ID_RULES)),
    key("frontend.workerVersioningWorkflowAPIs", Always(true)),
    key("frontend.enableVersioningDataAPIs", OnlyOff(BUILD_ID_RULES)),
    key("frontend.enableVersioningWorkflowAPIs", Always(true)),
    key("worker.buildIdScavengerEnabled", Nothing(BUILD_ID_RULES)),
    key("worker.removableBuildIdDurationSinceDefault", Nothing(BUILD_ID_RULES)),
    key("matching.maxDeployments", Sets("deployments.per_namespace")),
    key("matching.maxVersionsInDeployment", Sets("deployments.versions")),
    key("matching.maxTaskQueuesInDeploymentVersion", Sets("deployments.queues_per_version")),
    key("matching.wv.VersionDrainageStatusVisibilityGracePeriod", Sets("deployments.drainage_grace_period")),
    key("matching.wv.VersionDrainageStatusRefreshInterval", Sets("deployments.drainage_interval")),
    key("matching.PollerHistoryTTL", Sets("deployments.poller_ttl")),
    key("history.defaultActivityRetryPolicy", Retries("activity")),
    key("history.defaultWorkflowRetryPolicy", Retries("workflow")),
    key("history.defaultWorkflowTaskTimeout", Sets("defaults.workflow_task_timeout")),
    key("system.visibilityDisableOrderByClause", Always(false)),
    key("frontend.enableSchedules", Always(true)),
    key("worker.enableScheduler", Always(true)),
    key("frontend.enableBatcher", Always(true)),
    key("worker.enableBatcher", Always(true)),
    key("frontend.WorkflowPauseEnabled", Always(true)),
    key("matching.enableFairness", Always(true)),
    key("history.enableParentClosePolicy", Always(true)),
    key("frontend.enableClientVersionCheck", Nothing("Temporal ignores it too")),
    key("matching.priorityLevels", Unsupported("there are five levels, and higher priority keys count as 5")),
    key("frontend.workflowRulesAPIsEnabled", OnlyOff("workflow rules are refused")),
    key("system.transactionSizeLimit", Nothing("the budget of a log entry grows with `limits.blob_bytes`")),
    key("admin.matchingNamespaceToPartitionDispatchRate", Unsupported(DISPATCH_RATE)),
    key("admin.matchingNamespaceTaskqueueToPartitionDispatchRate", Unsupported(DISPATCH_RATE)),
    key("history.enableSignalWithStartRequestIdDeduplication", Always(true)),
    key("history.enableResetWorkflowRequestIdDeduplication", Always(true)),
    key("frontend.globalRPS", OnlyOff(PER_NODE)),
    key("frontend.globalNamespaceRPS", OnlyOff(PER_NODE)),
    key("frontend.globalNamespaceRPS.visibility", OnlyOff(PER_NODE)),
    key("frontend.globalNamespaceCount", OnlyOff(PER_NODE)),
    key("system.historyArchivalState", OnlyOff(ARCHIVAL)),
    key("system.visibilityArchivalState", OnlyOff(ARCHIVAL)),
    key("system.advancedVisibilityWritingMode", Nothing(VISIBILITY)),
    key("system.secondaryVisibilityWritingMode", Nothing(VISIBILITY)),
    key("system.enableReadVisibilityFromES", Nothing(VISIBILITY)),
    key("system.enableReadFromSecondaryVisibility", Nothing(VISIBILITY)),
];

const fn key(name: &'static str, rule: Rule) -> Key {
    Key { name, rule }
}

/// Parts of the names of many more keys, in lower case. They tune components of Temporal that Everstep does not have.
pub(super) const FAMILIES: &[(&str, &str)] = &[
    ("persistence", PERSISTENCE),
    ("scanner", PERSISTENCE),
    ("scavenger", PERSISTENCE),
    ("cache", CACHES),
    ("chasm", CHASM),
    ("partition", PARTITIONS),
    ("forwarder", PARTITIONS),
    ("esprocessor", VISIBILITY),
    ("processor", QUEUES),
    ("taskscheduler", QUEUES),
    ("history.queue", QUEUES),
    ("history.shard", QUEUES),
    ("throttledlog", "Everstep limits its log lines by itself"),
];
const QUEUES: &str = "tunes the history service of Temporal";
