//! A node starts as a shard's only voter, although its cluster has other members.

use std::time::Duration;

use everstep_storage::identity::Note;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

use super::recoveries::{plan_of_all, recover_all, recover_alone, two_survivors};
use crate::faults::{self, Fault};
use crate::load;
use crate::machines::{self, Order};
use crate::operator::{bring_up, eventually, seconds, serving, status, within};
use crate::site::{PEER_PORT, Site};
use crate::workers::client;
use crate::world::{self, require};

/// Returns two stopped survivors, and the one that is the only voter of `shard`. That one was killed just after its recovery, has an
/// image from then, and has since acknowledged the order `once` together with the other.
async fn image_of_an_only_voter(shard: u32) -> (Site, u64) {
    let site = two_survivors(Fault::Killed).await;
    let chosen = plan_of_all(&site).kept[&shard].node;
    recover_all(&site);
    site.start(3 - chosen).await;
    machines::order(chosen, Order::Start(site.config(chosen).into())).await;
    while Note::Recovery.read(&machines::data_dir(chosen)).expect("it is read").is_some_and(|plan| !plan.is_empty()) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    faults::inject([Fault::Killed(chosen)]).await;
    faults::heal();
    machines::take_image(chosen);
    site.start_all().await;
    eventually(60, "progress", async || {
        let shards = status(chosen).await?.shards;
        shards.iter().all(|shard| shard.voters.len() == 2).then_some(()).ok_or("a shard has one voter".into())
    })
    .await;
    eventually(60, "progress", async || start_once(chosen, "first").await.map_err(|error| error.to_string())).await;
    seconds(1).await;
    faults::inject([1, 2].map(Fault::PoweredOff)).await;
    faults::heal();
    (site, chosen)
}

async fn start_once(node: u64, request_id: &str) -> Result<(), tonic::Status> {
    let request = StartWorkflowExecutionRequest { request_id: request_id.into(), ..load::order("once", "nobody") };
    within(1, client(node).start_workflow_execution(request)).await.map(drop)
}

/// An only voter's whole machine returns to its image from then, while the other node is down. The newest image is then put back.
pub async fn only_voter_is_set_back(shard: u32) {
    let (site, chosen) = image_of_an_only_voter(shard).await;
    let (directory, newest) = (machines::data_dir(chosen), machines::data_dir(chosen).with_extension("newest"));
    machines::copy(&directory, &newest);
    machines::set_back(chosen);
    for node in [chosen, 3 - chosen, chosen] {
        world::with(|world| world.machine(node).exit.take());
        site.start(node).await;
        for _ in 0..50 {
            require(start_once(chosen, "second").await.is_err(), "safety", || "an order has started twice".into());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let exit = world::with(|world| world.machine(chosen).exit.take()).unwrap_or_default();
    require(exit.contains(&format!("has later entries of shard {shard}")), "safety", || format!("n{chosen}: {exit}"));
    machines::copy(&newest, &directory);
    site.start_all().await;
    eventually(60, "progress", async || match start_once(chosen, "second").await {
        Err(error) if error.code() == tonic::Code::AlreadyExists => Ok(()),
        other => Err(format!("a second start gets {other:?}")),
    })
    .await;
}

/// Returns a cluster whose first node is still the only voter, because it could not call the node that has joined it.
async fn interrupted_join(killed: &[u64]) -> Site {
    let mut site = Site::new(1..=1, None).with_one_shard();
    bring_up(&site).await;
    faults::inject([Fault::Link(1, 2, faults::LinkFault::Firewall)]).await;
    site.nodes.push(2);
    site.start(2).await;
    seconds(6).await;
    faults::inject(killed.iter().copied().map(Fault::Killed)).await;
    faults::heal();
    site
}

/// The member for which an only voter waits returns at another address.
pub async fn only_voter_waits_for_a_moved_member() {
    let site = interrupted_join(&[1, 2]).await;
    let mut config = site.config(2);
    config.listen.peer.set_port(PEER_PORT + 1);
    site.start(1).await;
    machines::order(2, Order::Start(config.into())).await;
    eventually(60, "progress", async || start_once(2, "first").await.map_err(|error| error.to_string())).await;
}

/// An only voter's whole machine is set back. The one member that it knows of has been down since, and two later ones run.
pub async fn only_voter_knows_a_stale_member() {
    let mut site = interrupted_join(&[2]).await;
    machines::take_image(1);
    site.nodes = vec![1, 3, 4];
    site.start_all().await;
    eventually(90, "progress", async || {
        let shards = status(1).await?.shards;
        shards.iter().all(|shard| shard.voters == site.nodes).then_some(()).ok_or(format!("the shards are {shards:?}"))
    })
    .await;
    faults::inject([Fault::PoweredOff(1)]).await;
    faults::heal();
    seconds(10).await;
    machines::set_back(1);
    site.nodes = vec![1, 2];
    site.start_all().await;
    seconds(10).await;
    let exit = machines::exit_of(1).unwrap_or_default();
    require(exit.contains("is an older image: node"), "safety", || format!("n1 has believed n2 alone: {exit}"));
}

/// The member for which an only voter waits is lost for good.
pub async fn only_voter_loses_the_other_member() {
    let mut site = interrupted_join(&[1, 2]).await;
    site.nodes.pop();
    site.start(1).await;
    seconds(8).await;
    require(serving(&[1]).await.is_empty(), "safety", || "n1 serves without an answer from n2".into());
    faults::inject([Fault::Terminated(1)]).await;
    faults::heal();
    recover_alone(&site, 1);
    site.start(1).await;
    eventually(60, "progress", async || start_once(1, "first").await.map_err(|error| error.to_string())).await;
}
