//! Concurrency limits hold, and no place is leaked, through faults, splits, changes of the limits and restores.

use std::rc::Rc;

use everstep_backup::RestoreOptions;
use tokio::time::sleep;

use super::failover;
use super::growth::{begin_splits, come_to_rest};
use super::mishaps::{backup_catches_up, episode};
use crate::checks;
use crate::customers::Customers;
use crate::faults::{self, Fault};
use crate::load::Load;
use crate::operator::{bring_up, eventually, seconds};
use crate::site::Site;
use crate::world::{self, percent, pick};

async fn with_limits(site: &Site) -> Rc<Customers> {
    bring_up(site).await;
    let customers = Customers::new();
    eventually(30, "progress", async || {
        customers.set_limits(pick(&site.nodes)).await.map_err(|error| error.to_string())
    })
    .await;
    customers.start_workers(&site.nodes);
    customers
}

pub async fn under_faults(lengths: &[u64]) {
    let site = Site::new(1..=pick(&[3, 3, 5]), None).with_hidden_replicas(percent(20));
    let customers = with_limits(&site).await;
    let load = Load::start(&site.nodes, 2000);
    for length in [pick(lengths), pick(lengths)] {
        customers.start_workflows(&site.nodes, 10);
        if percent(50) {
            begin_splits(&site).await;
        }
        let clients = async {
            for _ in 0..pick(&[3, 10]) {
                sleep(world::up_to(2000)).await;
                customers.start_workflows(&site.nodes, 2);
            }
        };
        let operator = async {
            sleep(world::up_to(5000)).await;
            customers.set_limits(pick(&site.nodes)).await.ok();
        };
        futures::join!(episode(&site, &load, length), clients, operator);
        faults::heal();
        come_to_rest(&site).await;
    }
    customers.check(&site.nodes).await;
    checks::safety(&site, &load).await;
}

/// The work of limited queues ends while a fault lasts, if a healthy majority exists.
pub async fn during_a_fault() {
    let site = Site::new(1..=pick(&[3, 5]), None);
    let customers = with_limits(&site).await;
    customers.start_workflows(&site.nodes, 20);
    sleep(world::up_to(4000)).await;
    faults::inject(faults::random(&site.nodes)).await;
    seconds(checks::GRACE).await;
    if let Some(nodes) = checks::working_majority(&site).await {
        customers.check(&Vec::from_iter(nodes)).await;
    }
}

pub async fn restored() {
    let (site, restored) = (Site::new(1..=3, Some(1)), Site::new(101..=103, None));
    let customers = with_limits(&site).await;
    backup_catches_up().await;
    customers.start_workflows(&site.nodes, 20);
    sleep(world::up_to(6000)).await;
    let moment = Some(everstep_base::clock::now());
    seconds(2).await;
    backup_catches_up().await;
    faults::inject(site.nodes.iter().map(|&node| Fault::Killed(node))).await;
    failover::restore_with(&restored, RestoreOptions { moment, ..Default::default() }).await;
    customers.check_holders(restored.nodes[0]).await;
    customers.forget();
    customers.start_workers(&restored.nodes);
    customers.check(&restored.nodes).await;
}
