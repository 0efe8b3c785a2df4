//! Closed workflows are archived through faults, a bucket that half works, splits and restores. Retention deletes each a few
//! seconds after its end, and its history must then be the one that the cluster had.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use everstep_backup::RestoreOptions;
use proto::Message;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{ArchivalState, HistoryEventFilterType};
use proto::temporal::api::namespace::v1::NamespaceConfig;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::archive::archive_service_client::ArchiveServiceClient;
use statemachine::archive::{EraseFromArchiveRequest, PruneArchiveRequest, VerifyArchiveRequest, day_of};
use statemachine::testing::harness::START;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::failover;
use super::growth::{begin_splits, come_to_rest};
use super::mishaps::{backup_catches_up, episode};
use crate::checks;
use crate::faults::{self, Fault};
use crate::load::{self, Load};
use crate::operator::{bring_up, channel, eventually, seconds, within};
use crate::site::{API_PORT, Site};
use crate::workers::{CALL_SECONDS, NAMESPACE, client};
use crate::world::{self, percent, pick, require};

const RETENTION: Duration = Duration::from_secs(3);

/// The encoded histories of closed orders, as they were first read.
type Seen = Rc<RefCell<BTreeMap<String, Vec<u8>>>>;

async fn enable(site: &Site) {
    let config = NamespaceConfig {
        workflow_execution_retention_ttl: RETENTION.try_into().ok(),
        history_archival_state: ArchivalState::Enabled.into(),
        ..Default::default()
    };
    let request =
        service::UpdateNamespaceRequest { namespace: NAMESPACE.into(), config: Some(config), ..Default::default() };
    let update = async || within(CALL_SECONDS, client(pick(&site.nodes)).update_namespace(request.clone())).await;
    eventually(30, "progress", async || update().await.map_err(|error| error.to_string())).await;
}

async fn history(
    node: u64,
    id: &str,
    skip_archival: bool,
) -> Result<service::GetWorkflowExecutionHistoryResponse, Status> {
    let request = service::GetWorkflowExecutionHistoryRequest {
        namespace: NAMESPACE.into(),
        execution: Some(WorkflowExecution { workflow_id: id.into(), ..Default::default() }),
        history_event_filter_type: HistoryEventFilterType::AllEvent.into(),
        skip_archival,
        ..Default::default()
    };
    within(CALL_SECONDS, client(node).get_workflow_execution_history(request)).await
}

/// Reads each order's history from the cluster as soon as the order has closed.
fn watch(site: &Site, load: &Rc<Load>) -> Seen {
    let seen = Seen::default();
    let (nodes, load, shared) = (site.nodes.clone(), load.clone(), seen.clone());
    spawn_local(async move {
        let mut watched = BTreeSet::new();
        loop {
            let new = Vec::from_iter(load.orders.borrow().keys().filter(|id| watched.insert((*id).clone())).cloned());
            for id in new {
                let (node, seen) = (pick(&nodes), shared.clone());
                spawn_local(async move {
                    load::result(client(node), &id).await?;
                    let closed = history(node, &id, true).await?.history.unwrap_or_default().encode_to_vec();
                    Ok::<_, Status>(seen.borrow_mut().insert(id, closed))
                });
            }
            sleep(Duration::from_millis(500)).await;
        }
    });
    seen
}

async fn list(node: u64) -> Result<Vec<String>, Status> {
    let mut request = service::ListArchivedWorkflowExecutionsRequest {
        namespace: NAMESPACE.into(),
        page_size: 40,
        ..Default::default()
    };
    let mut ids = Vec::new();
    loop {
        let page = within(30, client(node).list_archived_workflow_executions(request.clone())).await?;
        ids.extend(page.executions.into_iter().filter_map(|run| Some(run.execution?.workflow_id)));
        request.next_page_token = page.next_page_token;
        if request.next_page_token.is_empty() {
            return Ok(ids);
        }
    }
}

async fn problems(node: u64) -> Result<Vec<String>, Status> {
    let (mut request, mut problems) =
        (VerifyArchiveRequest { namespace: NAMESPACE.into(), ..Default::default() }, Vec::new());
    loop {
        let response =
            within(30, ArchiveServiceClient::new(channel(node, API_PORT)).verify_archive(request.clone())).await?;
        problems.extend(response.problems);
        let Some(cursor) = response.cursor else { return Ok(problems) };
        request.cursor = Some(cursor);
    }
}

async fn erase(node: u64, id: &str) -> Result<(), Status> {
    let mut request =
        EraseFromArchiveRequest { namespace: NAMESPACE.into(), workflow_ids: vec![id.into()], ..Default::default() };
    loop {
        let response =
            within(30, ArchiveServiceClient::new(channel(node, API_PORT)).erase_from_archive(request.clone())).await?;
        require(response.problems.is_empty(), "safety", || format!("an erasure finds {:?}", response.problems));
        let Some(cursor) = response.cursor else { return Ok(()) };
        request.cursor = Some(cursor);
    }
}

/// Requires that retention deletes these orders, that each is then listed once and has the history that was seen, and that the
/// archive is intact.
async fn check(site: &Site, orders: &BTreeSet<String>, seen: &BTreeMap<String, Vec<u8>>) {
    let node = pick(&site.nodes);
    for id in orders {
        let read = async || match history(node, id, false).await {
            Ok(found) if found.archived => Ok(found.history.unwrap_or_default().encode_to_vec()),
            other => Err(format!("{id} is not read from the archive: {:?}", other.err())),
        };
        let archived = eventually(120, "safety", read).await;
        world::count(if seen.contains_key(id) { "compared histories" } else { "other archived histories" });
        require(seen.get(id).is_none_or(|seen| *seen == archived), "safety", || {
            format!("the archive has another history of {id}")
        });
    }
    let listed = eventually(60, "progress", async || list(node).await.map_err(|error| error.to_string())).await;
    let wrong = orders.iter().find(|id| listed.iter().filter(|listed| listed == id).count() != 1);
    require(wrong.is_none(), "safety", || format!("{wrong:?} is not listed once"));
    let problems = eventually(60, "progress", async || problems(node).await.map_err(|error| error.to_string())).await;
    require(problems.is_empty(), "safety", || format!("the archive has {problems:?}"));
}

/// Two operators erase an order each, at the same time.
async fn erase_two(site: &Site, orders: &mut BTreeSet<String>) {
    let ids = Vec::from_iter([orders.pop_first(), orders.pop_first()].into_iter().flatten());
    let erased = ids.iter().map(|id| {
        eventually(60, "progress", async move || erase(pick(&site.nodes), id).await.map_err(|error| error.to_string()))
    });
    futures::future::join_all(erased).await;
    let listed =
        eventually(60, "progress", async || list(site.nodes[0]).await.map_err(|error| error.to_string())).await;
    for id in ids {
        let is_gone = history(site.nodes[0], &id, false).await.is_err_and(|error| error.code() == Code::NotFound);
        require(is_gone && !listed.contains(&id), "safety", || format!("{id} was erased, but is there"));
    }
}

fn orders_until(load: &Load, until: Duration) -> BTreeSet<String> {
    load.orders.borrow().iter().filter(|(_, time)| **time < until).map(|(id, _)| id.clone()).collect()
}

pub async fn under_faults(lengths: &[u64]) {
    let site = Site::new(1..=pick(&[3, 3, 5]), None).with_archive().with_hidden_replicas(percent(20));
    bring_up(&site).await;
    enable(&site).await;
    let load = Load::start(&site.nodes, 400);
    let seen = watch(&site, &load);
    for length in [pick(lengths), pick(lengths)] {
        load.pause.set(400);
        seconds(4).await;
        if percent(50) {
            begin_splits(&site).await;
        }
        if percent(70) {
            faults::inject(faults::of_bucket(&site.nodes)).await;
        }
        load.pause.set(1000);
        episode(&site, &load, length).await;
        faults::heal();
        come_to_rest(&site).await;
    }
    checks::safety(&site, &load).await;
    let (mut orders, seen) = (orders_until(&load, Duration::MAX), seen.take());
    check(&site, &orders, &seen).await;
    erase_two(&site, &mut orders).await;
    check(&site, &orders, &seen).await;
}

/// A shard's leader dies between any two steps of an upload, which a slow bucket draws out.
pub async fn interrupted_uploads() {
    let site = Site::new(1..=3, None).with_archive();
    bring_up(&site).await;
    enable(&site).await;
    let load = Load::start(&site.nodes, 600);
    let seen = watch(&site, &load);
    for _ in 0..5 {
        faults::inject(site.nodes.iter().map(|&node| Fault::Bucket(node, faults::BucketFault::Slow(700)))).await;
        sleep(Duration::from_secs(3) + world::up_to(3000)).await;
        let leader = pick(&checks::shards(&site).await[1..]).leader;
        faults::inject((leader != 0).then(|| faults::crash(leader))).await;
        sleep(world::up_to(3000)).await;
        faults::heal();
        bring_up(&site).await;
    }
    checks::safety(&site, &load).await;
    check(&site, &orders_until(&load, Duration::MAX), &seen.take()).await;
}

/// The restored cluster archives again what it finds waiting, and opens the files that were written before its moment.
pub async fn restored() {
    let (site, restored) = (Site::new(1..=3, Some(1)).with_archive(), Site::new(101..=103, None).with_archive());
    bring_up(&site).await;
    enable(&site).await;
    backup_catches_up().await;
    let load = Load::start(&site.nodes, 200);
    let seen = watch(&site, &load);
    seconds(6).await;
    if percent(50) {
        begin_splits(&site).await;
    }
    sleep(world::up_to(3000)).await;
    let (closed, until) = (seen.take(), world::now());
    sleep(failover::CLOCK_ERROR).await;
    let moment = Some(everstep_base::clock::now());
    load.pause.set(0);
    seconds(8).await;
    let mut orders = orders_until(&load, until);
    let mut erased = BTreeSet::from_iter(closed.keys().take(2).cloned());
    orders.retain(|id| !erased.contains(id));
    erase_two(&site, &mut erased).await;
    backup_catches_up().await;
    faults::inject(site.nodes.iter().map(|&node| Fault::Killed(node))).await;
    failover::restore_with(&restored, RestoreOptions { moment, ..Default::default() }).await;
    load.use_nodes(&restored.nodes);
    // A restore brings back the runs that the cluster still had at its moment, and keeps them for an hour. They are erased again.
    faults::inject(restored.nodes.iter().map(|&node| Fault::Clock(node, 3600))).await;
    seconds(5).await;
    seconds(2 * RETENTION.as_secs()).await;
    erase_two(&restored, &mut closed.keys().take(2).cloned().collect()).await;
    check(&restored, &orders, &closed).await;
}

async fn prune(node: u64) -> Result<(), Status> {
    let mut request =
        PruneArchiveRequest { namespace: NAMESPACE.into(), before_day: day_of(START), ..Default::default() };
    loop {
        let response =
            within(30, ArchiveServiceClient::new(channel(node, API_PORT)).prune_archive(request.clone())).await?;
        let Some(cursor) = response.cursor else { return Ok(()) };
        request.cursor = Some(cursor);
    }
}

/// Orders close before and after a midnight, and the first day is pruned during splits.
pub async fn pruned() {
    let site = Site::new(1..=3, None).with_archive();
    faults::inject(site.nodes.iter().map(|&node| Fault::Clock(node, -12))).await;
    bring_up(&site).await;
    enable(&site).await;
    let load = Load::start(&site.nodes, 600);
    let seen = watch(&site, &load);
    seconds(16).await;
    checks::safety(&site, &load).await;
    let (mut orders, seen) = (orders_until(&load, Duration::MAX), seen.take());
    check(&site, &orders, &seen).await;
    let mut old = BTreeSet::new();
    for id in &orders {
        let events = history(site.nodes[0], id, false).await.unwrap_or_default().history.unwrap_or_default().events;
        let closed =
            events.last().and_then(|event| event.event_time).map(|time| statemachine::time::nanos_of_timestamp(&time));
        old.extend((closed < Some(START)).then(|| id.clone()));
    }
    orders.retain(|id| !old.contains(id));
    if percent(50) {
        begin_splits(&site).await;
    }
    eventually(60, "progress", async || prune(pick(&site.nodes)).await.map_err(|error| error.to_string())).await;
    check(&site, &orders, &seen).await;
    let listed =
        eventually(60, "progress", async || list(site.nodes[0]).await.map_err(|error| error.to_string())).await;
    for id in old {
        world::count("pruned orders");
        let is_gone = history(site.nodes[0], &id, false).await.is_err_and(|error| error.code() == Code::NotFound);
        require(is_gone && !listed.contains(&id), "safety", || format!("{id} was pruned, but is there"));
    }
}
