//! The server's side of `everstep import` and `everstep export`: a gRPC service of its own, the gate that closes a
//! namespace during its migration (`gate`), and the task tokens of the server that it came from (`foreign_token`).

pub(super) mod foreign_token;
pub(super) mod gate;
mod messages;
pub(super) mod same_cluster;
mod schedules;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::client::CLUSTER_HEADER;
use everstep_cluster::{Consistency, SYSTEM_SHARD, Target};
use everstep_reads::requests::{GetCopies, GetLastOutcome, GetSchedule, GetStandalone};
use proto::everstep::migration::v1::Op;
use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration_service::v1::import_request::Item;
use proto::everstep::migration_service::v1::migration_service_server::{self, SERVICE_NAME};
use proto::everstep::migration_service::v1::{
    ChangeMigrationRequest, ChangeMigrationResponse, GetCopiesRequest, GetCopiesResponse, GetMigrationRequest,
    GetMigrationResponse, GetStandaloneRequest, GetStandaloneResponse, ImportRequest, ImportResponse,
    ResumeScheduleRequest, ResumeScheduleResponse, SuspendScheduleRequest, SuspendScheduleResponse,
};
use proto::temporal::api::common::v1::Callback;
use proto::temporal::api::namespace::v1::NamespaceInfo;
use statemachine::archive::settings::is_enabled;
use statemachine::op::op::Kind as OpKind;
use statemachine::op::{NamespaceMetadata, answer};
use statemachine::state::migration::Stage;
use statemachine::state::{self};
use statemachine::system::sweep;
use statemachine::{Reject, Rule, migration, tables};
use tonic::{Request, Response, Status};

use super::call::Call;
use super::errors::ApiError;
use super::frontend::{CALL_TIMEOUT, Frontend, namespace_metadata};
use super::serve::answer;
use super::validate;
use super::workflow_service::{archive, deployment, schedule};

/// Maximum number of runs in one GetCopies request.
const COPIES_MAX: usize = 1000;
/// Longest wait of one request for messages, or for the nodes and the backup that lack a seal.
const WAIT_MAX: Duration = Duration::from_secs(10);

pub struct MigrationService(pub Arc<Frontend>);

/// Only the changes of a migration's stage and of schedules are audited, because an import makes a request for every run.
#[tonic::async_trait]
impl migration_service_server::MigrationService for MigrationService {
    async fn get_migration(
        &self,
        request: Request<GetMigrationRequest>,
    ) -> Result<Response<GetMigrationResponse>, Status> {
        let has_cluster_header = request.metadata().contains_key(CLUSTER_HEADER);
        let found =
            get(&self.0, Call::new(request)).await.map(|found| GetMigrationResponse { has_cluster_header, ..found });
        same_cluster::name(&self.0, answer(None, found)?)
    }

    async fn change_migration(
        &self,
        request: Request<ChangeMigrationRequest>,
    ) -> Result<Response<ChangeMigrationResponse>, Status> {
        let mut call = Call::new(request);
        call.message.step = step(call.message.op.as_ref()).unwrap_or_default().into();
        answer(self.0.record(SERVICE_NAME, &call), change(&self.0, call).await)
    }

    async fn get_copies(&self, request: Request<GetCopiesRequest>) -> Result<Response<GetCopiesResponse>, Status> {
        answer(None, copies(&self.0, Call::new(request)).await)
    }

    async fn get_standalone(
        &self,
        request: Request<GetStandaloneRequest>,
    ) -> Result<Response<GetStandaloneResponse>, Status> {
        answer(None, standalone(&self.0, Call::new(request)).await)
    }

    async fn import(&self, request: Request<ImportRequest>) -> Result<Response<ImportResponse>, Status> {
        answer(None, import(&self.0, Call::new(request)).await.map(|()| ImportResponse {}))
    }

    async fn suspend_schedule(
        &self,
        request: Request<SuspendScheduleRequest>,
    ) -> Result<Response<SuspendScheduleResponse>, Status> {
        let call = Call::new(request);
        answer(
            self.0.record(SERVICE_NAME, &call),
            schedules::suspend(&self.0, call).await.map(|()| SuspendScheduleResponse {}),
        )
    }

    async fn resume_schedule(
        &self,
        request: Request<ResumeScheduleRequest>,
    ) -> Result<Response<ResumeScheduleResponse>, Status> {
        let call = Call::new(request);
        answer(
            self.0.record(SERVICE_NAME, &call),
            schedules::resume(&self.0, call).await.map(|()| ResumeScheduleResponse {}),
        )
    }
}

/// Returns the name of an op that changes a migration's stage, or `None` for any other op.
fn step(op: Option<&Op>) -> Option<&'static str> {
    match op?.kind.as_ref()? {
        Kind::BeginImport(_) => Some("BeginImport"),
        Kind::RecordCopy(_) => Some("RecordCopy"),
        Kind::FinishImport(_) => Some("FinishImport"),
        Kind::UndoImport(_) => Some("UndoImport"),
        Kind::Claim(_) => Some("Claim"),
        Kind::Seal(_) => Some("Seal"),
        Kind::Unseal(_) => Some("Unseal"),
        Kind::PutRun(_) | Kind::RemoveRun(_) | Kind::PutSchedule(_) | Kind::RemoveSchedule(_) | Kind::Wake(_) => None,
        Kind::PutStandalone(_) | Kind::RemoveStandalone(_) => None,
    }
}

fn authorize<T>(frontend: &Frontend, call: &Call<T>, namespace: &str) -> Result<(), ApiError> {
    frontend.authorize(call, "")?;
    validate::namespace_name(namespace)?;
    frontend.require("imports and exports", Rule::Migration)
}

/// Reads a namespace's latest row, because the importer acts on its stage.
async fn find<T>(frontend: &Frontend, call: &Call<T>, name: &str) -> Result<Option<state::Namespace>, ApiError> {
    authorize(frontend, call, name)?;
    let rows = frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
    Ok(tables::namespace_by_name(&rows, name)?)
}

async fn get(frontend: &Frontend, call: Call<GetMigrationRequest>) -> Result<GetMigrationResponse, ApiError> {
    let namespace = find(frontend, &call, &call.message.namespace).await?;
    check_callbacks(frontend, &call.message.callbacks)?;
    let mut queues = Vec::new();
    if let Some(namespace) = namespace.as_ref().filter(|_| call.message.with_queues) {
        let rows = frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?;
        queues.extend(tables::queue_configs(&rows, Some(&namespace.id), usize::MAX)?.into_iter().map(|row| row.name));
    }
    let mut lacking = Vec::new();
    if call.message.with_lacking {
        let is_sealed = namespace.as_ref().is_some_and(migration::is_sealed);
        lacking = frontend.server.await_all_copies(is_sealed, call.until(WAIT_MAX)).await?;
    }
    let mut messages = None;
    if let Some(namespace) = namespace.as_ref().filter(|_| call.message.with_messages) {
        let (until, deadline) = (call.until(WAIT_MAX), call.until(WAIT_MAX + CALL_TIMEOUT));
        messages = Some(messages::await_delivery(frontend, namespace, until, deadline).await?);
    }
    let (deadline, request) = (call.until(CALL_TIMEOUT), call.message);
    let config = frontend.live.of(&request.namespace);
    if let Some(mut put) = request.schedule {
        let info = Some(NamespaceInfo { name: request.namespace, ..Default::default() });
        let planned =
            Arc::new(state::Namespace { info, search_attributes: request.search_attributes, ..Default::default() });
        schedule::check_imported(frontend, &planned, &mut put, deadline).await?;
    }
    let mut last_outcome = None;
    if let Some(namespace) = namespace.as_ref().filter(|_| !request.last_outcome_of.is_empty()) {
        let read = GetLastOutcome { namespace_id: namespace.id.clone(), schedule_id: request.last_outcome_of.clone() };
        last_outcome = Some(frontend.read(&namespace.id, &request.last_outcome_of, read, deadline).await?);
    }
    let mut backfills = 0;
    if let Some(namespace) = namespace.as_ref().filter(|_| !request.backfills_of.is_empty()) {
        let read = GetSchedule { namespace_id: namespace.id.clone(), schedule_id: request.backfills_of.clone() };
        backfills = frontend.read(&namespace.id, &request.backfills_of, read, deadline).await?.backfills;
    }
    Ok(GetMigrationResponse {
        backfills,
        has_cluster_header: false,
        namespace,
        limits: Some(config.core_limits().to_proposal()),
        queues,
        settings: everstep_base::config::live::changed(&config),
        message_bytes_max: config.request_bytes() as u64,
        last_outcome,
        archive_uri: archive_uri(frontend).unwrap_or_default(),
        lost_at: Some(lost_at(frontend)?),
        lacking,
        messages,
        format: frontend.router.directory.format().number(),
    })
}

/// Returns when a shard last lost entries. Before format 4 only the data shards record that, and every node has them all.
fn lost_at(frontend: &Frontend) -> Result<i64, ApiError> {
    let directory = &frontend.router.directory;
    let replicas = directory.data_shards().into_iter().chain([SYSTEM_SHARD]).filter_map(|shard| directory.local(shard));
    Ok(replicas.map(|rows| sweep::lost_at(&rows)).try_fold(0, |latest, time| time.map(|time| time.max(latest)))?)
}

/// Returns where an imported namespace can go on archiving.
fn archive_uri(frontend: &Frontend) -> Option<String> {
    frontend.archive.get().uri().filter(|_| frontend.has(Rule::Archival))
}

async fn change(frontend: &Frontend, call: Call<ChangeMigrationRequest>) -> Result<ChangeMigrationResponse, ApiError> {
    let (name, mut op) = (&call.message.namespace, call.message.op.clone().unwrap_or_default());
    let found = find(frontend, &call, name).await?;
    step(Some(&op)).ok_or_else(|| Reject::invalid_argument("this is no change of a migration's stage"))?;
    op.namespace = Some(match (&mut op.kind, found) {
        (Some(Kind::BeginImport(begin)), _) => {
            name.clone_into(&mut begin.info.get_or_insert_default().name);
            let retention = begin.config.as_ref().and_then(|config| config.workflow_execution_retention_ttl.as_ref());
            validate::namespace::retention(retention, &frontend.live.cluster().limits)?;
            let kept = begin.config.clone().filter(|config| is_enabled(config) && !begin.history_files);
            let kept = kept.filter(|_| archive_uri(frontend).is_some()).unwrap_or_default();
            begin.archive_root = archive::prepare(frontend, None, &kept, call.until(CALL_TIMEOUT)).await?;
            NamespaceMetadata::default()
        }
        // The source may have served since the last pass.
        (Some(Kind::Seal(seal)), Some(row)) if seal.cut && row.migration.is_none() => {
            return Err(
                Reject::failed_precondition("the namespace has been reopened, so it cannot be handed over").into()
            );
        }
        (_, found) => namespace_metadata(&found.ok_or_else(|| Reject::namespace_not_found(name))?),
    });
    let done = frontend.propose_to_system(OpKind::Migration(op), call.until(CALL_TIMEOUT)).await?;
    frontend.await_limits_of(name, call.until(CALL_TIMEOUT)).await;
    match done.answer {
        answer::Kind::Namespace(changed) => Ok(ChangeMigrationResponse { namespace: changed.namespace }),
        _ => Err(ApiError::Internal("unexpected answer to a change of a migration")),
    }
}

async fn copies(frontend: &Frontend, call: Call<GetCopiesRequest>) -> Result<GetCopiesResponse, ApiError> {
    let (request, deadline) = (&call.message, call.until(CALL_TIMEOUT));
    let namespace = find(frontend, &call, &request.namespace).await?;
    let id = namespace.ok_or_else(|| Reject::namespace_not_found(&request.namespace))?.id;
    if request.runs.len() > COPIES_MAX {
        return Err(Reject::invalid_argument(format!("a request names at most {COPIES_MAX} runs")).into());
    }
    let mut by_shard = BTreeMap::<u32, Vec<usize>>::new();
    for (position, run) in request.runs.iter().enumerate() {
        let target = Target::Workflow { namespace_id: &id, workflow_id: &run.workflow_id };
        by_shard.entry(frontend.router.directory.shard_of(target)).or_default().push(position);
    }
    let (mut copies, mut signal_request_ids) = (BTreeMap::new(), Vec::new());
    for (shard, positions) in by_shard {
        let runs = positions.iter().map(|position| request.runs[*position].clone()).collect();
        let read =
            GetCopies { namespace_id: id.clone(), runs, with_signals: request.with_signals && positions.contains(&0) };
        let found = frontend.router.fetch(Target::Shard(shard), read, Consistency::Linearizable, deadline).await?;
        copies.extend(positions.into_iter().zip(found.runs));
        signal_request_ids.extend(found.signal_request_ids);
    }
    Ok(GetCopiesResponse { runs: copies.into_values().collect(), signal_request_ids })
}

async fn standalone(frontend: &Frontend, call: Call<GetStandaloneRequest>) -> Result<GetStandaloneResponse, ApiError> {
    let (request, named) = (&call.message, call.message.named.clone().unwrap_or_default());
    let namespace = find(frontend, &call, &request.namespace).await?;
    let id = namespace.ok_or_else(|| Reject::namespace_not_found(&request.namespace))?.id;
    let read = GetStandalone { namespace_id: id.clone(), named: Some(named.clone()), with_rows: request.with_rows };
    frontend.read(&id, &named.id, read, call.until(CALL_TIMEOUT)).await
}

async fn import(frontend: &Frontend, call: Call<ImportRequest>) -> Result<(), ApiError> {
    let (name, deadline) = (call.message.namespace.clone(), call.until(CALL_TIMEOUT));
    authorize(frontend, &call, &name)?;
    let (epoch, claim) = (call.message.epoch, call.message.claim);
    let is_overtaken = |row: &state::Namespace| claim.zip(row.migration).is_some_and(|(claim, it)| claim != it.claim);
    let stage =
        |row: &state::Namespace| row.migration.filter(|_| row.import_epoch == epoch).map(|migration| migration.stage());
    // The shard refuses a copy after the import's end, so the local row will do unless it is older than the import.
    let namespace = match frontend.namespaces.by_name(&name).await {
        Ok(row) if stage(&row).is_some() && !is_overtaken(&row) && matches!(call.message.item, Some(Item::Run(_))) => {
            row
        }
        _ => Arc::new(find(frontend, &call, &name).await?.ok_or_else(|| Reject::namespace_not_found(&name))?),
    };
    let mut metadata = namespace_metadata(&namespace);
    match stage(&namespace) {
        // The item may be older than what the other command's last pass has copied.
        Some(Stage::Copying) if is_overtaken(&namespace) => {
            return Err(Reject::failed_precondition("another `copy`, `finish` or `undo` has begun meanwhile").into());
        }
        Some(Stage::Copying) => {}
        Some(Stage::HistoryFiles) => metadata.retention = 0,
        Some(Stage::Waking | Stage::Sealed) | None => return Err(migration::not_importing(&name).into()),
    }
    let item = call.message.item.ok_or_else(|| Reject::invalid_argument("the request has nothing to import"))?;
    check_callbacks(frontend, &migration::waiting_callbacks(&item))?;
    let (id, kind) = match item {
        Item::Run(put) => (put.workflow_id.clone(), Kind::PutRun(put)),
        Item::RemovedRun(remove) => (remove.workflow_id.clone(), Kind::RemoveRun(remove)),
        Item::Schedule(mut put) => {
            schedule::check_imported(frontend, &namespace, &mut put, deadline).await?;
            (put.schedule_id.clone(), Kind::PutSchedule(put))
        }
        Item::RemovedSchedule(remove) => (remove.schedule_id.clone(), Kind::RemoveSchedule(remove)),
        Item::Standalone(put) => {
            (migration::standalone::identify(&put).unwrap_or_default().0.id, Kind::PutStandalone(put))
        }
        Item::RemovedStandalone(named) => (named.id.clone(), Kind::RemoveStandalone(named)),
        Item::Deployment(imported) => return deployment::import(frontend, &namespace.id, imported, deadline).await,
    };
    validate::required("Id", &id)?;
    metadata.search_attributes.clear();
    let op = Op { namespace: Some(metadata), epoch, kind: Some(kind) };
    frontend.propose(&namespace.id, &id, OpKind::Migration(op), deadline).await.map(drop)
}

/// Refuses callbacks to an address which this cluster may not call.
fn check_callbacks(frontend: &Frontend, all: &[Callback]) -> Result<(), Reject> {
    let allowed = &frontend.config.callbacks.allowed_addresses;
    all.iter().try_for_each(|callback| validate::callback::callbacks(&mut [callback.clone()], allowed))
}
