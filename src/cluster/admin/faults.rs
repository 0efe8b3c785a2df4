//! The RPCs with which tests inject network faults.

use std::time::Duration;

use proto::everstep::admin::v1 as admin;
use tonic::Status;

use super::service::{AdminService, refused};

const PARTITION_MAX: Duration = Duration::from_secs(60);
const DELAY_MAX: Duration = Duration::from_secs(5);
fn no_chaos() -> Status {
    refused("fault injection is disabled on this node; enable it with `chaos = true` in the configuration".into())
}

impl AdminService {
    pub(super) async fn cut_off(&self, request: admin::CutOffRequest) -> Result<admin::CutOffResponse, Status> {
        if !self.server.metadata.chaos {
            return Err(no_chaos());
        }
        let admin::CutOffRequest { nodes, millis } = request;
        let time = Duration::from_millis(millis).min(PARTITION_MAX);
        tracing::warn!(?nodes, ?time, "simulating a network partition, as requested");
        self.server.directory.peers.test_partition.start(&nodes, time);
        Ok(admin::CutOffResponse {})
    }

    pub(super) async fn delay_links(&self, request: admin::DelayLinksRequest) -> Result<admin::CutOffResponse, Status> {
        let delays = self.server.directory.peers.test_delays.as_ref().ok_or_else(no_chaos)?;
        let round_trip = Duration::from_millis(request.round_trip_millis).min(DELAY_MAX);
        let time = Duration::from_millis(request.millis).min(PARTITION_MAX);
        if request.is_broken {
            tracing::warn!(nodes = ?request.nodes, ?time, "simulating broken links, as requested");
            delays.break_links(&request.nodes, time);
        } else {
            tracing::warn!(nodes = ?request.nodes, ?round_trip, ?time, "simulating slow links, as requested");
            delays.start(&request.nodes, round_trip, time);
        }
        Ok(admin::CutOffResponse {})
    }
}
