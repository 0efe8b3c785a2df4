//! Names the settings of the source that the target will not have.

use std::collections::BTreeSet;

use everstep_base::config::Config;
use everstep_base::config::live::Key;
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::workflowservice::v1 as api;
use statemachine::archive::{Root, settings};

use crate::report::Problem;
use crate::server::Failed;
use crate::workers::Queues;
use crate::{Migration, Report, Server, runs};

pub async fn report(
    migration: &Migration,
    queues: &BTreeSet<String>,
    in_use: &Queues,
    report: &mut Report,
) -> anyhow::Result<()> {
    of_archival(migration, report).await?;
    if migration.source.is_everstep() {
        return of_everstep(migration, report).await;
    }
    let (source, described) = (&migration.source, &migration.namespace);
    if described.replication_config.as_ref().is_some_and(|config| config.clusters.len() > 1) {
        report.dropped("the replication to other Temporal clusters ends; Everstep has standby clusters instead");
    }
    let rules = source
        .call_if_possible(api::ListWorkflowRulesRequest { namespace: source.namespace.clone(), ..Default::default() });
    for rule in rules.await?.unwrap_or_default().rules {
        report.dropped(format!("the workflow rule {:?} is dropped", rule.spec.unwrap_or_default().id));
    }
    report.note("Temporal does not tell its dynamic configuration: bring it along with `everstep config import`");
    let versioned = futures::stream::iter(queues)
        .map(|name| async move { Ok::<_, Failed>(has_build_ids(source, name).await?.then_some(name)) });
    for name in versioned.buffer_unordered(runs::CONCURRENCY).try_collect::<Vec<_>>().await?.into_iter().flatten() {
        let reason = "it has version sets or build id rules; Everstep would give its tasks to workers of any build";
        let problem = Problem::new("task queue", name, reason);
        if in_use.contains(name) {
            report.problem_once(problem);
        } else {
            report.dropped(problem.to_string());
        }
    }
    Ok(())
}

async fn of_archival(migration: &Migration, report: &mut Report) -> anyhow::Result<()> {
    let Some(config) = migration.namespace.config.as_ref().filter(|config| settings::is_enabled(config)) else {
        return Ok(());
    };
    let uri = [&config.history_archival_uri, &config.visibility_archival_uri].into_iter().find(|uri| !uri.is_empty());
    let uri = uri.map_or("", String::as_str);
    let old = match migration.source.is_everstep() {
        true => "Only this cluster can open what it has archived",
        false => "Keep that archive; `import files` reads its histories",
    };
    let target = &migration.target;
    if !target.is_everstep() {
        report.dropped(format!("the archive in {uri:?} stays behind: enable archival on Temporal. {old}"));
        return Ok(());
    }
    let root = Root { uri: target.migration().await?.archive_uri, ..Root::default() };
    if root.uri.is_empty() {
        report.dropped(format!(
            "the archival to {uri:?} ends, and retention deletes closed workflows, unless the target gets an `archive.storage` first. {old}"
        ));
    } else {
        let new = settings::folder(&root, uri).map_or(root.uri.as_str(), |_| uri);
        report.note(format!("archival goes on in {new:?}. Workflows whose retention has ended stay in {uri:?}. {old}"));
    }
    Ok(())
}

async fn has_build_ids(source: &Server, queue: &str) -> Result<bool, Failed> {
    let (namespace, task_queue) = (source.namespace.clone(), queue.to_owned());
    let sets = api::GetWorkerBuildIdCompatibilityRequest {
        namespace: namespace.clone(),
        task_queue: task_queue.clone(),
        max_sets: 1,
    };
    let rules = api::GetWorkerVersioningRulesRequest { namespace, task_queue };
    let (sets, rules) = tokio::try_join!(source.call_if_possible(sets), source.call_if_possible(rules))?;
    Ok(sets.is_some_and(|it| !it.major_version_sets.is_empty())
        || rules.is_some_and(|it| !it.assignment_rules.is_empty()))
}

async fn of_everstep(migration: &Migration, report: &mut Report) -> anyhow::Result<()> {
    let (own, target) = (migration.source.migration().await?, &migration.target);
    if own.namespace.is_some_and(|namespace| namespace.limits.is_some()) {
        report.dropped("the namespace's quotas stay behind");
    }
    crate::concurrency::report(migration, report).await?;
    let others = if target.is_everstep() { target.migration().await?.settings } else { Default::default() };
    let configs = [own.settings, others].map(|values| Config::with_live_values(&values));
    for key in Key::ALL {
        let (name, [here, there]) = (key.name(), configs.each_ref().map(|config| key.get(config)));
        if here != there {
            let there = if target.is_everstep() {
                format!("the target has {there}")
            } else {
                "set its counterpart on Temporal".into()
            };
            report.dropped(format!("the setting {name} = {here} stays behind: {there}"));
        }
    }
    Ok(())
}
