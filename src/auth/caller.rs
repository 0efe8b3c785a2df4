//! An authenticated caller, and the grant that authorizes one of its requests.

use std::sync::Arc;

use super::permissions::{Permissions, Roles};
use super::{Access, Scope};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The caller's name in log lines and audit entries.
    pub name: String,
    pub permissions: Permissions,
    /// Id of the API key that the caller authenticated with, if any.
    pub key: Option<String>,
}

/// Proof that a caller holds an RPC's role somewhere. The handler checks it against the request's namespace once the
/// request is decoded.
#[derive(Debug, Clone)]
pub struct Grant {
    caller: Arc<Caller>,
    /// The RPC requires at least one of these roles in the request's namespace.
    roles: Roles,
}

impl Grant {
    /// Returns `None` if the caller does not hold the RPC's role anywhere, or not cluster-wide for a cluster-level RPC.
    pub fn new(caller: Arc<Caller>, access: Access) -> Option<Self> {
        let Access { scope, roles } = access;
        let held = match scope {
            Scope::Open | Scope::Anywhere | Scope::Namespace => caller.permissions.anywhere(),
            Scope::Cluster => caller.permissions.in_cluster(),
        };
        held.overlap(roles).then_some(Self { caller, roles })
    }

    /// Returns true if the granted RPC is read-only.
    pub fn is_for_reading(&self) -> bool {
        self.roles.overlap(Roles::READER)
    }

    pub fn caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    /// Returns true if the caller may use the granted RPC in the namespace.
    pub fn allows(&self, namespace: &str) -> bool {
        self.caller.permissions.in_namespace(namespace).overlap(self.roles)
    }

    /// Returns true if the caller may use a different RPC, named by its gRPC `path`, in the namespace.
    pub fn allows_call(&self, path: &str, namespace: &str) -> bool {
        self.caller.permissions.in_namespace(namespace).overlap(Access::of(path).roles)
    }
}
