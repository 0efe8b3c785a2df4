//! Reads for the web UI that Temporal's API does not offer, and caches for expensive reads. All users share the caches,
//! so permissions are checked before a cached result is returned.

use std::time::Duration;

use everstep_cluster::problems;
use everstep_reads::attention::Attention;
use everstep_reads::pending::Pending;
use everstep_reads::trend::Trend;
use proto::everstep::admin::v1::ClusterStatusRequest;
use proto::everstep::batch::v1::Job;
use proto::temporal::api::schedule::v1::{Schedule, ScheduleSpec};
use proto::temporal::api::workflowservice::v1 as service;
use tonic::{Request, Status};

use super::api::Api;
use super::cache::{Cache, Cached};

/// How long a page waits for a cached result: briefly for optional content, and long for its main content.
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(150);
pub(super) const LONG_WAIT: Duration = Duration::from_secs(10);
/// How long every page waits for the cluster's health status.
const HEALTH_WAIT: Duration = Duration::from_millis(30);

/// Reads that only the web UI needs. Each method takes the request type of the most similar public RPC, and requires
/// the same role.
#[tonic::async_trait]
pub trait Inspect: Send + Sync {
    /// Returns why the cluster answers only reads, if it does.
    fn read_only(&self) -> Option<&'static str>;

    async fn pending(&self, request: Request<service::DescribeWorkflowExecutionRequest>) -> Result<Pending, Status>;

    async fn attention(&self, request: Request<service::ListWorkflowExecutionsRequest>) -> Result<Attention, Status>;

    async fn trend(&self, request: Request<service::CountWorkflowExecutionsRequest>) -> Result<Trend, Status>;

    /// Returns the names of the task queues that have limits or other settings.
    async fn configured_queues(
        &self,
        request: Request<service::DescribeTaskQueueRequest>,
    ) -> Result<Vec<String>, Status>;

    /// Returns a batch operation's job, and the request that started it.
    async fn batch_job(
        &self,
        request: Request<service::DescribeBatchOperationRequest>,
    ) -> Result<(Job, service::StartBatchOperationRequest), Status>;

    /// Returns a schedule's canonical spec and next start times, without creating the schedule.
    async fn preview(
        &self,
        request: Request<service::CreateScheduleRequest>,
    ) -> Result<(ScheduleSpec, Vec<i64>), Status>;
}

pub struct Caches {
    counts: Cache<service::CountWorkflowExecutionsResponse>,
    attention: Cache<Attention>,
    trends: Cache<Trend>,
    problems: Cache<Vec<String>>,
}

impl Default for Caches {
    fn default() -> Self {
        let by_cost = (Duration::ZERO, Duration::from_secs(300));
        Self {
            counts: Cache::new(200, by_cost),
            attention: Cache::new(16, by_cost),
            trends: Cache::new(200, by_cost),
            problems: Cache::new(1, (Duration::from_secs(2), Duration::from_secs(2))),
        }
    }
}

impl Api {
    pub(super) async fn pending(&self, request: service::DescribeWorkflowExecutionRequest) -> Result<Pending, Status> {
        self.services.inspect.pending(self.workflow_request(request)?).await
    }

    pub(super) async fn configured_queues(&self, namespace: &str) -> Result<Vec<String>, Status> {
        let request = service::DescribeTaskQueueRequest { namespace: namespace.into(), ..Default::default() };
        self.services.inspect.configured_queues(self.workflow_request(request)?).await
    }

    pub(super) async fn batch_job(
        &self,
        request: service::DescribeBatchOperationRequest,
    ) -> Result<(Job, service::StartBatchOperationRequest), Status> {
        self.services.inspect.batch_job(self.workflow_request(request)?).await
    }

    pub(super) async fn preview(
        &self,
        namespace: &str,
        spec: ScheduleSpec,
    ) -> Result<(ScheduleSpec, Vec<i64>), Status> {
        let schedule = Some(Schedule { spec: Some(spec), ..Default::default() });
        let request = service::CreateScheduleRequest { namespace: namespace.into(), schedule, ..Default::default() };
        self.services.inspect.preview(self.workflow_request(request)?).await
    }

    /// Finds the workflows that need attention, bypassing the cache.
    pub(super) async fn find_attention(self, namespace: String) -> Result<Attention, Status> {
        let request = service::ListWorkflowExecutionsRequest { namespace, ..Default::default() };
        self.services.inspect.attention(self.workflow_request(request)?).await
    }

    pub(super) async fn attention(&self, namespace: &str, wait: Duration) -> Cached<Attention> {
        let load = self.clone().find_attention(namespace.into());
        self.in_namespace(namespace, self.services.caches.attention.get(namespace, wait, load)).await
    }

    pub(super) async fn trend(&self, namespace: &str) -> Cached<Trend> {
        let request = service::CountWorkflowExecutionsRequest { namespace: namespace.into(), query: String::new() };
        let api = self.clone();
        let load = async move { api.services.inspect.trend(api.workflow_request(request)?).await };
        self.in_namespace(namespace, self.services.caches.trends.get(namespace, SHORT_WAIT, load)).await
    }

    /// Counts the workflows that match a query condition, grouped by status.
    pub(super) async fn counts(
        &self,
        namespace: &str,
        condition: &str,
    ) -> Cached<service::CountWorkflowExecutionsResponse> {
        let query = format!("{condition} GROUP BY ExecutionStatus").trim().to_owned();
        let key = format!("{namespace:?} {query}");
        let (api, request) =
            (self.clone(), service::CountWorkflowExecutionsRequest { namespace: namespace.into(), query });
        let load = async move { api.count_workflow_executions(request).await };
        self.in_namespace(namespace, self.services.caches.counts.get(&key, SHORT_WAIT, load)).await
    }

    /// Returns a cached result only if the user may list the namespace's workflows. The check is needed because another
    /// user may have filled the cache.
    async fn in_namespace<V>(
        &self,
        namespace: &str,
        cached: impl std::future::Future<Output = Cached<V>>,
    ) -> Cached<V> {
        match self.may("ListWorkflowExecutions", namespace) {
            true => cached.await,
            false => Some(Err(Status::permission_denied("Request unauthorized."))),
        }
    }

    /// Returns the cluster's known health problems. Users without a cluster-wide role learn only whether there are any.
    pub(super) async fn cluster_problems(&self) -> Vec<String> {
        let admin = self.services.admin.clone();
        let load =
            async move { Ok(problems(admin.cluster_status(Request::new(ClusterStatusRequest {})).await?.get_ref())) };
        let found =
            self.services.caches.problems.get("", HEALTH_WAIT, load).await.and_then(Result::ok).unwrap_or_default();
        match found.is_empty() || self.may_see_cluster() {
            true => found.to_vec(),
            false => vec!["an operator can see why".into()],
        }
    }
}
