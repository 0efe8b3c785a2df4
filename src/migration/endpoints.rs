//! Compares and copies Nexus endpoints. Their names belong to a whole cluster, so the target may use one already.

use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::nexus::v1::{EndpointSpec, endpoint_target::Variant};
use proto::temporal::api::operatorservice::v1 as operator;
use statemachine::Rule;

use super::Migration;
use super::report::{Problem, Report};
use super::server::{Failed, Server};
use super::settings::{describe_queue, refusal};

const KIND: &str = "Nexus endpoint";

async fn list(server: &Server) -> Result<Option<Vec<EndpointSpec>>, Failed> {
    let (mut request, mut all) =
        (operator::ListNexusEndpointsRequest { page_size: 100, ..Default::default() }, Vec::new());
    loop {
        let page = match server.call(request.clone()).await {
            // Temporal answers NotFound where Nexus is switched off.
            Err(failed) if failed.is_not_offered() || failed.is_missing() => return Ok(None),
            page => page?,
        };
        all.extend(page.endpoints.into_iter().filter_map(|endpoint| endpoint.spec));
        if page.next_page_token.is_empty() {
            return Ok(Some(all));
        }
        request.next_page_token = page.next_page_token;
    }
}

/// Returns the source's endpoints that can work at the target: those to this namespace, and those to URLs.
async fn movable(source: &Server, report: &mut Report) -> anyhow::Result<Vec<EndpointSpec>> {
    let Some(all) = list(source).await? else {
        report.note(format!("{source} does not list its Nexus endpoints; create them at the target if you use any"));
        return Ok(Vec::new());
    };
    let mut moved = Vec::new();
    for spec in all {
        match destination(&spec) {
            Some(Variant::Worker(to)) if to.namespace != source.namespace => report.note(format!(
                "the Nexus endpoint {:?} leads to the namespace {:?}, and moves with that one",
                spec.name, to.namespace
            )),
            _ => moved.push(spec),
        }
    }
    report.counts.insert("nexus_endpoints", moved.len() as i64);
    Ok(moved)
}

/// Names the endpoints that lead to a sealed namespace. A server keeps no trace of the requests that handlers have, and does not
/// list a worker that is shutting down.
pub async fn refused_answers(source: &Server) -> Result<Vec<Problem>, Failed> {
    let is_own = |spec: &EndpointSpec| own_queue(source, spec).is_some();
    let reason = "the seal may have refused answers of its handlers, whose requests are then repeated with the same id";
    Ok(list(source)
        .await?
        .into_iter()
        .flatten()
        .filter(is_own)
        .map(|spec| Problem::new(KIND, &spec.name, reason))
        .collect())
}

/// Returns the namespace's task queues that endpoints lead to.
pub async fn queues(source: &Server) -> Result<Vec<String>, Failed> {
    Ok(list(source).await?.iter().flatten().filter_map(|spec| own_queue(source, spec).cloned()).collect())
}

fn own_queue<'s>(source: &Server, spec: &'s EndpointSpec) -> Option<&'s String> {
    match destination(spec)? {
        Variant::Worker(to) if to.namespace == source.namespace => Some(&to.task_queue),
        _ => None,
    }
}

fn destination(spec: &EndpointSpec) -> Option<&Variant> {
    spec.target.as_ref()?.variant.as_ref()
}

/// Reports the endpoints that cannot move as they are, and returns those that the target lacks.
pub async fn check(migration: &Migration, report: &mut Report) -> anyhow::Result<Vec<EndpointSpec>> {
    let wanted = movable(&migration.source, report).await?;
    let present = if wanted.is_empty() { None } else { list(&migration.target).await? }.unwrap_or_default();
    let mut lacking = Vec::new();
    for spec in wanted {
        // Version 0.3.0 tells no data format, and so has no rule.
        let lacks_limits = migration.target.is_everstep() && !migration.target.has(Rule::Nexus);
        if let Some(queue) = own_queue(&migration.source, &spec).filter(|_| lacks_limits) {
            let config = describe_queue(&migration.source, queue, TaskQueueType::Nexus).await?.config;
            if config.is_some_and(|config| config != Default::default()) {
                let reason = "the target's version has no limits for Nexus task queues";
                report.problem_once(Problem::new("task queue", queue, reason));
            }
        }
        match present.iter().find(|present| present.name == spec.name) {
            Some(present) if present.target == spec.target => {}
            Some(_) => {
                report.problem_once(Problem::new(KIND, &spec.name, "the target has it with another destination"))
            }
            None => lacking.push(spec),
        }
    }
    Ok(lacking)
}

pub async fn copy(migration: &Migration, report: &mut Report) -> anyhow::Result<()> {
    for spec in check(migration, report).await? {
        let name = spec.name.clone();
        let refusal = match migration.target.call(operator::CreateNexusEndpointRequest { spec: Some(spec) }).await {
            Err(failed) if failed.is_failed_precondition() => Some(failed.status.message().into()),
            answer => refusal(answer)?,
        };
        refusal.into_iter().for_each(|reason| report.problem(Problem::new(KIND, &name, reason)));
    }
    Ok(())
}

/// Reports the endpoints that differ, and after the hand-over also those that the target lacks.
pub async fn verify(migration: &Migration, is_handed_over: bool, report: &mut Report) -> anyhow::Result<()> {
    for spec in check(migration, report).await?.into_iter().filter(|_| is_handed_over) {
        report.problem(Problem::new(KIND, &spec.name, "the target does not have it"));
    }
    if is_handed_over && migration.source.is_everstep() {
        refused_answers(&migration.source).await?.into_iter().for_each(|problem| report.uncertain(problem));
    }
    Ok(())
}
