//! The services behind the web UI: the same handlers that serve API clients and operators, plus reads that only the web
//! UI needs.

use std::sync::Arc;

use everstep_api::call::Call;
use everstep_api::workflow_service::inspect;
use everstep_api::{
    ApiParts, BacklogHistory, ConcurrencyService, Explainer, Frontend, OperatorService, WorkflowService,
};
use everstep_auth::Grant;
use everstep_cluster::{AdminService, ReadOnly};
use everstep_reads::attention::Attention;
use everstep_reads::pending::Pending;
use everstep_reads::trend::Trend;
use everstep_web::{Inspect, Services, explain};
use futures::FutureExt;
use proto::everstep::batch::v1::Job;
use proto::everstep::trouble::v1::{DescribeTroubleRequest, DescribeTroubleResponse, ListTroublesResponse};
use proto::temporal::api::schedule::v1::ScheduleSpec;
use proto::temporal::api::workflowservice::v1 as service;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

/// Builds the web UI's services, and starts a task that records the backlog history until `stop` is cancelled.
pub(super) fn services(
    parts: &ApiParts,
    frontend: Arc<Frontend>,
    admin: Arc<AdminService>,
    stop: &CancellationToken,
) -> Arc<Services> {
    let backlogs = Arc::new(BacklogHistory::default());
    tokio::spawn(stop.clone().run_until_cancelled_owned(backlogs.clone().record(parts.router.clone())));
    let services = Arc::new(Services {
        workflows: Arc::new(WorkflowService::new(frontend.clone())),
        operators: Arc::new(OperatorService::new(frontend.clone())),
        admin,
        concurrency: Arc::new(ConcurrencyService { frontend: frontend.clone() }),
        inspect: Arc::new(Inspector { frontend: frontend.clone(), backlogs }),
        authentication: parts.authentication.clone(),
        audit: parts.audit.clone(),
        caches: Default::default(),
        memory: everstep_web::Memory::new(parts.memory.bytes),
    });
    let explainer: Arc<dyn Explainer> = Arc::new(Pages(services.clone()));
    frontend.explainer.get_or_init(|| Arc::downgrade(&explainer));
    // The pages hold the frontend, so it must not hold them.
    tokio::spawn(stop.clone().cancelled_owned().map(move |()| drop(explainer)));
    services
}

struct Pages(Arc<Services>);

#[tonic::async_trait]
impl Explainer for Pages {
    async fn describe(
        &self,
        grant: Option<Grant>,
        request: DescribeTroubleRequest,
    ) -> Result<DescribeTroubleResponse, Status> {
        explain::run(&self.0, grant, request).await
    }

    async fn list(&self, grant: Option<Grant>, namespace: String) -> Result<ListTroublesResponse, Status> {
        explain::attention(&self.0, grant, namespace).await
    }
}

struct Inspector {
    frontend: Arc<Frontend>,
    backlogs: Arc<BacklogHistory>,
}

#[tonic::async_trait]
impl Inspect for Inspector {
    fn read_only(&self) -> Option<&'static str> {
        self.frontend.router.directory.read_only().map(ReadOnly::explain)
    }

    async fn pending(&self, request: Request<service::DescribeWorkflowExecutionRequest>) -> Result<Pending, Status> {
        Ok(inspect::pending(&self.frontend, Call::new(request)).await?)
    }

    async fn attention(&self, request: Request<service::ListWorkflowExecutionsRequest>) -> Result<Attention, Status> {
        Ok(inspect::attention(&self.frontend, Call::new(request)).await?)
    }

    async fn trend(&self, request: Request<service::CountWorkflowExecutionsRequest>) -> Result<Trend, Status> {
        Ok(inspect::trend(&self.frontend, &self.backlogs, Call::new(request)).await?)
    }

    async fn configured_queues(
        &self,
        request: Request<service::DescribeTaskQueueRequest>,
    ) -> Result<Vec<String>, Status> {
        Ok(inspect::configured_queues(&self.frontend, Call::new(request)).await?)
    }

    async fn batch_job(
        &self,
        request: Request<service::DescribeBatchOperationRequest>,
    ) -> Result<(Job, service::StartBatchOperationRequest), Status> {
        Ok(inspect::batch_job(&self.frontend, Call::new(request)).await?)
    }

    async fn preview(
        &self,
        request: Request<service::CreateScheduleRequest>,
    ) -> Result<(ScheduleSpec, Vec<i64>), Status> {
        Ok(inspect::preview(&self.frontend, Call::new(request)).await?)
    }
}
