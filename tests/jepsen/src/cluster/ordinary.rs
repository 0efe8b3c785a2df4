//! Everyday operational events: edited configuration files, changed addresses, and suspended machines.

use std::net::SocketAddr;
use std::time::Duration;

use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::PollWorkflowTaskQueueRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use super::{Cluster, layout};
use crate::client::NAMESPACE;
use crate::net::minute::ImpatientProxy;

const CONFIGURATION: &str = "everstep.toml";

impl Cluster {
    pub fn configuration(&self, node: u64) -> anyhow::Result<String> {
        Ok(fs_err::read_to_string(self.nodes[&node].folder.join(CONFIGURATION))?)
    }

    /// Overwrites a node's configuration file, which takes effect at the node's next start.
    pub fn configure(&self, node: u64, text: &str) -> anyhow::Result<()> {
        Ok(fs_err::write(self.nodes[&node].folder.join(CONFIGURATION), text)?)
    }

    /// Returns the API address that the node itself listens on, without a proxy in between.
    pub fn own_api(&self, node: u64) -> SocketAddr {
        self.nodes[&node].addresses.api
    }

    pub async fn start_node_with_files(&self, node: u64, files: u32) -> anyhow::Result<()> {
        self.start_limited(node, Some(files)).await
    }

    /// Changes a stopped node's peer address without telling the other nodes.
    pub async fn change_address(&self, node: u64) -> anyhow::Result<SocketAddr> {
        let (before, after) = (self.admin(node).to_string(), layout::free_address().await?);
        self.configure(node, &self.configuration(node)?.replace(&before, &after.to_string()))?;
        Ok(after)
    }

    /// Advances every node's wall clock, as if all machines had been suspended for `time`.
    pub fn sleep_through(&self, time: Duration) -> anyhow::Result<()> {
        let millis = i64::try_from(time.as_millis())?;
        self.slept_millis.fetch_add(millis, std::sync::atomic::Ordering::Relaxed);
        self.everybody().into_iter().try_for_each(|node| self.set_clock(node, 0))
    }

    /// Polls an empty task queue through a proxy that closes idle connections. Returns how long the poll took to end
    /// normally, or why it failed.
    pub async fn poll_through_proxy(
        &self,
        node: u64,
        silence_max: Duration,
    ) -> anyhow::Result<Result<Duration, String>> {
        let proxy = ImpatientProxy::start(self.own_api(node), silence_max).await?;
        let channel = Endpoint::from_shared(format!("http://{}", proxy.address))?.connect().await?;
        let request = PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(TaskQueue { name: "idle".into(), ..Default::default() }),
            identity: "an idle worker".into(),
            ..Default::default()
        };
        let began = Instant::now();
        let polled = WorkflowServiceClient::new(channel).poll_workflow_task_queue(request).await;
        let took = began.elapsed();
        Ok(match polled {
            Ok(_) if took < silence_max => Ok(took),
            Ok(_) => Err(format!("it took {took:.2?}")),
            Err(status) => Err(format!("{} after {took:.2?}: {}", status.code(), status.message())),
        })
    }
}
