//! Everstep's own concurrency limits: another Everstep cluster gets them, and Temporal has none.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::client::MIGRATION_CLIENT;
use statemachine::concurrency::{ACTIVITIES, DescribeConcurrencyRequest, Limit, UpdateConcurrencyRequest};

use crate::server::Failed;
use crate::settings::refusal;
use crate::{Migration, Report, Server};

/// Returns a queue's limits by workflow type, or `None` if the server knows no such limits.
async fn limits(server: &Server, queue: &str) -> Result<Option<BTreeMap<String, Limit>>, Failed> {
    let request = DescribeConcurrencyRequest {
        namespace: server.namespace.clone(),
        task_queue: queue.into(),
        key: None,
        limits_only: true,
    };
    let found = if server.is_everstep() { server.call_if_offered(request).await? } else { None };
    Ok(found.map(|found| {
        found.by_workflow_type.into_iter().filter_map(|(name, usage)| Some((name, usage.limit?))).collect()
    }))
}

/// Says what becomes of the limits of a source that is an Everstep cluster.
pub async fn report(migration: &Migration, report: &mut Report) -> Result<(), Failed> {
    for queue in BTreeSet::from_iter(migration.source.configured_queues().await?) {
        for name in limits(&migration.source, &queue).await?.unwrap_or_default().keys() {
            let subject =
                if name == ACTIVITIES { "the activities".into() } else { format!("the workflow type {name:?}") };
            let limit = format!("the concurrency limit for {subject} of the task queue {queue:?}");
            match migration.target.is_everstep() {
                true => report.note(format!(
                    "what is running at the cut will not count against {limit}; set it to 0 first, and let that end"
                )),
                false => report
                    .dropped(format!("{limit} ends: Temporal has no such limit, so all that waits can start at once")),
            }
        }
    }
    Ok(())
}

/// Returns whether a queue has different limits on two Everstep clusters.
pub async fn differs(Migration { source, target, .. }: &Migration, queue: &str) -> Result<bool, Failed> {
    let Some(wanted) = limits(source, queue).await? else { return Ok(false) };
    Ok(limits(target, queue).await?.is_some_and(|present| present != wanted))
}

/// Gives a queue of the target the limits that it has at the source. Returns the reason if the target refuses one.
pub async fn copy(Migration { source, target, .. }: &Migration, queue: &str) -> Result<Option<String>, Failed> {
    let Some(wanted) = limits(source, queue).await?.filter(|_| target.is_everstep()) else { return Ok(None) };
    let Some(present) = limits(target, queue).await? else {
        let is_new =
            |(name, limit): (&String, &Limit)| name != ACTIVITIES || limit.per_key.is_some() || !limit.keys.is_empty();
        return Ok(wanted
            .iter()
            .any(is_new)
            .then(|| "the target's version has no concurrency limits for keys and workflows".into()));
    };
    for name in present.keys().chain(wanted.keys()).filter(|name| wanted.get(*name) != present.get(*name)) {
        let request = UpdateConcurrencyRequest {
            namespace: target.namespace.clone(),
            task_queue: queue.into(),
            workflow_type: name.clone(),
            unset_all: true,
            set: wanted.get(name).cloned(),
            identity: MIGRATION_CLIENT.into(),
            ..Default::default()
        };
        if let Some(reason) = refusal(target.call(request).await)? {
            return Ok(Some(reason));
        }
    }
    Ok(None)
}
