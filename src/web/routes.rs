//! Maps the web UI's URLs to page handlers.

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};

use super::login::Login;
use super::pages::{
    activities, attention, batches, cluster, concurrency, deployments, endpoints, exported, live_settings, namespaces,
    overview, schedules, settings, task_queues, workers, workflow, workflows,
};

/// Maximum size of a submitted form. It leaves space for the largest payload after URL encoding.
const FORM_BYTES_MAX: usize = 8 << 20;
/// Tabs of a run in Temporal's UI whose content is on the run's overview page here. Their URLs show that page.
const OTHER_VIEWS: [&str; 6] =
    ["/pending-activities", "/workers", "/relationships", "/user-metadata", "/search-attributes", "/memo"];

pub(super) fn pages(file_bytes_max: usize) -> Router<Login> {
    let in_namespace = Router::new()
        .route("/", get(overview::page))
        .route("/attention", get(attention::page))
        .route("/workflows", get(workflows::page))
        .route("/workflows/+change", post(workflows::change))
        .route("/workflows/+views", post(workflows::save_view))
        .route("/workflows/+start", get(workflows::start_form).post(workflows::start))
        .route("/workflows/{workflow}", get(workflow::latest))
        .nest("/workflows/{workflow}/{run}", run())
        .route("/archival", get(workflows::archived))
        .route("/schedules", get(schedules::list).post(schedules::change_many))
        .route("/schedules/+new", get(schedules::new).post(schedules::create))
        .route("/schedules/+preview", post(schedules::preview))
        .route("/schedules/{schedule}", get(schedules::page).post(schedules::act))
        .route("/schedules/{schedule}/edit", get(schedules::edit).post(schedules::change))
        .route("/schedules/{schedule}/backfill", post(schedules::backfill))
        .route("/batches", get(batches::list))
        .route("/batches/{job}", get(batches::one).post(batches::stop))
        .route("/activities", get(activities::list))
        .route("/activities/{activity}/{run}", get(activities::one).post(activities::change))
        .route("/task-queues", get(task_queues::list))
        .route("/task-queues/{queue}", get(task_queues::one).post(concurrency::change))
        .route("/workers", get(workers::list))
        .route("/deployments", get(deployments::list))
        .route("/deployments/{deployment}", get(deployments::one).post(deployments::change))
        .route("/settings", get(settings::page).post(settings::change))
        .route("/settings/live", get(live_settings::of_namespace))
        .route("/settings/archival", post(settings::switch_archival))
        .route("/settings/attributes", post(settings::change_attributes));
    Router::new()
        .route("/", get(namespaces::page))
        .route("/namespaces", post(namespaces::create))
        .nest("/namespaces/{namespace}", in_namespace.layer(DefaultBodyLimit::max(FORM_BYTES_MAX)))
        .route("/cluster", get(cluster::page).post(cluster::change))
        .route("/cluster/settings", get(live_settings::of_cluster).post(live_settings::change))
        .route("/endpoints", get(endpoints::list).post(endpoints::change))
        .route("/open", get(exported::form).post(exported::show).layer(DefaultBodyLimit::max(file_bytes_max)))
}

/// Routes below the URL of a workflow run.
fn run() -> Router<Login> {
    OTHER_VIEWS
        .into_iter()
        .fold(Router::new(), |router, view| router.route(view, get(workflow::page)))
        .route("/", get(workflow::page))
        .route("/history", get(workflow::history_page))
        .route("/history/events/{event}", get(workflow::event_page))
        .route("/reset", get(workflow::reset_form))
        .route("/metadata", get(workflow::metadata))
        .route("/query", get(workflow::queries_page))
        .route("/call-stack", get(workflow::queries_page))
        .route("/events", get(workflow::events))
        .route("/export", get(workflow::export))
        .route("/timeline", get(workflow::timeline))
        .route("/state", get(workflow::state))
        .route("/queries", get(workflow::queries_page).post(workflow::ask))
        .route("/activity", post(workflow::change_activity))
        .route("/change/{name}", post(workflow::change))
}
