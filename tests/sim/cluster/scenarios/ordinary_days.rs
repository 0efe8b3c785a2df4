//! What an operator does on an ordinary day: starts nodes without their volumes, adds one with a short file, changes the policy,
//! stops the cluster, and restores it while the workers run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use everstep_backup::RestoreOptions;
use everstep_base::config::Config;
use proto::everstep::admin::v1::{ChangePolicyRequest, GetPolicyRequest, RemoveStandbyRequest};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::taskqueue::v1::StickyExecutionAttributes;
use proto::temporal::api::workflowservice::v1::{PollWorkflowTaskQueueRequest, RespondWorkflowTaskCompletedRequest};
use statemachine::settings::PutPolicy;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tonic::Code;

use super::failover::{restore, restore_with, storage, writes};
use super::mishaps::backup_catches_up;
use crate::checks;
use crate::faults::{self, BucketFault, Fault};
use crate::load::{LEDGER_QUEUE, Load};
use crate::machines::{self, Order, data_dir, image_of, is_running};
use crate::operator::{admin, bring_up, eventually, seconds, serving, within};
use crate::site::Site;
use crate::workers::{CALL_SECONDS, NAMESPACE, POLL_SECONDS, client, queue};
use crate::world::{self, percent, pick, require};

/// Some nodes start before their volumes are mounted. One alone may have been replaced by then, and finds its old data later.
pub async fn volumes_come_late() {
    let site = Site::new(1..=3, None);
    bring_up(&site).await;
    let (load, late) = (Load::start(&site.nodes, 500), &site.nodes[..pick(&[1, 1, 2, 3])]);
    seconds(3).await;
    faults::inject(late.iter().copied().map(faults::crash)).await;
    faults::heal();
    for &node in late {
        machines::take_image(node);
        machines::remove(&data_dir(node));
        site.start(node).await;
        world::count("empty starts");
    }
    sleep(world::up_to(pick(&[8000, 60_000]))).await;
    require(late.len() == 1 || serving(late).await.is_empty(), "safety", || {
        "empty nodes have founded a cluster".into()
    });
    for &node in late {
        if data_dir(node).exists() {
            bring_up(&site).await;
            faults::inject([faults::crash(node)]).await;
            faults::heal();
        }
        machines::copy(&image_of(node), &data_dir(node));
    }
    seconds(5).await;
    if machines::exit_of(late[0]).is_some_and(|why| why.contains("has written")) {
        world::count("refused starts");
        machines::remove(&data_dir(late[0]));
        world::with(|world| world.machine(late[0]).exit.take());
    }
    seconds(15).await;
    bring_up(&site).await;
    checks::safety(&site, &load).await;
}

/// Nodes whose files have no `[backup]` join, and the backup moves to another storage while nodes crash. It must reach the end.
pub async fn policy_changes() {
    let mut site = Site::new(1..=1, Some(1));
    bring_up(&site).await;
    site.nodes.extend([2, 3]);
    site.leave_backup_out();
    bring_up(&site).await;
    let (load, moved) = (Load::start(&site.nodes, 500), format!("{}/moved", storage()));
    let text = format!("backup = {{ storage = '{moved}', log_every = '1s' }}");
    faults::inject([faults::crash(pick(&site.nodes))]).await;
    eventually(90, "progress", async || {
        let mut admin = admin(pick(&site.nodes));
        let stored = within(10, admin.get_policy(GetPolicyRequest {})).await.map_err(|error| error.to_string())?;
        let put = PutPolicy {
            replaces: stored.version,
            sections: Config::parse(&text).expect("it is valid").policy(),
            ..Default::default()
        };
        within(30, admin.change_policy(ChangePolicyRequest { put: Some(put) })).await.map_err(|error| error.to_string())
    })
    .await;
    world::count("changes of the policy");
    faults::heal();
    bring_up(&site).await;
    faults::inject([faults::crash(pick(&site.nodes))]).await;
    seconds(20).await;
    load.pause.set(0);
    seconds(20).await;
    let (restored, storage) =
        (Site::new(101..=101, None), everstep_backup::Storage::open(&moved).expect("it is simulated"));
    everstep_backup::restore(&storage, RestoreOptions::default(), &restored.config(101))
        .await
        .expect("the bucket works");
    bring_up(&restored).await;
    let lost = checks::lost_signals(101, &load).await;
    require(lost.is_empty(), "safety", || format!("the moved backup lacks {lost:?}"));
}

/// The nodes are stopped under load, at once or in turn, long before the backup's next round.
pub async fn clean_stop() {
    let site = Site::new(1..=pick(&[1, 3, 3, 5]), Some(600));
    bring_up(&site).await;
    let (load, pause) = (Load::start(&site.nodes, 100), pick(&[0, 300, 8000]));
    seconds(20).await;
    for &node in &site.nodes {
        machines::order(node, Order::Terminate).await;
        sleep(world::up_to(pause)).await;
    }
    eventually(60, "progress", async || site.running().is_empty().then_some(()).ok_or("a node still runs".into()))
        .await;
    load.pause.set(0);
    restore(&Site::new(101..=101, None), false).await;
    let lost = checks::lost_signals(101, &load).await;
    require(lost.is_empty(), "safety", || format!("the backup lacks {lost:?}"));
}

/// A standby stops for good. After its removal, or an hour, an outage of the bucket must not stop the primary.
pub async fn standby_is_given_up() {
    let (primary, standby) = (Site::new(1..=3, Some(5)).with_one_shard(), Site::new(101..=101, None));
    bring_up(&primary).await;
    restore(&standby, true).await;
    seconds(30).await;
    let remove =
        async |without_storage| within(60, admin(1).remove_standby(RemoveStandbyRequest { without_storage })).await;
    require(remove(false).await.is_err(), "safety", || "a running standby is removed".into());
    faults::inject([Fault::Killed(101)]).await;
    let outage = || faults::inject([1, 2, 3].map(|node| Fault::Bucket(node, BucketFault::Refuses)));
    match world::random(|random| random.below(5)) {
        0 => seconds(3700).await,
        1 | 2 => drop(remove(false).await.expect("the bucket works")),
        _ => {
            outage().await;
            seconds(70).await;
            require(!writes(&primary).await, "safety", || "the primary writes without its lease".into());
            remove(true).await.expect("the nodes work");
        }
    }
    outage().await;
    seconds(70).await;
    require(writes(&primary).await, "progress", || "a standby that is gone stops its primary".into());
}

/// The cluster goes back to an earlier moment, while a worker keeps its cache.
pub async fn worker_outlives_a_restore() {
    let (site, restored) = (Site::new(1..=3, Some(1)), Site::new(101..=101, None));
    bring_up(&site).await;
    backup_catches_up().await;
    let (load, node, accepted) = (Load::start(&site.nodes, 400), Rc::new(Cell::new(1)), Rc::new(Cell::new(0)));
    spawn_local(work_with_a_cache(node.clone(), accepted.clone()));
    seconds(3).await;
    let moment = everstep_base::clock::now();
    sleep(world::up_to(2000)).await;
    load.pause.set(0);
    seconds(8).await;
    faults::inject(site.nodes.iter().copied().map(faults::crash)).await;
    restore_with(&restored, RestoreOptions { moment: Some(moment), ..Default::default() }).await;
    world::count("restores with a running worker");
    if percent(10) {
        seconds(3600).await;
    }
    node.set(101);
    accepted.set(0);
    load.use_nodes(&restored.nodes);
    load.pause.set(400);
    seconds(POLL_SECONDS + 20).await;
    require(accepted.get() > 0 && is_running(101), "progress", || "the worker completes no task".into());
}

/// Works on the ledgers as most SDKs do: skips the events that it has seen, and evicts a run if its completion fails.
async fn work_with_a_cache(node: Rc<Cell<u64>>, accepted: Rc<Cell<u64>>) {
    let cache = RefCell::new(BTreeMap::<String, (i64, Vec<String>)>::new());
    let signal = |event: &HistoryEvent| match &event.attributes {
        Some(Attributes::WorkflowExecutionSignaledEventAttributes(signal)) => Some(signal.signal_name.clone()),
        _ => None,
    };
    loop {
        let (mut client, namespace) = (client(node.get()), String::from(NAMESPACE));
        let poll = PollWorkflowTaskQueueRequest { namespace, task_queue: queue(LEDGER_QUEUE), ..Default::default() };
        let task = within(POLL_SECONDS, client.poll_workflow_task_queue(poll)).await.unwrap_or_default();
        let (Some(run), Some(history)) = (task.workflow_execution, task.history) else {
            seconds(1).await;
            continue;
        };
        let (seen, mut signals) = cache.borrow_mut().remove(&run.run_id).unwrap_or_default();
        signals.extend(history.events.iter().filter(|event| event.event_id > seen).filter_map(signal));
        let sticky = StickyExecutionAttributes {
            worker_task_queue: queue("cache"),
            schedule_to_start_timeout: Duration::from_millis(100).try_into().ok(),
        };
        let (namespace, task_token, sticky_attributes) = (NAMESPACE.into(), task.task_token, Some(sticky));
        let done =
            RespondWorkflowTaskCompletedRequest { namespace, task_token, sticky_attributes, ..Default::default() };
        match within(CALL_SECONDS, client.respond_workflow_task_completed(done)).await {
            Ok(_) => {
                let stored = Vec::from_iter(history.events.iter().filter_map(signal));
                require(signals == stored, "safety", || {
                    format!("the worker has {signals:?}, and the history {stored:?}")
                });
                cache.borrow_mut().insert(run.run_id, (task.started_event_id, signals));
                accepted.set(accepted.get() + 1);
            }
            Err(error) if error.code() == Code::NotFound => world::count("evictions"),
            Err(_) => {}
        }
    }
}
