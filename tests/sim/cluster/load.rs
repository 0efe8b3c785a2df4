//! Clients that start orders and send numbered signals at all nodes, and remember what was acknowledged.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{EventType, HistoryEventFilterType, WorkflowIdReusePolicy};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, ListWorkflowExecutionsRequest, SignalWithStartWorkflowExecutionRequest,
    StartWorkflowExecutionRequest,
};
use tokio::task::spawn_local;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::operator::{seconds, within};
use crate::workers::{self, CALL_SECONDS, Client, Handed, NAMESPACE, ORDER, client, queue};
use crate::world::{self, percent, pick};

/// The queue that has workers at every node, also at those that are broken.
pub const SHARED_QUEUE: &str = "orders";
/// Most scenarios have no worker there.
pub const LEDGER_QUEUE: &str = "nobody";
/// Each so many requests go to another ledger, whose history then fits into one page.
const REQUESTS_PER_LEDGER: u64 = 20;
const ATTEMPTS_MAX: usize = 4;

#[derive(Default)]
pub struct Load {
    clients: RefCell<BTreeMap<u64, Client>>,
    /// The longest time between two requests, in milliseconds. With 0, none is made.
    pub pause: Cell<u64>,
    pub handed: Rc<RefCell<Handed>>,
    /// When each order and each signal was acknowledged.
    pub orders: RefCell<BTreeMap<String, Duration>>,
    pub signals: RefCell<BTreeMap<u64, Duration>>,
    /// Describes each read that lacked a signal or an order which was acknowledged before.
    pub stale_reads: RefCell<Vec<String>>,
}

impl Load {
    pub fn start(nodes: &[u64], pause: u64) -> Rc<Self> {
        let load = Rc::new(Self { pause: pause.into(), ..Self::default() });
        load.use_nodes(nodes);
        let shared = load.clone();
        spawn_local(async move {
            for number in 0..u64::MAX {
                sleep(world::up_to(shared.pause.get())).await;
                while shared.pause.get() == 0 {
                    seconds(1).await;
                }
                spawn_local(shared.clone().request(number));
            }
        });
        load
    }

    /// Sends the requests to these nodes from now on, and starts a worker at each new one.
    pub fn use_nodes(&self, nodes: &[u64]) {
        let before = self.clients.replace(nodes.iter().map(|&node| (node, client(node))).collect());
        for &node in nodes.iter().filter(|node| !before.contains_key(node)) {
            spawn_local(workers::work(node, SHARED_QUEUE.into(), self.handed.clone()));
        }
    }

    fn any_client(&self) -> Client {
        pick(&Vec::from_iter(self.clients.borrow().values())).clone()
    }

    /// Makes one request, and repeats it with the same id at other nodes.
    async fn request(self: Rc<Self>, number: u64) {
        let order = percent(20).then(|| format!("order-{number}"));
        for _ in 0..ATTEMPTS_MAX {
            if let Some(id) = &order {
                if start_order(self.any_client(), id, SHARED_QUEUE).await.is_ok() {
                    world::count("orders");
                    self.orders.borrow_mut().insert(id.clone(), world::now());
                    if listed(self.any_client(), id).await.is_ok_and(|runs| runs != 1) {
                        self.stale_reads.borrow_mut().push(format!("the list of {id} at {:?}", world::now()));
                    }
                    return;
                }
            } else if signal(self.any_client(), number).await.is_ok() {
                world::count("signals");
                self.signals.borrow_mut().insert(number, world::now());
                if signals_in(self.any_client(), &ledger_of(number)).await.is_ok_and(|read| !read.contains(&number)) {
                    self.stale_reads.borrow_mut().push(format!("signal {number} at {:?}", world::now()));
                }
                return;
            }
            sleep(world::up_to(500)).await;
        }
    }
}

pub fn ledger_of(signal: u64) -> String {
    format!("ledger-{}-{}", signal / (2 * REQUESTS_PER_LEDGER), signal % 2)
}

pub async fn start_order(mut client: Client, id: &str, name: &str) -> Result<(), Status> {
    within(CALL_SECONDS, client.start_workflow_execution(order(id, name))).await.map(drop)
}

pub fn order(id: &str, name: &str) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: id.into(),
        request_id: id.into(),
        workflow_type: Some(WorkflowType { name: ORDER.into() }),
        workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate.into(),
        task_queue: queue(name),
        ..Default::default()
    }
}

async fn signal(mut client: Client, number: u64) -> Result<(), Status> {
    let request = SignalWithStartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: ledger_of(number),
        request_id: number.to_string(),
        signal_name: number.to_string(),
        workflow_type: Some(WorkflowType { name: "Ledger".into() }),
        task_queue: queue(LEDGER_QUEUE),
        ..Default::default()
    };
    within(pick(&[1, CALL_SECONDS]), client.signal_with_start_workflow_execution(request)).await.map(drop)
}

async fn listed(mut client: Client, id: &str) -> Result<usize, Status> {
    let request = ListWorkflowExecutionsRequest {
        namespace: NAMESPACE.into(),
        query: format!("WorkflowId = '{id}'"),
        ..Default::default()
    };
    Ok(within(CALL_SECONDS, client.list_workflow_executions(request)).await?.executions.len())
}

async fn history(mut client: Client, id: &str, filter: HistoryEventFilterType) -> Result<Vec<HistoryEvent>, Status> {
    let request = GetWorkflowExecutionHistoryRequest {
        namespace: NAMESPACE.into(),
        execution: Some(WorkflowExecution { workflow_id: id.into(), ..Default::default() }),
        wait_new_event: filter == HistoryEventFilterType::CloseEvent,
        history_event_filter_type: filter.into(),
        ..Default::default()
    };
    Ok(within(CALL_SECONDS, client.get_workflow_execution_history(request)).await?.history.unwrap_or_default().events)
}

/// Waits a while for an order's result.
pub async fn result(client: Client, id: &str) -> Result<(), Status> {
    match history(client, id, HistoryEventFilterType::CloseEvent).await?.last().map(HistoryEvent::event_type) {
        Some(EventType::WorkflowExecutionCompleted) => Ok(()),
        other => Err(Status::unknown(format!("it ends with {other:?}"))),
    }
}

pub async fn signals_in(client: Client, ledger: &str) -> Result<Vec<u64>, Status> {
    let number = |event: HistoryEvent| match event.attributes? {
        Attributes::WorkflowExecutionSignaledEventAttributes(signal) => signal.signal_name.parse().ok(),
        _ => None,
    };
    match history(client, ledger, HistoryEventFilterType::AllEvent).await {
        Err(error) if error.code() == Code::NotFound => Ok(Vec::new()),
        events => Ok(events?.into_iter().filter_map(number).collect()),
    }
}
