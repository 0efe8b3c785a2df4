//! Tests of the web UI's pages against mock services.

mod guards;

use std::collections::BTreeMap;

use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use everstep_auth::Authenticator;
use everstep_auth::testing::{KEY, Keys};
use everstep_reads::attention::{Attention, Reason, StuckRun};
use everstep_reads::pending::{FailureMessage, Pending};
use everstep_reads::trend::Trend;
use proto::everstep::admin::v1 as admin;
use proto::everstep::admin::v1::{NodeStatus, ShardReplica, ShardStatus};
use proto::everstep::batch::v1::Job;
use proto::temporal::api::activity::v1::{ActivityExecutionInfo, ActivityExecutionListInfo};
use proto::temporal::api::batch::v1::BatchOperationInfo;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::deployment::v1::WorkerDeploymentInfo;
use proto::temporal::api::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary;
use proto::temporal::api::enums::v1::{EventType, WorkflowExecutionStatus};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{History, HistoryEvent, WorkflowExecutionFailedEventAttributes};
use proto::temporal::api::namespace::v1::NamespaceInfo;
use proto::temporal::api::operatorservice::v1 as operator;
use proto::temporal::api::schedule::v1::{
    Schedule, ScheduleActionResult, ScheduleInfo, ScheduleListEntry, ScheduleListInfo, ScheduleSpec,
    StructuredCalendarSpec,
};
use proto::temporal::api::taskqueue::v1::PollerInfo;
use proto::temporal::api::worker::v1::WorkerListInfo;
use proto::temporal::api::workflow::v1::{PendingActivityInfo, WorkflowExecutionInfo};
use proto::temporal::api::workflowservice::v1::workflow_service_server::WorkflowService;
use proto::temporal::api::workflowservice::v1::*;
use statemachine::concurrency;
use statemachine::quarantine::{Quarantine, Subject};
use tonic::{Request as Call, Response as Answer};
use tower::ServiceExt;

use super::*;

const HOSTILE: &str = "<script>alert('x')</script>\"\u{202e}";

/// Mock services that put HTML into every string they return, to test escaping.
struct Hostile;

fn info() -> WorkflowExecutionInfo {
    WorkflowExecutionInfo {
        execution: Some(WorkflowExecution { workflow_id: HOSTILE.into(), run_id: "run/1".into() }),
        r#type: Some(WorkflowType { name: HOSTILE.into() }),
        status: WorkflowExecutionStatus::Running.into(),
        task_queue: HOSTILE.into(),
        history_length: 1,
        ..WorkflowExecutionInfo::default()
    }
}

fn history() -> Option<History> {
    let failure = Some(Failure { message: HOSTILE.into(), ..Failure::default() });
    let attributes = WorkflowExecutionFailedEventAttributes { failure, ..Default::default() };
    let event = HistoryEvent {
        event_id: 1,
        event_type: EventType::WorkflowExecutionFailed.into(),
        attributes: Some(Attributes::WorkflowExecutionFailedEventAttributes(attributes)),
        ..HistoryEvent::default()
    };
    Some(History::from(vec![event]))
}

/// Implements each listed RPC of the mock with a closure from request to response.
macro_rules! answers {
    ($($method:ident($request:ident) -> $response:ident = $answer:expr;)*) => {
        #[tonic::async_trait]
        impl WorkflowService for Hostile {
            $(async fn $method(&self, call: Call<$request>) -> Result<Answer<$response>, Status> {
                let answer: fn($request) -> Result<$response, Status> = $answer;
                answer(call.into_inner()).map(Answer::new)
            })*
        }
    };
}

answers! {
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse = |_| {
        let namespace_info = Some(NamespaceInfo { name: HOSTILE.into(), description: HOSTILE.into(), ..Default::default() });
        let namespaces = vec![DescribeNamespaceResponse { namespace_info, ..Default::default() }];
        Ok(ListNamespacesResponse { namespaces, next_page_token: vec![1, 2].into() })
    };
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse = |_| {
        let data = BTreeMap::from([(format!("view:{HOSTILE}"), "query=x".to_owned())]);
        let namespace_info = Some(NamespaceInfo { description: HOSTILE.into(), data, ..Default::default() });
        Ok(DescribeNamespaceResponse { namespace_info, ..Default::default() })
    };
    list_workflow_executions(ListWorkflowExecutionsRequest) -> ListWorkflowExecutionsResponse = |request| {
        match request.query.as_str() {
            "bad = 1" => Err(Status::invalid_argument(HOSTILE)),
            "gone = 1" => Err(Status::not_found(HOSTILE)),
            "rare = 1" => Ok(ListWorkflowExecutionsResponse { executions: vec![], next_page_token: vec![7].into() }),
            _ => Ok(ListWorkflowExecutionsResponse { executions: vec![info()], next_page_token: vec![7].into() }),
        }
    };
    count_workflow_executions(CountWorkflowExecutionsRequest) -> CountWorkflowExecutionsResponse = |_| {
        Ok(CountWorkflowExecutionsResponse { count: 77, groups: vec![] })
    };
    describe_workflow_execution(DescribeWorkflowExecutionRequest) -> DescribeWorkflowExecutionResponse = |request| {
        assert!(["run/1", ""].contains(&request.execution.expect("an execution").run_id.as_str()));
        let last_failure = Some(Failure { message: HOSTILE.into(), ..Failure::default() });
        let activity = PendingActivityInfo { activity_id: HOSTILE.into(), attempt: 3, last_failure, ..Default::default() };
        let pending_activities = vec![activity];
        Ok(DescribeWorkflowExecutionResponse { workflow_execution_info: Some(info()), pending_activities, ..Default::default() })
    };
    get_workflow_execution_history(GetWorkflowExecutionHistoryRequest) -> GetWorkflowExecutionHistoryResponse = |_| {
        Ok(GetWorkflowExecutionHistoryResponse { history: history(), ..Default::default() })
    };
    signal_workflow_execution(SignalWorkflowExecutionRequest) -> SignalWorkflowExecutionResponse = |request| {
        assert_eq!((request.signal_name.as_str(), request.request_id.as_str()), ("approve", "r1"));
        assert_eq!(request.input.expect("an argument").payloads[0].data, "{\"by\": \"me\"}");
        Ok(SignalWorkflowExecutionResponse::default())
    };
    query_workflow(QueryWorkflowRequest) -> QueryWorkflowResponse = |_| Err(Status::invalid_argument(HOSTILE));
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse = |_| {
        let info = Some(ScheduleListInfo { notes: HOSTILE.into(), paused: true, ..Default::default() });
        let schedules = vec![ScheduleListEntry { schedule_id: HOSTILE.into(), info, ..Default::default() }];
        Ok(ListSchedulesResponse { schedules, next_page_token: vec![7].into() })
    };
    describe_schedule(DescribeScheduleRequest) -> DescribeScheduleResponse = |_| {
        let action = ScheduleActionResult { start_workflow_result: info().execution, ..Default::default() };
        let calendar = StructuredCalendarSpec { comment: HOSTILE.into(), ..Default::default() };
        let spec = Some(ScheduleSpec { structured_calendar: vec![calendar], ..Default::default() });
        Ok(DescribeScheduleResponse {
            schedule: Some(Schedule { spec, ..Default::default() }),
            info: Some(ScheduleInfo { recent_actions: vec![action], ..Default::default() }),
            ..Default::default()
        })
    };
    list_batch_operations(ListBatchOperationsRequest) -> ListBatchOperationsResponse = |_| {
        let operation_info = vec![BatchOperationInfo { job_id: HOSTILE.into(), ..Default::default() }];
        Ok(ListBatchOperationsResponse { operation_info, ..Default::default() })
    };
    describe_batch_operation(DescribeBatchOperationRequest) -> DescribeBatchOperationResponse = |_| {
        Ok(DescribeBatchOperationResponse { reason: HOSTILE.into(), query: HOSTILE.into(), ..Default::default() })
    };
    list_activity_executions(ListActivityExecutionsRequest) -> ListActivityExecutionsResponse = |_| {
        let activity = ActivityExecutionListInfo { activity_id: HOSTILE.into(), ..Default::default() };
        Ok(ListActivityExecutionsResponse { executions: vec![activity], ..Default::default() })
    };
    describe_activity_execution(DescribeActivityExecutionRequest) -> DescribeActivityExecutionResponse = |_| {
        let last_failure = Some(Failure { message: HOSTILE.into(), ..Failure::default() });
        let info = Some(ActivityExecutionInfo { last_failure, ..Default::default() });
        Ok(DescribeActivityExecutionResponse { info, ..Default::default() })
    };
    describe_task_queue(DescribeTaskQueueRequest) -> DescribeTaskQueueResponse = |_| {
        let pollers = vec![PollerInfo { identity: HOSTILE.into(), ..Default::default() }];
        Ok(DescribeTaskQueueResponse { pollers, ..Default::default() })
    };
    list_worker_deployments(ListWorkerDeploymentsRequest) -> ListWorkerDeploymentsResponse = |_| {
        let summary = list_worker_deployments_response::WorkerDeploymentSummary { name: HOSTILE.into(), ..Default::default() };
        Ok(ListWorkerDeploymentsResponse { worker_deployments: vec![summary], ..Default::default() })
    };
    describe_worker_deployment(DescribeWorkerDeploymentRequest) -> DescribeWorkerDeploymentResponse = |_| {
        let deployment_version = Some(statemachine::deployment::version::new("d", HOSTILE));
        let version_summaries = vec![WorkerDeploymentVersionSummary { deployment_version, ..Default::default() }];
        let info = WorkerDeploymentInfo { version_summaries, manager_identity: HOSTILE.into(), ..Default::default() };
        Ok(DescribeWorkerDeploymentResponse { worker_deployment_info: Some(info), ..Default::default() })
    };
    describe_worker_deployment_version(DescribeWorkerDeploymentVersionRequest) -> DescribeWorkerDeploymentVersionResponse = |_| {
        let queue = describe_worker_deployment_version_response::VersionTaskQueue { name: HOSTILE.into(), ..Default::default() };
        Ok(DescribeWorkerDeploymentVersionResponse { version_task_queues: vec![queue], ..Default::default() })
    };
    set_worker_deployment_current_version(SetWorkerDeploymentCurrentVersionRequest) -> SetWorkerDeploymentCurrentVersionResponse = |_| {
        Ok(Default::default())
    };
    list_workers(ListWorkersRequest) -> ListWorkersResponse = |_| {
        let workers = vec![WorkerListInfo { worker_identity: HOSTILE.into(), ..Default::default() }];
        Ok(ListWorkersResponse { workers, ..Default::default() })
    };
}

#[tonic::async_trait]
impl operator::operator_service_server::OperatorService for Hostile {
    async fn list_search_attributes(
        &self,
        _: Call<operator::ListSearchAttributesRequest>,
    ) -> Result<Answer<operator::ListSearchAttributesResponse>, Status> {
        let custom_attributes = BTreeMap::from([(HOSTILE.to_owned(), 2)]);
        Ok(Answer::new(operator::ListSearchAttributesResponse { custom_attributes, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl admin::admin_server::Admin for Hostile {
    async fn cluster_status(
        &self,
        _: Call<admin::ClusterStatusRequest>,
    ) -> Result<Answer<admin::ClusterStatusResponse>, Status> {
        let replica = ShardReplica { node_id: 2, applied: 1, lag: 9, up: true, learner: false };
        Ok(Answer::new(admin::ClusterStatusResponse {
            cluster_id: HOSTILE.into(),
            nodes: vec![
                NodeStatus {
                    node_id: 1,
                    api_address: HOSTILE.into(),
                    location: HOSTILE.into(),
                    ..NodeStatus::default()
                },
                NodeStatus { node_id: 2, up: true, member: "joining".into(), ..NodeStatus::default() },
            ],
            shards: vec![ShardStatus { shard: 1, replicas: vec![replica], ..ShardStatus::default() }],
            answered_by: 1,
            format: 1,
            quarantined: vec![quarantined()],
            quarantined_count: 1,
            survival: Some(statemachine::state::Survival { goal: 0, leader_regions: vec![HOSTILE.into()] }),
            ..Default::default()
        }))
    }

    async fn list_quarantined(
        &self,
        _: Call<admin::ListQuarantinedRequest>,
    ) -> Result<Answer<admin::ListQuarantinedResponse>, Status> {
        Ok(Answer::new(admin::ListQuarantinedResponse { quarantined: vec![quarantined()], ..Default::default() }))
    }

    async fn list_endpoints(
        &self,
        _: Call<admin::ListEndpointsRequest>,
    ) -> Result<Answer<admin::ListEndpointsResponse>, Status> {
        let callers = [("id".into(), HOSTILE.into())].into();
        let endpoints = vec![proto::everstep::nexus::v1::Endpoint { callers, ..Default::default() }];
        Ok(Answer::new(admin::ListEndpointsResponse { endpoints }))
    }
}

#[tonic::async_trait]
impl Inspect for Hostile {
    fn read_only(&self) -> Option<&'static str> {
        Some("the cluster is a standby")
    }

    async fn pending(&self, _: Call<DescribeWorkflowExecutionRequest>) -> Result<Pending, Status> {
        let timers = vec![statemachine::state::Timer { timer_id: HOSTILE.into(), ..Default::default() }];
        Ok(Pending { timers, ..Pending::default() })
    }

    async fn attention(&self, _: Call<ListWorkflowExecutionsRequest>) -> Result<Attention, Status> {
        let (mut found, text) = (Attention::default(), || HOSTILE.to_owned());
        let run = StuckRun {
            workflow_id: text(),
            run_id: "run/1".into(),
            workflow_type: text(),
            message: Some(FailureMessage::Text(text())),
            attempt: 3,
        };
        found.add(Reason::ActivityRetries { activity_type: text(), pattern: text() }, run);
        Ok(found)
    }

    async fn trend(&self, _: Call<CountWorkflowExecutionsRequest>) -> Result<Trend, Status> {
        Ok(Trend::until(everstep_base::clock::now()))
    }

    async fn configured_queues(&self, _: Call<DescribeTaskQueueRequest>) -> Result<Vec<String>, Status> {
        Ok(vec![HOSTILE.into()])
    }

    async fn batch_job(
        &self,
        _: Call<DescribeBatchOperationRequest>,
    ) -> Result<(Job, StartBatchOperationRequest), Status> {
        let job = Job { stop_reason: HOSTILE.into(), ..Default::default() };
        Ok((job, StartBatchOperationRequest { visibility_query: HOSTILE.into(), ..Default::default() }))
    }

    async fn preview(&self, _: Call<CreateScheduleRequest>) -> Result<(ScheduleSpec, Vec<i64>), Status> {
        Err(Status::invalid_argument(HOSTILE))
    }
}

#[tonic::async_trait]
impl concurrency::concurrency_service_server::ConcurrencyService for Hostile {
    async fn describe_concurrency(
        &self,
        _: Call<concurrency::DescribeConcurrencyRequest>,
    ) -> Result<Answer<concurrency::DescribeConcurrencyResponse>, Status> {
        let limit = Some(concurrency::Limit { keys: [(HOSTILE.into(), 1)].into(), ..Default::default() });
        let holders = vec![concurrency::Execution { id: HOSTILE.into(), key: HOSTILE.into(), ..Default::default() }];
        let by_workflow_type = [(HOSTILE.into(), concurrency::Usage { limit, holders, ..Default::default() })].into();
        Ok(Answer::new(concurrency::DescribeConcurrencyResponse { by_workflow_type }))
    }
}

fn quarantined() -> admin::Quarantined {
    let subject = Some(Subject { id: HOSTILE.into(), ..Default::default() });
    let quarantine = Some(Quarantine { subject, op: HOSTILE.into(), reason: HOSTILE.into(), ..Default::default() });
    admin::Quarantined { shard: 1, namespace: HOSTILE.into(), quarantine }
}

fn services() -> Services {
    let hostile = Arc::new(Hostile);
    Services {
        workflows: hostile.clone(),
        memory: crate::Memory::new(4 << 30),
        operators: hostile.clone(),
        admin: hostile.clone(),
        concurrency: hostile.clone(),
        inspect: hostile,
        caches: Default::default(),
        authentication: Default::default(),
        audit: None,
    }
}

pub(crate) fn authentication(needs_login: bool) -> everstep_auth::Authentication {
    let authenticator = Authenticator::new(&Default::default(), &Default::default(), Arc::new(Keys::default()));
    needs_login.then(|| Arc::new(authenticator)).into()
}

fn login(needs_login: bool) -> Login {
    let services = Services { authentication: authentication(needs_login), ..services() };
    Login { services: Arc::new(services), is_encrypted: needs_login, passes_token: false }
}

fn pages(login: Login) -> Router {
    router(login, Arc::default())
}

async fn get_page(path: &str) -> (StatusCode, Response<Body>) {
    let request = Request::builder().uri(path).body(Body::empty()).expect("a request");
    let response = pages(login(false)).oneshot(request).await.expect("infallible");
    (response.status(), response)
}

async fn text(path: &str) -> (StatusCode, String) {
    let (status, response) = get_page(path).await;
    let bytes = to_bytes(response.into_body(), 1 << 20).await.expect("a body");
    (status, String::from_utf8(bytes.to_vec()).expect("UTF-8"))
}

#[tokio::test]
async fn user_data_is_escaped_on_every_page() {
    let pages = [
        ("/", StatusCode::OK),
        ("/namespaces/a", StatusCode::OK),
        ("/namespaces/a/attention", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/history/events/1", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/history?kind=failures&text=%3Cscript%3E", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/pending-activities", StatusCode::OK),
        ("/namespaces/a%3Cscript%3E/workflows?query=%3Cscript%3E%22", StatusCode::OK),
        ("/namespaces/a/workflows?query=bad+%3D+1", StatusCode::OK),
        ("/namespaces/a/workflows?query=gone+%3D+1", StatusCode::NOT_FOUND),
        ("/namespaces/a/workflows?columns=id,%3Cscript%3E&sort=-id", StatusCode::OK),
        ("/namespaces/a/workflows/+start?workflow=%3Cscript%3E", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/history?form=full", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/history?form=json", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/events?form=full", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/timeline", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/state?event=1", StatusCode::OK),
        ("/namespaces/a/workflows/w%3Cscript%3E/run%2F1/queries", StatusCode::OK),
        ("/namespaces/a/schedules", StatusCode::OK),
        ("/namespaces/a/schedules/s", StatusCode::OK),
        ("/namespaces/a/schedules/s/edit", StatusCode::OK),
        ("/namespaces/a/batches", StatusCode::OK),
        ("/namespaces/a/batches/j", StatusCode::OK),
        ("/namespaces/a/activities", StatusCode::OK),
        ("/namespaces/a/activities/a/r", StatusCode::OK),
        ("/namespaces/a/task-queues", StatusCode::OK),
        ("/namespaces/a/task-queues/q", StatusCode::OK),
        ("/namespaces/a/workers", StatusCode::OK),
        ("/namespaces/a/deployments", StatusCode::OK),
        ("/namespaces/a/deployments/d", StatusCode::OK),
        ("/namespaces/a/settings", StatusCode::OK),
        ("/cluster", StatusCode::OK),
        ("/endpoints", StatusCode::OK),
    ];
    for (path, expected) in pages {
        let (status, body) = text(path).await;
        assert_eq!(status, expected, "{path}: {body}");
        let foreign = body.replace("<script type=\"module\" src=\"/assets/", "").replace("<script src=\"/assets/", "");
        assert!(!foreign.contains("<script") && !foreign.contains('\u{202e}'), "{path}: {body}");
        assert!(body.contains("&lt;script&gt;"), "{path}: {body}");
    }
}

#[tokio::test]
async fn pages_link_to_each_other() {
    let (_, namespaces) = text("/").await;
    assert!(namespaces.contains("href=\"/namespaces/%3Cscript%3E"), "{namespaces}");
    assert!(namespaces.contains("href=\"/?page=0102\""), "{namespaces}");
    let (_, list) = text("/namespaces/a/workflows?query=x").await;
    assert!(list.contains("/run%2F1\"") && list.contains("All <b>77</b>"), "{list}");
    assert!(list.contains("?query=x&amp;page=07\""), "{list}");
    let (_, empty) = text("/namespaces/a/workflows?query=rare+%3D+1").await;
    assert!(empty.contains("&amp;page=07\""), "{empty}");
    let (_, schedules) = text("/namespaces/a/schedules").await;
    assert!(schedules.contains("href=\"/namespaces/a/workflows\"") && schedules.contains("?page=07\""), "{schedules}");
    let (_, schedule) = text("/namespaces/a/schedules/s").await;
    assert!(schedule.contains("/run%2F1\""), "{schedule}");
    let (_, cluster) = text("/cluster").await;
    assert!(cluster.contains("node 2 −9"), "{cluster}");
    assert!(cluster.contains(">down<") && cluster.contains(">joining<"), "{cluster}");
    let (status, response) = get_page("/namespaces/a/workflows/w").await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    assert_eq!(response.headers()["location"], "/namespaces/a/workflows/w/run%2F1");
}

#[tokio::test]
async fn every_response_has_the_security_headers() {
    for path in ["/", "/nothing", "/namespaces/a/workflows?query=gone+%3D+1"] {
        let (_, response) = get_page(path).await;
        let header = |name: &str| response.headers()[name].to_str().expect("text").to_owned();
        assert!(header("content-security-policy").contains("script-src 'self';"), "{path}");
        assert_eq!(
            (header("x-frame-options").as_str(), header("cache-control").as_str()),
            ("DENY", "no-store"),
            "{path}"
        );
    }
    let (_, page) = text("/").await;
    let style = page.split('"').find(|text| text.ends_with("/style.css")).expect("a style");
    let (status, response) = get_page(style).await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(response.headers()["content-type"], "text/css; charset=utf-8");
    assert!(response.headers()["cache-control"].to_str().expect("text").contains("immutable"));
}

#[tokio::test]
async fn an_unchanged_page_is_not_sent_again() {
    let ask = async |version: &str| {
        let request =
            Request::builder().uri("/cluster").header("x-requested-with", "everstep").header("if-none-match", version);
        pages(login(false)).oneshot(request.body(Body::empty()).expect("a request")).await.expect("infallible")
    };
    let first = ask("W/\"old\"").await;
    assert_eq!(first.status(), StatusCode::OK);
    assert_eq!(ask(first.headers()["etag"].to_str().expect("text")).await.status(), StatusCode::NOT_MODIFIED);
}

#[tokio::test]
async fn every_link_has_the_prefix() {
    let settings = Arc::new(Web { public_path: Some("/ui/".into()), ..Web::default() });
    for path in ["/ui", "/ui/cluster", "/open", "/ui/login", "/ui/namespaces/a/workflows/w/run%2F1", "/ui/nothing"] {
        let request = Request::builder().uri(path).body(Body::empty()).expect("a request");
        let response = router(login(false), settings.clone()).oneshot(request).await.expect("infallible");
        assert_eq!(response.status().is_success(), path != "/ui/nothing", "{path}");
        let page =
            String::from_utf8_lossy(&to_bytes(response.into_body(), 1 << 20).await.expect("a body")).into_owned();
        let paths: Vec<_> = page.split("=\"/").skip(1).collect();
        assert!(paths.len() > 5 && paths.iter().all(|rest| rest.starts_with("ui")), "{path}: {page}");
    }
}

/// Sends a request to a web UI that requires a login. Returns the status and the `location` and `set-cookie` headers.
async fn ask(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, String, String) {
    ask_pages(login(true), method, path, headers, body).await
}

async fn ask_pages(
    login: Login,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> (u16, String, String) {
    let mut request = Request::builder().method(method).uri(path).header("host", "pages:8233");
    request = request.header("content-type", "application/x-www-form-urlencoded");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::from(body.to_owned())).expect("a request");
    let response = pages(login).oneshot(request).await.expect("infallible");
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    (response.status().as_u16(), header("location").to_owned(), header("set-cookie").to_owned())
}

#[tokio::test]
async fn a_signal_is_sent_and_the_page_says_so() {
    let path = "/namespaces/a/workflows/w/run%2F1/change/signal";
    let body = "name=approve&input=%7B%22by%22%3A+%22me%22%7D&request_id=r1";
    let (status, location, cookie) = ask_pages(login(false), "POST", path, &[], body).await;
    assert_eq!((status, location.as_str()), (303, "/namespaces/a/workflows/w/run%2F1"));
    assert!(
        cookie.starts_with("everstep-notice=Signal%20sent%3A%20approve; Path=/namespaces/a/workflows/w/run%2F1; "),
        "{cookie}"
    );
    for (headers, body) in
        [([("sec-fetch-site", "cross-site")], body), ([("accept", "*/*")], "name=approve&input=hello")]
    {
        let refused = ask_pages(login(false), "POST", path, &headers, body).await;
        assert!([400, 403].contains(&refused.0), "{refused:?}");
    }
}
