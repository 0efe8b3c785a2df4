//! Copies what belongs to a namespace as a whole and has public RPCs: search attributes and settings of task queues.
//! Also reads worker deployments.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::client::MIGRATION_CLIENT;
use futures::{StreamExt, TryStreamExt};
use proto::everstep::deployment::v1::Import;
use proto::temporal::api::common::v1::SearchAttributes;
use proto::temporal::api::deployment::v1::worker_deployment_version_info::VersionTaskQueueInfo;
use proto::temporal::api::enums::v1::{IndexedValueType, TaskQueueType};
use proto::temporal::api::operatorservice::v1 as operator;
use proto::temporal::api::taskqueue::v1::{RateLimit, TaskQueue, TaskQueueConfig};
use proto::temporal::api::workflowservice::v1 as api;
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::ConcurrencyLimitUpdate;
use statemachine::visibility::attributes;
use tonic::Code;

use super::report::{Problem, Report};
use super::server::{Failed, Server};
use super::{Migration, fence};

/// Maximum number of task queues and of search attributes that are remembered. Some SDKs make a queue for each worker.
const NAMES_MAX: usize = 10_000;
const QUEUE_TYPES: [TaskQueueType; 3] = [TaskQueueType::Workflow, TaskQueueType::Activity, TaskQueueType::Nexus];

/// Names that were met in runs. No RPC lists task queues, and Temporal Cloud lists no search attributes.
#[derive(Default)]
pub struct Names {
    pub queues: BTreeSet<String>,
    pub attributes: BTreeMap<String, i32>,
    /// The schedules that have started runs.
    pub schedules: BTreeSet<String>,
}

impl Names {
    pub fn add_queue(&mut self, name: &str) {
        if self.queues.len() < NAMES_MAX && !name.is_empty() && !self.queues.contains(name) {
            self.queues.insert(name.into());
        }
    }

    pub fn add_deployment(&mut self, deployment: &Import) {
        deployment.versions.iter().flat_map(|it| &it.task_queue_infos).for_each(|queue| self.add_queue(&queue.name));
    }

    /// Remembers the custom attributes whose values name their type, and the schedule.
    pub fn add_attributes(&mut self, all: Option<&SearchAttributes>) {
        let kinds = || (1..).map_while(|number| IndexedValueType::try_from(number).ok());
        for (name, value) in all.iter().flat_map(|all| &all.indexed_fields) {
            if name == "TemporalScheduledById" && self.schedules.len() < NAMES_MAX {
                self.schedules.extend(serde_json::from_slice::<String>(&value.data));
            }
            let is_named = |kind: &IndexedValueType| {
                value.metadata.get("type").is_some_and(|named| named == attributes::type_name(*kind))
            };
            if self.attributes.len() < NAMES_MAX && is_custom(name) && !self.attributes.contains_key(name) {
                self.attributes.extend(kinds().find(is_named).map(|kind| (name.clone(), kind as i32)));
            }
        }
    }

    pub fn merge(&mut self, other: Self) {
        other.queues.iter().for_each(|name| self.add_queue(name));
        self.schedules.extend(other.schedules.into_iter().take(NAMES_MAX.saturating_sub(self.schedules.len())));
        self.attributes.extend(other.attributes.into_iter().take(NAMES_MAX.saturating_sub(self.attributes.len())));
    }
}

pub fn is_custom(name: &str) -> bool {
    !name.starts_with("Temporal")
        && !attributes::is_derived(name)
        && attributes::SYSTEM.iter().all(|(known, _)| *known != name)
        && attributes::PREDEFINED.iter().all(|(known, ..)| *known != name)
}

/// Returns a namespace's custom search attributes, or `None` if the server does not list them.
pub async fn search_attributes(server: &Server) -> Result<Option<BTreeMap<String, i32>>, Failed> {
    let listed =
        server.call_if_offered(operator::ListSearchAttributesRequest { namespace: server.namespace.clone() }).await?;
    Ok(listed.map(|listed| listed.custom_attributes.into_iter().filter(|(name, _)| is_custom(name)).collect()))
}

/// Registers the source's search attributes at the target. If the source lists none, registers those in `met`.
pub async fn copy_search_attributes(migration: &Migration, met: &Names, report: &mut Report) -> anyhow::Result<()> {
    let wanted = search_attributes(&migration.source).await?.unwrap_or_else(|| met.attributes.clone());
    report.counts.insert("search_attributes", wanted.len() as i64);
    add_search_attributes(&migration.target, wanted, report).await
}

pub async fn add_search_attributes(
    target: &Server,
    wanted: BTreeMap<String, i32>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let present = search_attributes(target).await?.unwrap_or_default();
    for (name, kind) in wanted {
        let refusal = match present.get(&name) {
            Some(known) => (*known != kind).then(|| "the target has it with another type".to_owned()),
            None => {
                let search_attributes = [(name.clone(), kind)].into();
                refusal(
                    target
                        .call(operator::AddSearchAttributesRequest {
                            search_attributes,
                            namespace: target.namespace.clone(),
                        })
                        .await,
                )?
            }
        };
        refusal.into_iter().for_each(|reason| report.problem_once(Problem::new("search attribute", &name, reason)));
    }
    Ok(())
}

/// Returns the reason if a request was refused for its item's sake.
pub fn refusal<T>(answer: Result<T, Failed>) -> Result<Option<String>, Failed> {
    match answer {
        Err(failed) if failed.is_about_item() => Ok(Some(failed.status.message().into())),
        answer => answer.map(|_| None),
    }
}

pub async fn describe_queue(
    server: &Server,
    name: &str,
    kind: TaskQueueType,
) -> Result<api::DescribeTaskQueueResponse, Failed> {
    let request = api::DescribeTaskQueueRequest {
        namespace: server.namespace.clone(),
        task_queue: Some(TaskQueue { name: name.into(), ..Default::default() }),
        task_queue_type: kind as i32,
        report_config: true,
        ..Default::default()
    };
    match server.call(request).await {
        // Older servers do not know every type of queue.
        Err(failed) if failed.status.code() == Code::InvalidArgument => Ok(Default::default()),
        answer => answer,
    }
}

/// Makes `met` name the task queues that may have settings on either side. Temporal does not list its queues, so only those
/// that were met count there. Returns false if these were too many to remember.
async fn find_queues(migration: &Migration, met: &mut Names) -> Result<bool, Failed> {
    let Migration { source, target, .. } = migration;
    if source.is_everstep() && target.is_everstep() {
        met.queues.clear();
    } else {
        met.queues.extend(crate::endpoints::queues(source).await?);
    }
    let are_all = met.queues.len() < NAMES_MAX;
    for server in [source, target].into_iter().filter(|server| server.is_everstep()) {
        met.queues.extend(server.configured_queues().await?);
    }
    Ok(are_all)
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the command has to set a limit on Temporal, and would replace one that somebody sets at that moment: make sure that nobody \
     does, and pass --replace-queue-limits"
)]
pub struct NoConsent;

/// Fails unless the command may set limits of task queues. Temporal can neither compare and set one, nor show one that was replaced.
pub fn require_consent(server: &Server) -> Result<(), NoConsent> {
    (server.is_everstep() || server.replaces_queue_limits).then_some(()).ok_or(NoConsent)
}

/// Reports the task queues of an Everstep source whose limits the command may not export.
pub async fn check_export(Migration { source, target, .. }: &Migration, report: &mut Report) -> Result<(), Failed> {
    let Err(why) = require_consent(target) else { return Ok(()) };
    for name in source.configured_queues().await? {
        for kind in QUEUE_TYPES {
            if limits(source, &name, kind).await? != Limits::default() {
                report.problem_once(Problem::new("task queue", &name, why.to_string()));
            }
        }
    }
    Ok(())
}

/// Gives the target's task queues the limits and fairness weights of the source's.
pub async fn copy_queue_settings(migration: &Migration, mut met: Names, report: &mut Report) -> anyhow::Result<()> {
    if !find_queues(migration, &mut met).await? {
        report.note(format!("only the settings of the first {NAMES_MAX} task queues were copied"));
    }
    let copied = futures::stream::iter(&met.queues).map(|name| async move {
        let mut refusal = None;
        for kind in QUEUE_TYPES {
            refusal = refusal.or(copy_queue(migration, name, kind).await?);
        }
        Ok::<_, Failed>((name, refusal.or(crate::concurrency::copy(migration, name).await?)))
    });
    let mut copied = copied.buffer_unordered(super::runs::CONCURRENCY);
    while let Some((name, refusal)) = copied.try_next().await? {
        refusal.into_iter().for_each(|reason| report.problem(Problem::new("task queue", name, reason)));
    }
    Ok(())
}

async fn copy_queue(migration: &Migration, name: &str, kind: TaskQueueType) -> Result<Option<String>, Failed> {
    let (source, target) =
        tokio::try_join!(describe_queue(&migration.source, name, kind), describe_queue(&migration.target, name, kind))?;
    let (config, present) = (source.config.unwrap_or_default(), target.config.unwrap_or_default());
    if config == Default::default() && present == config {
        return Ok(None);
    } else if let Err(why) = require_consent(&migration.target) {
        return Ok((Limits::of(config) != Limits::of(present)).then(|| why.to_string()));
    }
    let request = api::UpdateTaskQueueConfigRequest {
        namespace: migration.target.namespace.clone(),
        identity: MIGRATION_CLIENT.into(),
        task_queue: name.into(),
        task_queue_type: kind as i32,
        update_queue_rate_limit: or_unset(config.queue_rate_limit, present.queue_rate_limit).map(fence::unfenced),
        update_fairness_key_rate_limit_default: or_unset(
            config.fairness_keys_rate_limit_default,
            present.fairness_keys_rate_limit_default,
        )
        .map(fence::unfenced),
        unset_fairness_weight_overrides: present
            .fairness_weight_overrides
            .into_keys()
            .filter(|key| !config.fairness_weight_overrides.contains_key(key))
            .collect(),
        set_fairness_weight_overrides: config.fairness_weight_overrides,
        update_queue_concurrency_limit: or_unset(config.queue_concurrency_limit, present.queue_concurrency_limit).map(
            |limit| ConcurrencyLimitUpdate {
                concurrency_limit: limit.concurrency_limit,
                reason: limit.metadata.unwrap_or_default().reason,
            },
        ),
    };
    match migration.target.call(request).await {
        Err(failed) if failed.is_not_offered() => Ok(Some(format!("its limits cannot be set: {failed}"))),
        answer => refusal(answer),
    }
}

/// Returns the task queues whose settings differ between the two sides.
pub async fn queues_with_other_limits(
    migration: &Migration,
    mut met: Names,
    report: &mut Report,
) -> Result<Vec<String>, Failed> {
    let Migration { source, target, .. } = migration;
    if !find_queues(migration, &mut met).await? {
        let reason = format!("only the limits of the first {NAMES_MAX} task queues were compared");
        report.uncertain(Problem::new("namespace", &source.namespace, reason));
    }
    let compared = futures::stream::iter(met.queues).map(|name| async move {
        let mut differs = crate::concurrency::differs(migration, &name).await?;
        for kind in QUEUE_TYPES {
            differs |= limits(source, &name, kind).await? != limits(target, &name, kind).await?;
        }
        Ok(differs.then_some(name))
    });
    compared.buffered(super::runs::CONCURRENCY).try_filter_map(|name| std::future::ready(Ok(name))).try_collect().await
}

/// A queue's rate limits and fairness weights.
#[derive(Default, PartialEq)]
struct Limits([Option<RateLimit>; 2], BTreeMap<String, f32>);

impl Limits {
    fn of(config: TaskQueueConfig) -> Self {
        let rates = [config.queue_rate_limit, config.fairness_keys_rate_limit_default];
        Self(rates.map(|it| fence::unfenced(it?).rate_limit), config.fairness_weight_overrides)
    }
}

async fn limits(server: &Server, name: &str, kind: TaskQueueType) -> Result<Limits, Failed> {
    Ok(Limits::of(describe_queue(server, name, kind).await?.config.unwrap_or_default()))
}

/// Returns the wanted limit, or else an empty one that unsets the present limit.
fn or_unset<T: Default>(wanted: Option<T>, present: Option<T>) -> Option<T> {
    wanted.or_else(|| present.map(|_| T::default()))
}

pub async fn deployment_names(server: &Server) -> Result<Vec<String>, Failed> {
    let mut request = api::ListWorkerDeploymentsRequest { namespace: server.namespace.clone(), ..Default::default() };
    let mut names = Vec::new();
    while let Some(page) = server.call_if_offered(request.clone()).await? {
        names.extend(page.worker_deployments.into_iter().map(|deployment| deployment.name));
        if page.next_page_token.is_empty() {
            break;
        }
        request.next_page_token = page.next_page_token;
    }
    Ok(names)
}

/// Describes a worker deployment with its versions. The result has no `info` if the deployment does not exist.
pub async fn deployment(server: &Server, name: &str) -> Result<Import, Failed> {
    let namespace = server.namespace.clone();
    let described = server
        .find(api::DescribeWorkerDeploymentRequest { namespace: namespace.clone(), deployment_name: name.into() })
        .await?;
    let mut import =
        Import { info: described.and_then(|described| described.worker_deployment_info), versions: Vec::new() };
    for summary in import.info.iter().flat_map(|info| &info.version_summaries) {
        let deployment_version = summary.deployment_version.clone();
        let request = api::DescribeWorkerDeploymentVersionRequest {
            namespace: namespace.clone(),
            deployment_version,
            ..Default::default()
        };
        let Some(described) = server.find(request).await? else { continue };
        let mut info = described.worker_deployment_version_info.unwrap_or_default();
        if !described.version_task_queues.is_empty() {
            let queues = described.version_task_queues.into_iter();
            info.task_queue_infos =
                queues.map(|queue| VersionTaskQueueInfo { name: queue.name, r#type: queue.r#type }).collect();
        }
        import.versions.push(info);
    }
    Ok(import)
}

/// Reports what could not be looked at, because the source denies the request to this caller.
pub fn report_denied(source: &Server, report: &mut Report) {
    for method in source.denied() {
        match method {
            "ListSearchAttributes" => {
                report.note(format!("{source} does not list search attributes, so only those in use move"))
            }
            _ => report.problem(Problem::new("request", method, "it is denied, so what it would show stays behind")),
        }
    }
}
