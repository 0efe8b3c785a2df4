//! The RPCs for API keys, limits of namespaces, callers of Nexus endpoints and the audit log.

use std::io;

use everstep_base::blocking;
use proto::Message;
use proto::everstep::admin::v1 as admin;
use proto::everstep::key::v1 as key;
use proto::everstep::nexus::v1 as nexus;
use statemachine::op::op::Kind;
use statemachine::op::{NamespaceAnswer, answer};
use statemachine::{Rule, tables};
use tokio::time::Instant;
use tonic::Status;

use super::service::{AdminService, REQUEST_TIMEOUT, refused};
use crate::Target;

/// Maximum size of an API key with its permissions.
const KEY_BYTES_MAX: usize = 64 << 10;

impl AdminService {
    pub(super) async fn create_key(&self, request: admin::CreateKeyRequest) -> Result<admin::ChangeResponse, Status> {
        let created = request.key.unwrap_or_default();
        self.require("API keys", Rule::ApiKeys).await?;
        if created.id.is_empty() || created.hash.len() != 32 || created.encoded_len() > KEY_BYTES_MAX {
            return Err(Status::invalid_argument("the API key needs an id, a SHA-256, and at most 64 KiB"));
        }
        let create = key::op::Kind::Create(key::Create { key: Some(created) });
        self.change_keys(create).await
    }

    pub(super) async fn revoke_key(&self, request: admin::RevokeKeyRequest) -> Result<admin::ChangeResponse, Status> {
        let revoke = key::op::Kind::Revoke(key::Revoke { id: request.id });
        let done = self.change_keys(revoke).await?;
        // A restore learns of the revocation from the backup.
        self.server.want_backup_after(self.server.directory.time(crate::SYSTEM_SHARD));
        Ok(done)
    }

    pub(super) async fn list_keys(&self, _request: admin::ListKeysRequest) -> Result<admin::ListKeysResponse, Status> {
        let rows = self.server.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        let keys = tables::api_keys(&rows, usize::MAX).map_err(|fault| Status::internal(fault.to_string()))?;
        Ok(admin::ListKeysResponse { keys })
    }

    pub(super) async fn limit_namespace(
        &self,
        request: admin::LimitNamespaceRequest,
    ) -> Result<admin::LimitNamespaceResponse, Status> {
        let limits = request.limits.unwrap_or_default();
        self.require("limits of a namespace", Rule::NamespaceLimits).await?;
        let answer = self.commit(Kind::SetNamespaceLimits(limits)).await?;
        let answer::Kind::Namespace(NamespaceAnswer { namespace: Some(namespace) }) = answer else {
            return Err(Status::internal("unexpected answer to SetNamespaceLimits"));
        };
        Ok(admin::LimitNamespaceResponse { limits: Some(namespace.limits.unwrap_or_default()) })
    }

    pub(super) async fn list_endpoints(
        &self,
        request: admin::ListEndpointsRequest,
    ) -> Result<admin::ListEndpointsResponse, Status> {
        let rows = self.server.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        let page = tables::endpoints_after(&rows, &request.after, usize::MAX);
        let mut endpoints = page.map_err(|fault| Status::internal(fault.to_string()))?;
        // A deleted caller is left out, because a new namespace with its name does not have its permission.
        let is_deleted = |id: &str, name: &str| {
            tables::namespace_by_name(&rows, name).is_ok_and(|row| row.is_none_or(|row| row.id != id))
        };
        for endpoint in &mut endpoints {
            endpoint.callers.retain(|id, name| !is_deleted(id, name));
        }
        Ok(admin::ListEndpointsResponse { endpoints })
    }

    pub(super) async fn allow_callers(
        &self,
        request: admin::AllowCallersRequest,
    ) -> Result<admin::AllowCallersResponse, Status> {
        self.require("Nexus endpoints", Rule::Nexus).await?;
        let kind = Some(nexus::op::Kind::AllowCallers(request.callers.unwrap_or_default()));
        match self.commit(Kind::Nexus(nexus::Op { kind })).await? {
            answer::Kind::Endpoint(endpoint) => Ok(admin::AllowCallersResponse { endpoint: Some(endpoint) }),
            _ => Err(Status::internal("unexpected answer to AllowCallers")),
        }
    }

    pub(super) async fn read_audit(
        &self,
        request: admin::ReadAuditRequest,
    ) -> Result<admin::ReadAuditResponse, Status> {
        let log = self.audit.clone().ok_or_else(|| refused("this node has no audit log (`audit.file`)".into()))?;
        let read = blocking::spawn(move || log.read(&request.since, request.max as usize)).await;
        let entries = read.map_err(io::Error::other).and_then(|entries| entries);
        Ok(admin::ReadAuditResponse { entries: entries.map_err(|error| Status::internal(error.to_string()))? })
    }

    async fn change_keys(&self, kind: key::op::Kind) -> Result<admin::ChangeResponse, Status> {
        self.commit(Kind::Key(key::Op { kind: Some(kind) })).await?;
        Ok(admin::ChangeResponse::default())
    }
}
