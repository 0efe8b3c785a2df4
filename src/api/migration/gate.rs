//! Closes a namespace to workers and to clients' writes while it is imported or exported. Reads pass.
//!
//! During an import, requests wait for its end. So the workers and clients that have been pointed here go on at once
//! when the namespace opens, instead of after their own backoff. They also wait while a recovered shard may have the
//! runs from before an export, because it deletes those with whatever was written to them.

use std::time::Duration;

use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::schedule::v1::SchedulePatch;
use statemachine::state::migration::Stage;
use statemachine::system::sweep::may_have_older_runs;
use statemachine::{Reject, migration};
use tokio::time::{Instant, sleep};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{Frontend, Namespace, name_of, namespace_error};

/// Longest wait for the end of an import, and how long before the client's deadline it ends.
const WAIT_MAX: Duration = Duration::from_secs(20);
const TIME_BUFFER: Duration = Duration::from_millis(500);
/// Longest wait of a poll, which a worker that shuts down has to sit out.
const POLL_WAIT_MAX: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Name prefixes of the RPCs that change nothing durable and need no worker.
const HARMLESS: &[&str] = &["Count", "Describe", "Get", "List", "Scan", "RecordWorkerHeartbeat", "ShutdownWorker"];
/// Workers' polls, which wait in [`opens`]. They get no error, because SDKs cannot shut down while they retry a poll.
const POLLS: &[&str] = &["PollActivityTaskQueue", "PollNexusTaskQueue", "PollWorkflowTaskQueue"];
/// RPCs with which the migration itself changes a closed namespace.
const OF_MIGRATION: &[&str] = &["AddSearchAttributes", "PatchSchedule", "UpdateConcurrency", "UpdateTaskQueueConfig"];

/// Lets the RPC `method` pass, or refuses it. Returns the namespace as it is after a wait.
pub async fn pass<T>(
    frontend: &Frontend,
    call: &Call<T>,
    method: &str,
    namespace: Namespace,
) -> Result<Namespace, ApiError> {
    let is_harmless = HARMLESS.iter().any(|prefix| method.starts_with(prefix));
    // An exported namespace leaves its archive behind.
    if is_harmless
        || method.ends_with("Archive")
        || (call.client_name == MIGRATION_CLIENT && OF_MIGRATION.contains(&method))
    {
        return Ok(namespace);
    }
    if POLLS.contains(&method) && namespace.migration.is_none_or(|migration| migration.stage() != Stage::HistoryFiles) {
        return Ok(namespace);
    }
    // SDKs write back what they have read. After a wait, that would be the state of an earlier copy, or the migration's pause.
    let is_moving =
        namespace.migration.is_some_and(|migration| matches!(migration.stage(), Stage::Copying | Stage::Sealed));
    if method == "UpdateSchedule" && is_moving && call.client_name != MIGRATION_CLIENT {
        let why = format!(
            "the namespace {:?} is closed by a migration: read the schedule again once it is open",
            name_of(&namespace)
        );
        return Err(Reject::failed_precondition(why).into());
    }
    let namespace = await_import(frontend, call, namespace).await?;
    let name = name_of(&namespace);
    match namespace.migration.map(|migration| migration.stage()) {
        None => Ok(namespace),
        Some(Stage::HistoryFiles) => Err(Reject::failed_precondition(format!(
            "the namespace {name:?} holds history files, and can only be read"
        ))
        .into()),
        Some(_) => Err(sealed(name)),
    }
}

/// Refuses all but a pause of a sealed namespace's schedule, as the command of 0.3.0 sends it. Anything else is a late request of an earlier migration.
pub fn pass_patch(namespace: &Namespace, patch: &SchedulePatch) -> Result<(), ApiError> {
    match migration::is_sealed(namespace)
        && *patch != (SchedulePatch { pause: patch.pause.clone(), ..Default::default() })
    {
        true => Err(sealed(name_of(namespace))),
        false => Ok(()),
    }
}

fn sealed(name: &str) -> ApiError {
    ApiError::Unavailable(format!("the namespace {name:?} is sealed for an export to another server"))
}

/// Waits until the namespace is no longer being imported.
pub async fn await_import<T>(
    frontend: &Frontend,
    call: &Call<T>,
    mut namespace: Namespace,
) -> Result<Namespace, ApiError> {
    let until = call.until(WAIT_MAX);
    while is_being_imported(frontend, &namespace) {
        let name = name_of(&namespace);
        if Instant::now() + TIME_BUFFER >= until {
            return Err(ApiError::Unavailable(format!("the namespace {name:?} is being imported")));
        }
        sleep(CHECK_INTERVAL).await;
        namespace = frontend.namespaces.by_name(name).await.map_err(|error| namespace_error(error, name))?;
    }
    Ok(namespace)
}

/// Returns whether an import is unfinished, or a recovered shard may have yet to learn of it.
pub fn is_being_imported(frontend: &Frontend, namespace: &Namespace) -> bool {
    namespace.migration.is_some_and(|migration| matches!(migration.stage(), Stage::Copying | Stage::Waking))
        || namespace.import_epoch != 0 && may_have_older_runs(namespace, frontend.router.directory.lost_at())
}

/// Holds a poll while its namespace is closed. Returns whether the namespace is open.
pub async fn opens(frontend: &Frontend, namespace: &Namespace, until: Instant) -> bool {
    let until = until.min(Instant::now() + POLL_WAIT_MAX);
    while Instant::now() + CHECK_INTERVAL < until {
        sleep(CHECK_INTERVAL).await;
        if frontend.namespaces.by_id(&namespace.id).await.is_ok_and(|now| now.migration.is_none()) {
            return true;
        }
    }
    false
}

/// Returns whether the namespace was sealed while a poll was waiting, which must then get no task.
pub async fn has_closed(frontend: &Frontend, namespace: &Namespace, since: Instant) -> bool {
    since.elapsed() >= CHECK_INTERVAL
        && frontend.namespaces.by_id(&namespace.id).await.is_ok_and(|now| now.migration.is_some())
}
