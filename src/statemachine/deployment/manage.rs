//! Creates and deletes deployments and their versions, on the system shard.

use proto::Message;
use proto::everstep::deployment::v1::{
    Answer, Create, CreateVersion, DeleteVersion, Deployment, Op, Register, Routing, SetManager, UpdateMetadata,
    Version as VersionRow,
};
use proto::temporal::api::enums::v1::{ResourceExhaustedCause, WorkerDeploymentVersionStatus as Status};

use super::{polled, routing, version};
use crate::reject::{Decided, Limit, code};
use crate::{Context, Effect, QueueKey, Reject, Rule, TaskType, tables};

/// Maximum number of task queues in a deployment, counting each type of a queue. It grows with the limit of a version.
const QUEUES_MAX: usize = 1000;
/// Maximum number of task queues that one op registers beside its first.
pub const MORE_QUEUES_MAX: usize = 255;
/// Maximum number of versions on a task queue, over all deployments, before format 4.
const VERSIONS_PER_QUEUE_MAX: usize = 200;
/// Maximum size of a deployment's routing, which must fit into one log entry, and of a version's metadata.
const ROW_BYTES_MAX: usize = 512 << 10;

/// A deployment while an op is changing it.
pub(super) struct Loaded {
    pub(super) row: Deployment,
    pub(super) routing: Routing,
}

impl Loaded {
    pub(super) fn find(ctx: &Context<'_, '_>, op: &Op) -> Decided<Option<Self>> {
        let Some(row) = tables::deployment(ctx.txn, &op.namespace_id, &op.name)? else { return Ok(None) };
        let routing = tables::routing(ctx.txn, &op.namespace_id, &op.name)?.and_then(|stored| stored.routing);
        Ok(Some(Self { row, routing: routing.unwrap_or_default() }))
    }

    pub(super) fn require(ctx: &Context<'_, '_>, op: &Op) -> Decided<Self> {
        Ok(Self::find(ctx, op)?.ok_or_else(|| deployment_not_found(&op.name))?)
    }

    pub(super) fn find_or_new(ctx: &Context<'_, '_>, op: &Op) -> Decided<Self> {
        Self::find(ctx, op)?.map_or_else(|| Self::new(ctx, op), Ok)
    }

    fn new(ctx: &Context<'_, '_>, op: &Op) -> Decided<Self> {
        version::check_name(&op.name)?;
        if tables::namespace(ctx.txn, &op.namespace_id)?.is_none() {
            return Err(Reject::namespace_not_found(&op.namespace_id).into());
        }
        let max = op.limits.unwrap_or_default().deployments as usize;
        if tables::count_deployments(ctx.txn, &op.namespace_id, max)? >= max {
            return Err(at_limit(format!("reached maximum deployments in namespace ({max})")).into());
        }
        let (namespace_id, name) = (op.namespace_id.clone(), op.name.clone());
        let routing = Routing { namespace_id: namespace_id.clone(), name: name.clone(), ..Default::default() };
        // The token starts at the time, so that a token of a deleted deployment does not fit its successor.
        let row =
            Deployment { namespace_id, name, created: ctx.now, conflict_token: ctx.now as u64, ..Default::default() };
        Ok(Self { row, routing })
    }

    pub(super) fn version(&mut self, build_id: &str) -> Option<&mut VersionRow> {
        self.row.versions.iter_mut().find(|version| version.build_id == build_id)
    }

    pub(super) fn add_version(&mut self, ctx: &Context<'_, '_>, op: &Op, version: VersionRow) -> Decided<()> {
        let named = version::new(&op.name, &version.build_id);
        version::check(&named)?;
        let max = op.limits.unwrap_or_default().versions as usize;
        if self.row.versions.len() >= max {
            let named = version::dotted(&named);
            let text = format!(
                "cannot add version {named} since maximum number of versions ({max}) have been registered in the deployment"
            );
            return Err(at_limit(text).at_limit(Limit::DeploymentVersions).into());
        }
        self.row.versions.push(VersionRow { created: ctx.now, ..version });
        Ok(())
    }

    /// Records that a version polls task queues.
    pub(super) fn add_queues(&mut self, ctx: &Context<'_, '_>, op: &Op, register: &Register) -> Decided<()> {
        let Register { build_id, task_queue, .. } = register;
        let (is_compact, mut listed) = (ctx.has(Rule::CompactRouting), 0);
        for queue in queues_of(ctx, op, register)? {
            if !is_compact {
                listed = routing::QueueRouting::read(ctx.txn, &queue)?.listed();
            }
            polled::add(&mut self.routing, queue, build_id);
        }
        if is_compact {
            polled::compact(&mut self.routing);
        }
        // As on Temporal, the types of one task queue count once towards a version's limit.
        let names: std::collections::BTreeSet<_> =
            polled::queues(&self.routing, build_id).map(|queue| &queue.name).collect();
        let check = |what, count: usize, max: usize| {
            let text =
                || format!("cannot add task queue {task_queue} since the maximum number of {what} ({max}) is reached");
            (count <= max).then_some(()).ok_or_else(|| at_limit(text()))
        };
        let per_version = op.limits.unwrap_or_default().queues_per_version as usize;
        check("task queues in the version", names.len(), per_version)?;
        let queues_max = if is_compact { (per_version * 10).clamp(QUEUES_MAX, 5 * QUEUES_MAX) } else { QUEUES_MAX };
        let of_all_versions = check("task queues in the deployment", self.routing.queues.len(), queues_max)
            .and(check("versions on the task queue", listed + 1, VERSIONS_PER_QUEUE_MAX))
            .and(check("bytes in the deployment's routing", self.routing.encoded_len(), ROW_BYTES_MAX));
        Ok(of_all_versions.map_err(|full| full.at_limit(Limit::DeploymentVersions))?)
    }

    /// Refuses a change that is based on an outdated description. A request without a token is always accepted.
    pub(super) fn check_token(&self, token: &[u8]) -> Result<(), Reject> {
        match token.is_empty() || token == self.row.conflict_token.to_be_bytes() {
            true => Ok(()),
            false => Err(Reject::failed_precondition("conflict token mismatch")),
        }
    }

    pub(super) fn check_manager(&self, identity: &str) -> Result<(), Reject> {
        let manager = &self.row.manager;
        if manager.is_empty() || manager == identity {
            return Ok(());
        }
        Err(Reject::failed_precondition(format!(
            "ManagerIdentity '{manager}' is set and does not match user identity '{identity}'; to proceed, set your own \
             identity as the ManagerIdentity, remove the ManagerIdentity, or wait for the other client to do so"
        )))
    }

    /// Records who has changed the routing or the manager, and invalidates the conflict token.
    pub(super) fn modified_by(&mut self, identity: &str) {
        self.row.last_modifier = identity.into();
        self.row.conflict_token = self.row.conflict_token.wrapping_add(1);
    }

    pub(super) fn answer(&self) -> Answer {
        Answer { conflict_token: self.row.conflict_token, ..Default::default() }
    }

    pub(super) fn store(&self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        tables::put_deployment(ctx.txn, &self.row);
        routing::store(ctx, &self.row.namespace_id, &self.row.name, Some(&self.routing))
    }

    pub(super) fn delete(self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        let Deployment { namespace_id, name, versions, .. } = &self.row;
        for row in versions {
            tables::set_version_metadata(ctx.txn, namespace_id, &version::new(name, &row.build_id), None);
        }
        tables::delete_deployment(ctx.txn, &self.row);
        routing::store(ctx, namespace_id, name, None)
    }
}

pub fn deployment_not_found(name: &str) -> Reject {
    Reject::not_found(format!(
        "no Worker Deployment found with name '{name}'; does your Worker Deployment have pollers?"
    ))
}

pub fn version_not_found() -> Reject {
    Reject::not_found("Worker Deployment Version not found")
}

/// Returns whether a version or a task queue was refused because its deployment is full, which deleting an unused version can mend.
pub fn is_too_many_versions(reject: &Reject) -> bool {
    reject.limit() == Limit::DeploymentVersions
}

fn at_limit(message: String) -> Reject {
    Reject::resource_exhausted(ResourceExhaustedCause::WorkerDeploymentLimits, message)
}

pub(super) fn create(ctx: &mut Context<'_, '_>, op: &Op, create: &Create) -> Decided<Answer> {
    if let Some(existing) = Loaded::find(ctx, op)? {
        if create.request_id.is_empty() || existing.row.create_request_id != create.request_id {
            let text = format!("Worker Deployment with name {:?} already exists", op.name);
            return Err(Reject::new(code::ALREADY_EXISTS, text).into());
        }
        return Ok(existing.answer());
    }
    let mut new = Loaded::new(ctx, op)?;
    new.row.create_request_id.clone_from(&create.request_id);
    new.modified_by(&op.identity);
    new.store(ctx)?;
    Ok(new.answer())
}

pub(super) fn create_version(ctx: &mut Context<'_, '_>, op: &Op, create: &CreateVersion) -> Decided<()> {
    let mut deployment = Loaded::require(ctx, op)?;
    if let Some(existing) = deployment.version(&create.build_id) {
        if create.request_id.is_empty() || existing.create_request_id != create.request_id {
            let named = version::dotted(&version::new(&op.name, &create.build_id));
            let text = format!("Worker Deployment Version {named:?} already exists");
            return Err(Reject::new(code::ALREADY_EXISTS, text).into());
        }
        return Ok(());
    }
    let new = VersionRow {
        build_id: create.build_id.clone(),
        status: Status::Created as i32,
        create_request_id: create.request_id.clone(),
        last_modifier: op.identity.clone(),
        ..Default::default()
    };
    deployment.add_version(ctx, op, new)?;
    deployment.store(ctx)
}

fn queues_of(ctx: &Context<'_, '_>, op: &Op, register: &Register) -> Result<Vec<QueueKey>, Reject> {
    let more = if ctx.has(Rule::CompactRouting) { register.more.as_slice() } else { &[] };
    if more.len() > MORE_QUEUES_MAX {
        return Err(Reject::invalid_argument("too many task queues in one registration"));
    }
    let key = |(task_type, name): (i32, &String)| {
        let task_type =
            TaskType::from_number(task_type).ok_or_else(|| Reject::invalid_argument("unknown task queue type"))?;
        Ok(QueueKey { namespace_id: op.namespace_id.clone(), task_type, name: name.clone() })
    };
    let more = more.iter().map(|queue| (queue.task_type, &queue.name));
    [(register.task_type, &register.task_queue)].into_iter().chain(more).map(key).collect()
}

pub(super) fn register(ctx: &mut Context<'_, '_>, op: &Op, register: &Register) -> Decided<()> {
    let (build_id, queues) = (&register.build_id, queues_of(ctx, op, register)?);
    if let [only] = queues.as_slice()
        && routing::QueueRouting::read(ctx.txn, only)?.has(&version::new(&op.name, build_id))
    {
        return Ok(());
    }
    if register.is_refused && ctx.has(Rule::CompactRouting) {
        let mut deployment = Loaded::require(ctx, op)?;
        deployment.version(build_id).ok_or_else(version_not_found)?.refused_queue.clone_from(&register.task_queue);
        return deployment.store(ctx);
    }
    let mut deployment = Loaded::find_or_new(ctx, op)?;
    match deployment.version(build_id) {
        Some(row) if row.status() == Status::Created || queues.iter().any(|queue| queue.name == row.refused_queue) => {
            row.refused_queue.clear();
            if row.status() == Status::Created {
                row.set_status(Status::Inactive);
            }
        }

        Some(_) => {}
        None => {
            let new = VersionRow { build_id: build_id.clone(), status: Status::Inactive as i32, ..Default::default() };
            deployment.add_version(ctx, op, new)?;
        }
    }
    deployment.add_queues(ctx, op, register)?;
    deployment.store(ctx)
}

/// Sets or clears the manager. As on Temporal, anybody may take over: the manager guards against mistakes only.
pub(super) fn set_manager(ctx: &mut Context<'_, '_>, op: &Op, set: &SetManager) -> Decided<Answer> {
    let mut deployment = Loaded::require(ctx, op)?;
    let previous_manager = deployment.row.manager.clone();
    if previous_manager != set.manager || deployment.row.last_modifier != op.identity {
        deployment.check_token(&set.conflict_token)?;
        deployment.row.manager.clone_from(&set.manager);
        deployment.modified_by(&op.identity);
        deployment.store(ctx)?;
    }
    Ok(Answer { previous_manager, ..deployment.answer() })
}

pub(super) fn update_metadata(ctx: &mut Context<'_, '_>, op: &Op, update: &UpdateMetadata) -> Decided<()> {
    let mut deployment = Loaded::find(ctx, op)?.ok_or_else(version_not_found)?;
    deployment.version(&update.build_id).ok_or_else(version_not_found)?.last_modifier.clone_from(&op.identity);
    let version = version::new(&op.name, &update.build_id);
    let mut metadata = tables::version_metadata(ctx.txn, &op.namespace_id, &version)?.unwrap_or_default();
    metadata.entries.extend(update.upsert.clone());
    for key in &update.remove {
        metadata.entries.remove(key);
    }
    if metadata.encoded_len() > ROW_BYTES_MAX {
        let text = format!("the metadata of a version cannot exceed {ROW_BYTES_MAX} bytes");
        return Err(Reject::invalid_argument(text).into());
    }
    tables::set_version_metadata(ctx.txn, &op.namespace_id, &version, Some(&metadata));
    deployment.store(ctx)
}

pub(super) fn delete_version(ctx: &mut Context<'_, '_>, op: &Op, delete: &DeleteVersion) -> Decided<()> {
    let Some(mut deployment) = Loaded::find(ctx, op)? else { return Ok(()) };
    let Some(status) = deployment.version(&delete.build_id).map(|row| row.status()) else { return Ok(()) };
    let version = version::new(&op.name, &delete.build_id);
    let obstacle = match status {
        Status::Current | Status::Ramping => Some("it is current or ramping"),
        _ if !delete.skip_drainage && (status == Status::Draining || delete.has_pinned_workflows) => {
            Some("it is draining")
        }
        _ => delete.has_pollers.then_some("it has active pollers"),
    };
    if let Some(obstacle) = obstacle {
        let text = format!("version '{}' cannot be deleted since {obstacle}", version::text(&version));
        return Err(Reject::failed_precondition(text).into());
    }
    // The server, which has no identity, makes room for new versions whoever the manager is.
    if !op.identity.is_empty() {
        deployment.check_manager(&op.identity)?;
        deployment.row.last_modifier.clone_from(&op.identity);
    }
    deployment.row.versions.retain(|row| row.build_id != delete.build_id);
    if ctx.has(Rule::CompactRouting) {
        let queues = polled::keys(&deployment.routing, &delete.build_id).map(|queue| queue.for_version(Some(&version)));
        ctx.txn.effect(Effect::VersionDeleted(queues.collect()));
    }
    polled::remove(&mut deployment.routing, &delete.build_id);
    tables::set_version_metadata(ctx.txn, &op.namespace_id, &version, None);
    deployment.store(ctx)
}

pub(super) fn delete(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<()> {
    match Loaded::find(ctx, op)? {
        Some(deployment) if deployment.row.versions.is_empty() => deployment.delete(ctx),
        Some(_) => Err(Reject::failed_precondition("deployment has versions, can't be deleted").into()),
        None => Ok(()),
    }
}

pub(super) fn purge(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<()> {
    match Loaded::find(ctx, op)? {
        Some(deployment) if tables::namespace(ctx.txn, &op.namespace_id)?.is_none() => deployment.delete(ctx),
        _ => Ok(()),
    }
}
