//! The RBAC table: which roles each RPC requires. It follows Temporal's default authorizer, with two additions: the
//! `worker` role suffices for a worker's RPCs, and every caller may list the namespaces in which it has a role.

use super::permissions::Roles;

const WORKFLOW_SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
const CONCURRENCY_SERVICE: &str = "everstep.concurrency.v1.ConcurrencyService";
const TROUBLE_SERVICE: &str = "everstep.trouble.v1.TroubleService";
const ARCHIVE_SERVICE: &str = "everstep.archive.v1.ArchiveService";
const OPERATOR_SERVICE: &str = "temporal.api.operatorservice.v1.OperatorService";

/// Where the caller must hold one of an RPC's roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// No role is needed: the RPC is open to unauthenticated clients.
    Open,
    /// In any namespace, or cluster-wide.
    Anywhere,
    Cluster,
    /// In the namespace that the request names, or cluster-wide.
    Namespace,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    pub scope: Scope,
    /// The caller needs at least one of these roles.
    pub roles: Roles,
}

const MANAGE: Roles = Roles::ADMIN;
const WRITE: Roles = MANAGE.or(Roles::WRITER);
const READ: Roles = WRITE.or(Roles::READER);
const WORK: Roles = WRITE.or(Roles::WORKER);
const ANY: Roles = READ.or(WORK);

/// Read-only RPCs that workers need, and which the `worker` role therefore allows as well as `read`.
const READ_BY_WORKERS: &[&str] = &["DescribeNamespace", "GetWorkflowExecutionHistory"];

const WORKERS_CALLS: &[&str] = &[
    "PollActivityTaskQueue",
    "PollNexusTaskQueue",
    "PollWorkflowTaskQueue",
    "RecordActivityTaskHeartbeat",
    "RecordActivityTaskHeartbeatById",
    "RecordWorkerHeartbeat",
    "ResetStickyTaskQueue",
    "RespondActivityTaskCanceled",
    "RespondActivityTaskCanceledById",
    "RespondActivityTaskCompleted",
    "RespondActivityTaskCompletedById",
    "RespondActivityTaskFailed",
    "RespondActivityTaskFailedById",
    "RespondNexusTaskCompleted",
    "RespondNexusTaskFailed",
    "RespondQueryTaskCompleted",
    "RespondWorkflowTaskCompleted",
    "RespondWorkflowTaskFailed",
    "ShutdownWorker",
];

/// Name prefixes of read-only RPCs. Task queue polls also begin with `Poll`, but [`WORKERS_CALLS`] is checked first.
const READING: &[&str] = &["Count", "Describe", "Fetch", "Get", "List", "Poll", "Query", "Scan", "Validate"];

const MANAGING: &[&str] = &[
    "AddSearchAttributes",
    "DeleteNamespace",
    "DeprecateNamespace",
    "RegisterNamespace",
    "RemoveSearchAttributes",
    "UpdateNamespace",
    // The URL of a hook is often a secret.
    "ListHooks",
    "TestHook",
    "UpdateHook",
];

impl Access {
    /// Returns the scope and roles that an RPC requires. `path` is `/package.Service/Method`.
    pub fn of(path: &str) -> Self {
        let (service, method) = path.trim_start_matches('/').rsplit_once('/').unwrap_or_default();
        let (scope, roles) = match (service, method) {
            ("grpc.health.v1.Health", _) | (WORKFLOW_SERVICE, "GetSystemInfo") => (Scope::Open, ANY),
            ("grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection", _)
            | (WORKFLOW_SERVICE, "ListNamespaces") => (Scope::Anywhere, ANY),
            (WORKFLOW_SERVICE, "GetClusterInfo" | "GetSearchAttributes") => (Scope::Cluster, READ),
            (WORKFLOW_SERVICE | CONCURRENCY_SERVICE | TROUBLE_SERVICE, _)
            | (OPERATOR_SERVICE, "ListSearchAttributes") => (Scope::Namespace, in_namespace(method)),
            (OPERATOR_SERVICE, _) if MANAGING.contains(&method) => (Scope::Namespace, MANAGE),
            (ARCHIVE_SERVICE, _) => (Scope::Namespace, MANAGE),
            _ => (Scope::Cluster, MANAGE),
        };
        Self { scope, roles }
    }

    /// Returns true for mutating RPCs, except those that workers use. These are the RPCs that the audit log records.
    pub fn is_change(&self) -> bool {
        !self.roles.overlap(Roles::READER.or(Roles::WORKER))
    }
}

fn in_namespace(method: &str) -> Roles {
    if READ_BY_WORKERS.contains(&method) {
        ANY
    } else if WORKERS_CALLS.contains(&method) {
        WORK
    } else if MANAGING.contains(&method) {
        MANAGE
    } else if READING.iter().any(|verb| method.starts_with(verb)) {
        READ
    } else {
        WRITE
    }
}
