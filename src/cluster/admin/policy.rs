//! This node's part in the cluster's policy (`statemachine::system::policy`): it declares its file, and serves the operator's RPCs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use everstep_base::boxed;
use everstep_base::config::Config;
use everstep_base::config::policy::{SECTIONS, Sections};
use everstep_base::storage_location::StorageLocation;
use futures::future::BoxFuture;
use proto::everstep::admin::v1 as admin;
use statemachine::op::op::Kind;
use statemachine::settings::{DeclareFile, Policy, PolicyOp, policy_op};
use statemachine::{Rule, tables};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::service::{AdminService, REQUEST_TIMEOUT, refused};
use crate::{SYSTEM_SHARD, Server, Target};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Fails if this node could not work with a configuration's files and storages.
pub type TryPolicy = fn(Arc<Server>, Config) -> BoxFuture<'static, anyhow::Result<()>>;

pub(super) async fn commit(server: &Server, kind: policy_op::Kind) -> Result<(), Status> {
    let op = Kind::Policy(PolicyOp { kind: Some(kind) });
    server.router.commit(SYSTEM_SHARD, op, Instant::now() + REQUEST_TIMEOUT).await.map(drop)
}

/// Returns when the cluster has the sections of this node's file, or at once if its format has no policy.
pub(crate) async fn declare_file(server: &Server) {
    while let Some(file) = undeclared(server) {
        if let Err(status) = commit(server, policy_op::Kind::Declare(file)).await {
            tracing::debug!(why = status.message(), "cannot declare this node's file yet; retrying");
            sleep(RETRY_DELAY).await;
        }
        server.directory.row_versions.cluster_changed();
    }
    server.directory.update_settings();
}

/// Declares the file after a switch of the format, and after the removal of a standby. Runs until dropped.
pub(crate) async fn keep_file_declared(server: Arc<Server>) {
    let mut changed = server.directory.row_versions.watch_cluster();
    loop {
        declare_file(&server).await;
        // Cannot fail: the directory holds the sender.
        let _changed = changed.changed().await;
    }
}

fn undeclared(server: &Server) -> Option<DeclareFile> {
    let (directory, node_id) = (&server.directory, server.directory.this_node());
    if !directory.format().has(Rule::ClusterPolicy) || !directory.rows().nodes.contains(&node_id) {
        return None;
    }
    let (policy, mut sections) =
        (directory.cluster()?.policy.clone().unwrap_or_default(), directory.live.file.policy());
    if leaves_standby(&policy, &sections) {
        sections.remove("backup");
    }
    let is_declared = policy.files.get(&node_id).is_some_and(|file| file.sections == sections);
    (!is_declared).then(|| DeclareFile { node_id, sections, has_standby: server.fencing().has_standby })
}

/// Returns whether these sections would take the backup away from the storage in which a standby finds the cluster's lease.
fn leaves_standby(policy: &Policy, sections: &Sections) -> bool {
    let storage = |sections: &Sections| {
        let location = Config::parse(sections.get("backup")?).ok()?.backup.storage;
        Some(location.and_then(|text| text.parse::<StorageLocation>().ok()))
    };
    policy.has_standby && storage(sections).zip(storage(&policy.sections)).is_some_and(|(new, old)| new != old)
}

/// Returns a node that requires authentication whatever the policy says.
fn node_with_own_auth(policy: &Policy) -> Option<u64> {
    let requires = |text: &String| Config::parse(text).is_ok_and(|file| file.auth.required);
    policy.files.iter().find(|(_, file)| file.sections.get("auth").is_some_and(requires)).map(|(node, _)| *node)
}

/// Waits until all nodes that are up have done something, and returns the status.
pub(super) async fn await_nodes(
    server: &Arc<Server>,
    has_done: impl Fn(&admin::NodeStatus) -> bool,
) -> Result<admin::ClusterStatusResponse, Status> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    loop {
        let status = server.status().await;
        match status.nodes.iter().find(|node| node.up && !has_done(node)).map(|node| node.node_id) {
            None => return Ok(status),
            Some(_) if Instant::now() < deadline => sleep(CHECK_INTERVAL).await,
            Some(node) => {
                return Err(Status::unavailable(format!(
                    "the change is stored, but node {node} does not follow it yet"
                )));
            }
        }
    }
}

impl Server {
    /// Publishes which version of the policy this node follows, and why it cannot.
    pub fn note_policy(&self, status: admin::PolicyStatus) {
        *self.policy_status.lock() = Some(status);
    }
}

impl AdminService {
    async fn stored_policy(&self) -> Result<Policy, Status> {
        self.require("policies", Rule::ClusterPolicy).await?;
        let rows = self.server.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        let cluster = tables::cluster(&rows).map_err(|fault| Status::internal(fault.to_string()))?;
        cluster.and_then(|cluster| cluster.policy).ok_or_else(|| Status::unavailable("the cluster has no policy yet"))
    }

    pub(super) async fn get_policy(
        &self,
        _request: admin::GetPolicyRequest,
    ) -> Result<admin::GetPolicyResponse, Status> {
        let Policy { version, sections, .. } = self.stored_policy().await?;
        Ok(admin::GetPolicyResponse { version, sections })
    }

    #[boxed]
    pub(super) async fn change_policy(
        &self,
        request: admin::ChangePolicyRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        let (put, mut policy) = (request.put.unwrap_or_default(), self.stored_policy().await?);
        if let Some(name) = put.sections.keys().find(|name| !SECTIONS.contains(&name.as_str())) {
            return Err(Status::invalid_argument(format!("[{name}] is no part of the policy")));
        }
        if leaves_standby(&policy, &put.sections) {
            let why = "backup.storage cannot change while a standby follows it: stop the standby, and run `everstep standby remove`";
            return Err(refused(why.into()));
        }
        policy.sections.extend(put.sections.clone());
        let mut file = Config::clone(&self.server.directory.live.file);
        file.auth.required = false;
        let tried = async {
            let wanted = file.with_policy(&policy.sections)?;
            wanted.check_policy().and_then(|()| wanted.check_audience())?;
            if let Some(node) =
                node_with_own_auth(&policy).filter(|_| !wanted.auth.required && put.sections.contains_key("auth"))
            {
                anyhow::bail!(
                    "the file of node {node} has `auth.required`: to switch authentication off, empty [auth] in the files"
                );
            }
            timeout(REQUEST_TIMEOUT, (self.try_policy)(self.server.clone(), wanted))
                .await
                .context("a storage does not answer")?
        };
        tried.await.map_err(|error| Status::invalid_argument(format!("nothing was changed: {error:#}")))?;
        commit(&self.server, policy_op::Kind::Put(put)).await?;
        let version = self.stored_policy().await?.version;
        let status =
            await_nodes(&self.server, |node| node.policy.as_ref().is_none_or(|its| its.version >= version)).await?;
        let mut errors = status.nodes.iter().filter_map(|node| Some((node.node_id, &node.policy.as_ref()?.error)));
        match errors.find(|(_, error)| !error.is_empty()) {
            Some((node, error)) => {
                Err(refused(format!("the policy is changed, but node {node} cannot follow it: {error}")))
            }
            None => Ok(admin::ChangeResponse::default()),
        }
    }
}
