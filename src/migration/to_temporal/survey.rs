//! Finds out beforehand what Temporal cannot take.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures::TryStreamExt;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::server::api::adminservice::v1::{ImportWorkflowExecutionRequest, Versions};
use statemachine::time::nanos_or_zero;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::report::{Problem, Report};
use crate::runs::{self, Described};
use crate::server::Server;
use crate::settings::{self, Names};
use crate::{Migration, endpoints, outage, schedules, standalone};

/// How long the source may take to settle. A workflow task times out after two minutes at most.
const SETTLING_MAX: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A namespace that every Temporal server has.
pub const SYSTEM_NAMESPACE: &str = "temporal-system";

/// What the source's open runs have that no event describes.
#[derive(Default)]
pub struct Survey {
    pub names: Names,
    running_activities: usize,
    /// One of them, in words.
    pub first_running: Option<String>,
    pending_activities: usize,
    runs_with_timeout: usize,
    /// A run with a running workflow task, or with a message under way.
    unsettled: Option<WorkflowExecution>,
}

impl Survey {
    fn add(&mut self, run: &Described, awaits_replies: bool, sealed: Option<i64>) {
        self.names.add_queue(&run.info.task_queue);
        let run_timeout = run.rest.execution_config.as_ref().and_then(|config| config.workflow_run_timeout.as_ref());
        self.runs_with_timeout += usize::from(nanos_or_zero(run_timeout) > 0);
        for running in running_activities(run, sealed) {
            self.running_activities += 1;
            self.first_running.get_or_insert(running);
        }
        for activity in &run.rest.pending_activities {
            self.pending_activities += 1;
            let queue = activity.activity_options.as_ref().and_then(|options| options.task_queue.as_ref());
            queue.into_iter().for_each(|queue| self.names.add_queue(&queue.name));
        }
        if run.has_started_task() || awaits_replies {
            self.unsettled = Some(run.execution.clone());
        }
    }

    pub fn add_notes(&self, report: &mut Report) {
        report.count("running_activities", self.running_activities);
        if let Some(first) = &self.first_running {
            report.note(format!(
                "{} running activities, such as {first}, start again on Temporal, and their task tokens are void",
                self.running_activities
            ));
        }
        report.note("Temporal shows the time of the export as every run's start time");
        if self.runs_with_timeout > 0 {
            report.note(format!("the run timeouts of {} runs begin anew", self.runs_with_timeout));
        }
        if self.pending_activities > 0 {
            report.note(format!(
                "{} pending activities begin at attempt 1, without heartbeat details, pauses and changed options",
                self.pending_activities
            ));
        }
    }
}

/// Returns the activities of a run that workers have, or had when the source was `sealed`, in words.
pub fn running_activities(run: &Described, sealed: Option<i64>) -> impl Iterator<Item = String> + '_ {
    let running = run.rest.pending_activities.iter().filter(move |it| {
        run.is_open()
            && (it.last_started_time.is_some() || sealed.is_some_and(|since| outage::has_timed_out(it, since)))
    });
    running.map(|it| format!("{:?} of the workflow {:?}", it.activity_id, run.execution.workflow_id))
}

/// Asks Temporal to import a run without events, which it refuses in one way if it could import real ones.
pub async fn obstacle_of_target(target: &Server) -> anyhow::Result<Option<Problem>> {
    let execution =
        Some(WorkflowExecution { workflow_id: "everstep-check".into(), run_id: uuid::Uuid::new_v4().to_string() });
    let request = ImportWorkflowExecutionRequest {
        namespace: SYSTEM_NAMESPACE.into(),
        execution,
        version_history: Some(Versions::default()),
        ..Default::default()
    };
    let needs = "it must offer its AdminService, and have `clusterMetadata.enableGlobalNamespace: true`";
    match target.call(request).await {
        Err(failed) if failed.is_inconclusive() => Err(failed.into()),
        Err(failed) if failed.status.code() != Code::InvalidArgument => {
            let (message, code) = (failed.status.message(), failed.status.code());
            Ok(Some(Problem::new("server", &target.to_string(), format!("{needs}: {message} ({code:?})"))))
        }
        _ => Ok(None),
    }
}

/// Describes the open runs, and reports those that cannot go on at Temporal after waiting that long for a worker.
pub async fn open_runs(migration: &Arc<Migration>, wait: i64, report: &mut Report) -> anyhow::Result<Survey> {
    let sealed = outage::began(&migration.source).await?;
    let mut described =
        runs::in_parallel(runs::listed(&migration.source, migration.source.open_runs_query().await?), |info| {
            let (migration, run) = (migration.clone(), runs::execution(&info));
            async move {
                let awaits_replies =
                    migration.source.copies(std::slice::from_ref(&run)).await?.iter().any(|copy| copy.awaits_replies);
                let Some(run) = runs::describe(&migration.source, &run).await?.filter(Described::is_open) else {
                    return Ok(None);
                };
                Ok(Some((super::trial::expired_activity(&migration, &run, wait).await?, run, awaits_replies)))
            }
        });
    let mut survey = Survey::default();
    report.count("open_runs", 0);
    while let Some(found) = described.try_next().await? {
        let Some((expired, run, awaits_replies)) = found else { continue };
        expired.into_iter().for_each(|reason| report.problem(Problem::of_run(&run.execution, reason)));
        report.count("open_runs", 1);
        match super::run::obstacle(migration, &run) {
            Some(reason) => report.problem(Problem::of_run(&run.execution, reason)),
            None => survey.add(&run, awaits_replies, sealed),
        }
    }
    Ok(survey)
}

/// Like [`open_runs`], once no workflow task is running and no message is under way.
pub async fn settled_runs(migration: &Arc<Migration>, wait: i64, report: &mut Report) -> anyhow::Result<Survey> {
    let began = Instant::now();
    loop {
        let mut attempt = Report::default();
        let survey = open_runs(migration, wait, &mut attempt).await?;
        let Some(run) = &survey.unsettled else {
            attempt.problems.into_iter().for_each(|problem| report.problem(problem));
            return Ok(survey);
        };
        ensure!(
            began.elapsed() < SETTLING_MAX,
            "the workflow {:?} still has a running task or an unanswered signal",
            run.workflow_id
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports the schedules, worker deployments, search attributes and Nexus endpoints, and what they lose.
pub async fn the_rest(migration: &Migration, report: &mut Report) -> anyhow::Result<()> {
    let source = &migration.source;
    report.count("schedules", schedules::ids(source).await?.len());
    if report.counted("schedules") > 0 {
        report.note("schedules lose their counts, their last result, and track of the workflows that are running");
    }
    report.count("worker_deployments", settings::deployment_names(source).await?.len());
    if report.counted("worker_deployments") > 0 {
        report.note("versions of worker deployments lose their metadata and their state of drainage");
    }
    report.count("search_attributes", settings::search_attributes(source).await?.unwrap_or_default().len());
    endpoints::check(migration, report).await?;
    crate::dropped::report(migration, &Default::default(), &Default::default(), report).await?;
    standalone::report_unmoved(source, report).await
}
