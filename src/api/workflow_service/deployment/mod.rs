//! Worker deployments: the RPCs that change them (`change`) and describe them (`describe`), and the registration of
//! a version by its workers' polls (`registration`).

pub mod change;
pub mod describe;
mod eviction;
mod registration;

use std::time::Duration;

use everstep_cluster::SYSTEM_SHARD;
use everstep_raft::ReadView;
use everstep_reads::requests::CountOtherRoutings;
use proto::everstep::deployment::v1::op::Kind;
use proto::everstep::deployment::v1::{Limits, Op};
use proto::everstep::migration_service::v1::ImportedDeployment;
use proto::temporal::api::deployment::v1::WorkerDeploymentOptions;
pub use registration::{Registrations, register};
use statemachine::deployment::route::{Routes, Stored};
use statemachine::deployment::routing::QueueRouting;
use statemachine::deployment::{Version, is_too_many_versions, polled, version};
use statemachine::op::answer;
use statemachine::{QueueKey, Reject, Rule, op, tables};
use tokio::time::{Instant, sleep};

use crate::errors::ApiError;
use crate::frontend::Frontend;

/// How long a change waits for all data shards to have the new routing. After that it returns, and they follow later.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
const COPY_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A deployment, and the caller who wants to change it.
#[derive(Clone, Copy)]
struct Changer<'r> {
    frontend: &'r Frontend,
    namespace_id: &'r str,
    name: &'r str,
    identity: &'r str,
    deadline: Instant,
}

impl<'r> Changer<'r> {
    /// Commits a change, and waits until the data shards have it.
    async fn commit(self, kind: Kind) -> Result<answer::Kind, ApiError> {
        let answer = self.propose_or_make_room(kind).await?;
        await_copies(self.frontend, self.namespace_id, self.name, self.deadline.min(Instant::now() + COPY_TIMEOUT))
            .await;
        Ok(answer)
    }

    /// Proposes a change, and waits for a turn only if the deployment has no room for it.
    async fn propose_or_make_room(self, kind: Kind) -> Result<answer::Kind, ApiError> {
        match self.propose(kind.clone()).await {
            Err(ApiError::Reject(full)) if is_too_many_versions(&full) => {
                self.propose_with_room(kind, &self.turn().await?).await
            }
            answer => answer,
        }
    }

    /// Proposes a change. While the deployment has no room for it, deletes unused versions.
    async fn propose_with_room(self, kind: Kind, _turn: &registration::Turn<'r>) -> Result<answer::Kind, ApiError> {
        let kept = if let Kind::Register(register) = &kind { register.build_id.as_str() } else { "" };
        loop {
            match self.propose(kind.clone()).await {
                Err(ApiError::Reject(full)) if is_too_many_versions(&full) => {
                    if !eviction::delete_unused_version(self, kept).await? {
                        return Err(full.into());
                    }
                }
                answer => return answer,
            }
        }
    }

    async fn propose(self, kind: Kind) -> Result<answer::Kind, ApiError> {
        self.frontend.require("worker deployments", Rule::WorkerDeployments)?;
        let settings = &self.frontend.live.by_id(self.namespace_id).deployments;
        let limits = Limits {
            deployments: settings.per_namespace,
            versions: settings.versions,
            queues_per_version: settings.queues_per_version,
        };
        let op = Op {
            namespace_id: self.namespace_id.into(),
            name: self.name.into(),
            identity: self.identity.into(),
            limits: Some(limits),
            kind: Some(kind),
        };
        Ok(self.frontend.configure(self.namespace_id, op::op::Kind::Deployment(op), self.deadline).await?.answer)
    }
}

/// Replaces a deployment with its copy from another server.
pub async fn import(
    frontend: &Frontend,
    namespace_id: &str,
    imported: ImportedDeployment,
    deadline: Instant,
) -> Result<(), ApiError> {
    let changer = Changer { frontend, namespace_id, name: &imported.name, identity: "", deadline };
    changer.commit(Kind::Import(imported.import.unwrap_or_default())).await.map(drop)
}

/// Waits until every data shard has the deployment's latest routing, and returns whether they have. A shard without a
/// leader counts as one that has not.
async fn await_copies(frontend: &Frontend, namespace_id: &str, name: &str, until: Instant) -> bool {
    loop {
        match is_copied(frontend, namespace_id, name, until).await {
            Ok(false) if Instant::now() < until => sleep(COPY_CHECK_INTERVAL).await,
            is_copied => return is_copied.unwrap_or(false),
        }
    }
}

/// Returns whether every data shard has the deployment's latest routing.
async fn is_copied(frontend: &Frontend, namespace_id: &str, name: &str, deadline: Instant) -> Result<bool, ApiError> {
    let routing = tables::routing(&local_rows(frontend)?, namespace_id, name)?.and_then(|stored| stored.routing);
    let search = CountOtherRoutings { namespace_id: namespace_id.into(), name: name.into(), routing };
    Ok(frontend.search(search, deadline).await?.value == 0)
}

/// Returns a task queue's versions, as this node's replica of the system shard has them.
pub fn routing_of(frontend: &Frontend, queue: &QueueKey) -> Result<QueueRouting, ApiError> {
    let rows = local_rows(frontend)?;
    Ok(Stored(&rows).routing(&queue.namespace_id, queue.task_type, &queue.name)?)
}

/// Returns the versions whose workers have polled a task queue.
pub fn versions_of(frontend: &Frontend, queue: &QueueKey) -> Result<Vec<Version>, ApiError> {
    Ok(routing_of(frontend, queue)?.versions(&local_rows(frontend)?, &queue.namespace_id)?)
}

fn local_rows(frontend: &Frontend) -> Result<ReadView, ApiError> {
    Ok(frontend.router.directory.local(SYSTEM_SHARD).ok_or_else(|| frontend.router.not_ready())?)
}

/// Validates what a worker says about its version, and returns the version.
pub fn version_of_worker(
    frontend: &Frontend,
    options: Option<&WorkerDeploymentOptions>,
) -> Result<Option<Version>, Reject> {
    let Some(given) = options else { return Ok(None) };
    crate::validate::length("DeploymentName", &given.deployment_name)?;
    let Some(version) = version::of_worker(frontend.router.directory.format(), options) else { return Ok(None) };
    if version.deployment_name.is_empty() || version.build_id.is_empty() {
        return Err(Reject::invalid_argument(
            "Both deployment name and build id must be set when versioning is enabled.",
        ));
    }
    version::check(&version)?;
    Ok(Some(version))
}

/// Returns the version that a request names, in the current field or else in the deprecated one.
fn named_version(given: Option<&Version>, dotted: &str) -> Result<Version, Reject> {
    let version = match given {
        Some(version) => version.clone(),
        None if dotted.is_empty() => return Err(Reject::invalid_argument("deployment version cannot be empty")),
        None => version::parse_dotted(dotted)?,
    };
    version::check(&version).map(|()| version)
}

/// Returns the task queues that a version's workers have polled.
fn queues_of(rows: &dyn statemachine::Kv, namespace_id: &str, version: &Version) -> Result<Vec<QueueKey>, ApiError> {
    let routing = tables::routing(rows, namespace_id, &version.deployment_name)?.and_then(|stored| stored.routing);

    Ok(polled::keys(&routing.unwrap_or_default(), &version.build_id).collect())
}
