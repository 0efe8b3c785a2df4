//! The final reads from the healed cluster: every workflow run from every node, plus lists, counts and digests. The
//! checkers compare the clients' operations with these reads.

mod events;
mod lists;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use proto::temporal::api::enums::v1::{EventType, WorkflowExecutionStatus as Status};
use proto::temporal::api::history::v1::{HistoryEvent, history_event::Attributes as Of};
use proto::temporal::api::workflowservice::v1::{DescribeWorkflowExecutionRequest, GetWorkflowExecutionHistoryRequest};
use tokio::time::Instant;

use crate::client::{self, Client, NAMESPACE};
use crate::history::{History, Run};
use crate::workload::{Context, Known};

pub use events::fingerprint;

const DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of the final reads. If a healed cluster does not respond for this long, that is a violation.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Time that workers get to finish all workflows after the cluster is healed.
const FINISH: Duration = Duration::from_secs(60);
const READS_AT_ONCE: usize = 12;

/// Makes all final reads, and stores them in the history's `runs` and `finals`.
pub async fn everything(context: &Arc<Context>, history: &mut History) -> anyhow::Result<()> {
    let clients = Arc::new(context.members(DEADLINE));
    let end = Instant::now() + FINISH;
    // A running workflow can still signal another, so wait until all runs are idle before reading any.
    let mut known = context.known();
    // Schedules start runs that no client knows about, so find those runs in the list.
    known.extend(lists::unknown(&lists::from_every_node(&clients[..1]).await?, &[]));
    let mut runs = all_at_rest(&clients, known, end).await?;
    // Nexus handlers have started more runs until their callers were idle.
    let seen: BTreeSet<_> = runs.iter().map(|known| known.run_id.clone()).collect();
    let late = context.known().into_iter().filter(|known| !seen.contains(&known.run_id));
    runs.extend(all_at_rest(&clients, late.collect(), end).await?);
    let mut reads = stream::iter(runs).map(|known| one(clients.clone(), known, end)).buffered(READS_AT_ONCE);
    while let Some(run) = reads.next().await {
        history.runs.push(run?);
    }
    let lists = lists::from_every_node(&clients).await?;
    // Also reads the runs whose start requests never got a response.
    for known in lists::unknown(&lists, &history.runs) {
        history.runs.push(one(clients.clone(), known, end).await?);
    }
    history.finals.insert("lists".into(), lists);
    let (digests, voters) = lists::digests(context).await;
    history.finals.insert("digests".into(), digests);
    history.finals.insert("voters".into(), voters);
    Ok(())
}

/// Returns the workflow id and the run id of every run, and whether it is open.
pub async fn listed(context: &Context) -> anyhow::Result<Vec<(String, String, bool)>> {
    let lists = lists::from_every_node(&context.members(DEADLINE)[..1]).await?;
    let nodes = lists.as_object().into_iter().flat_map(|nodes| nodes.values());
    let runs = nodes.flat_map(|node| node["runs"].as_array().into_iter().flatten());
    let is_open = |run: &serde_json::Value| run[1] == Status::Running.as_str_name();
    Ok(runs.filter_map(|run| Some((run[2].as_str()?.into(), run[0].as_str()?.into(), is_open(run)))).collect())
}

/// Waits until these runs, their successors and their children are idle, or until the timeout. Returns all those runs.
async fn all_at_rest(
    clients: &Arc<Vec<(u64, Client)>>,
    mut waiting: Vec<Known>,
    end: Instant,
) -> anyhow::Result<Vec<Known>> {
    let (mut seen, mut runs) = (BTreeSet::new(), Vec::new());
    while !waiting.is_empty() {
        waiting.retain(|known| seen.insert((known.key.clone(), known.run_id.clone())));
        let first = &clients[0].1;
        let settled: Vec<_> = stream::iter(std::mem::take(&mut waiting))
            .map(|known| async move { (settled(first, &known, end).await, known) })
            .buffered(READS_AT_ONCE)
            .collect()
            .await;
        for (read, known) in settled {
            waiting.extend(led_to(&known, &read?.1));
            runs.push(known);
        }
    }
    Ok(runs)
}

/// Returns a run's status and events once the run is idle or the timeout has passed.
async fn settled(client: &Client, known: &Known, end: Instant) -> anyhow::Result<(String, Vec<HistoryEvent>)> {
    let (mut status, mut events) = read(client, known).await?;
    while status == "Running" && !at_rest(known, &events) && Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(300)).await;
        (status, events) = read(client, known).await?;
    }
    Ok((status, events))
}

/// Reads a run from every node, and records any differences between the nodes.
async fn one(clients: Arc<Vec<(u64, Client)>>, known: Known, end: Instant) -> anyhow::Result<Run> {
    let (status, events) = settled(&clients[0].1, &known, end).await?;
    let prints = fingerprint(&events);
    let mut differences = Vec::new();
    for (node, client) in &clients[1..] {
        let (other_status, other) = read(client, &known).await?;
        let others = fingerprint(&other);
        let same = others.iter().zip(&prints).take_while(|(a, b)| a == b).count();
        // An open run's history may have grown between two reads. A shorter or different history is a violation.
        let grown = status == "Running" && same == prints.len() && others.len() >= prints.len();
        if !grown && (same != prints.len() || others.len() != prints.len() || other_status != status) {
            differences.push(format!(
                "node {node} has {} events, {other_status}; the first node {}, {status}; the first {same} are equal",
                others.len(),
                prints.len()
            ));
        }
    }
    let events = events.iter().zip(prints).map(|(event, print)| events::reduce(event, print)).collect();
    let Known { workload, key, run_id } = known;
    Ok(Run { workload: workload.into(), key, run_id, status, events, differences })
}

/// Returns true if an open run has nothing left to do. Registers, accounts and workflows without a worker stay open.
fn at_rest(known: &Known, events: &[HistoryEvent]) -> bool {
    match known.workload {
        "register" | "batches" => true,
        "accounts" => {
            let count = |wanted: fn(&Of) -> bool| {
                events.iter().filter_map(|event| event.attributes.as_ref()).filter(|of| wanted(of)).count()
            };
            let given = count(
                |of| matches!(of, Of::WorkflowExecutionSignaledEventAttributes(s) if s.signal_name == "transfer"),
            );
            let answered = count(|of| matches!(of, Of::ExternalWorkflowExecutionSignaledEventAttributes(_)));
            // While a workflow task runs, signals are buffered and not in the history yet.
            let task = events.last().is_some_and(|event| {
                matches!(event.event_type(), EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted)
            });
            given == answered && !task
        }
        _ => known.key.starts_with("signals-silent"),
    }
}

/// Returns the runs that this run has started: its continue-as-new successor and its children.
fn led_to(known: &Known, events: &[HistoryEvent]) -> Vec<Known> {
    let workload = known.workload;
    let next = |event: &HistoryEvent| match event.attributes.as_ref()? {
        Of::WorkflowExecutionContinuedAsNewEventAttributes(next) => {
            Some(Known { workload, key: known.key.clone(), run_id: next.new_execution_run_id.clone() })
        }
        Of::ChildWorkflowExecutionStartedEventAttributes(child) => {
            let child = child.workflow_execution.clone()?;
            Some(Known { workload, key: child.workflow_id, run_id: child.run_id })
        }
        _ => None,
    };
    events.iter().filter_map(next).collect()
}

/// Reads a run's status and complete history from one node.
async fn read(client: &Client, known: &Known) -> anyhow::Result<(String, Vec<HistoryEvent>)> {
    let execution = client::run_of(&known.key, &known.run_id);
    let describe = DescribeWorkflowExecutionRequest { namespace: NAMESPACE.into(), execution: execution.clone() };
    let described = client::persist(TIMEOUT, |_| {
        let (mut client, request) = (client.clone(), describe.clone());
        async move { client.describe_workflow_execution(request).await }
    });
    let status = match described.await {
        Ok(answer) => answer.workflow_execution_info.unwrap_or_default().status().as_str_name().to_owned(),
        Err(status) if status.code() == tonic::Code::NotFound => return Ok((String::new(), Vec::new())),
        Err(status) => anyhow::bail!("{known:?} cannot be described after the heal: {status}"),
    };
    let mut request = GetWorkflowExecutionHistoryRequest {
        namespace: NAMESPACE.into(),
        execution,
        maximum_page_size: 1000,
        ..GetWorkflowExecutionHistoryRequest::default()
    };
    let mut events = Vec::new();
    loop {
        let page = client::persist(TIMEOUT, |_| {
            let (mut client, request) = (client.clone(), request.clone());
            async move { client.get_workflow_execution_history(request).await }
        });
        let page = page.await.map_err(|status| anyhow::anyhow!("{known:?} cannot be read after the heal: {status}"))?;
        events.extend(page.history.unwrap_or_default().events);
        request.next_page_token = page.next_page_token;
        if request.next_page_token.is_empty() {
            return Ok((short(&status), events));
        }
    }
}

/// `WORKFLOW_EXECUTION_STATUS_CONTINUED_AS_NEW` → `ContinuedAsNew`.
fn short(name: &str) -> String {
    let known = [
        (Status::Running, "Running"),
        (Status::Completed, "Completed"),
        (Status::Failed, "Failed"),
        (Status::Canceled, "Canceled"),
        (Status::Terminated, "Terminated"),
        (Status::ContinuedAsNew, "ContinuedAsNew"),
        (Status::TimedOut, "TimedOut"),
    ];
    let found = known.iter().find(|(status, _)| status.as_str_name() == name);
    found.map_or(name, |(_, short)| short).to_owned()
}
