//! Copies the hooks to a data shard, and delivers its notices. Each hook has its own pace, so a dead receiver delays no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use everstep_base::config::Config;
use everstep_base::http_client::HttpClient;
use everstep_base::telemetry::tasks as telemetry;
use everstep_base::{blocking, clock};
use everstep_cluster::{Directory, Router, SYSTEM_SHARD, Target};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::Full;
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowType};
use proto::temporal::api::enums::v1::{WorkflowIdConflictPolicy, WorkflowIdReusePolicy};
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;
use serde_json::json;
use sha2::Sha256;
use statemachine::op::{NamespaceMetadata, Op, StartWorkflow, answer, op};
use statemachine::reject::code;
use statemachine::system::namespace::{is_deleted, metadata};
use statemachine::tables::{self, Table};
use statemachine::text::pascal_case;
use statemachine::time::{DAY, SECOND, timestamp};
use statemachine::trouble::hook::Target as Receiver;
use statemachine::trouble::hooks::{self, ID_PREFIX, SETTLED_MAX};
use statemachine::trouble::op::Step;
use statemachine::trouble::settle::Outcome;
use statemachine::trouble::{self, CopyHooks, Hook, Kind, Notice, Settle, Start};
use statemachine::workflow::task::normal_queue;
use statemachine::{Fault, Kv};
use tokio::time::{Instant, sleep};

use crate::limits::{CHECK_INTERVAL, RECHECK_DELAY};
use crate::outbound::http::{check_allowed, exchange};
use crate::passes::{CALL_TIMEOUT, Interrupted};

const INTERVAL: Duration = Duration::from_secs(1);
/// A notice that cannot be delivered for this long is dropped.
const LIFETIME: i64 = 3 * DAY;
/// The pause after a turn in which every delivery has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Maximum number of hooks that a shard serves at a time.
const SERVED_MAX: usize = 64;

/// Makes the shard's copies of the hooks equal to the system shard's. Returns the time until the next comparison.
pub(crate) async fn copy_hooks(shard: u32, router: &Arc<Router>) -> Result<Duration, Interrupted> {
    let local = router.directory.local(shard).zip(router.directory.local(SYSTEM_SHARD));
    if local.map(|(own, system)| differences(&own, &system)).transpose()?.is_some_and(|ops| ops.is_empty()) {
        return Ok(CHECK_INTERVAL);
    }
    // The copies are read first, so the hooks are at least as new as those that the copies were made from.
    let own = router.read(Target::Shard(shard), Instant::now() + CALL_TIMEOUT).await?;
    let system = router.read(Target::System, Instant::now() + CALL_TIMEOUT).await?;
    super::propose_all(shard, router, differences(&own, &system)?).await.map(|()| RECHECK_DELAY)
}

fn differences(own: &dyn Kv, system: &dyn Kv) -> Result<Vec<op::Kind>, Fault> {
    let mut ops = Vec::new();
    for namespace in blocking::in_place(|| tables::namespaces(system, None, usize::MAX))? {
        let Some(all) = namespace.hooks else { continue };
        let replaces = tables::namespace_here(own, &namespace.id)?.hooks.unwrap_or_default().version;
        if replaces != all.version {
            ops.push(hooks::to_op(&namespace.id, Step::Copy(CopyHooks { replaces, hooks: Some(hooks::copy_of(all)) })));
        }
    }
    Ok(ops)
}

/// Returns whether a hook calls nobody, because this cluster is a rehearsal that has inherited it: a drill, or a restore without a
/// backup of its own.
pub fn is_held(directory: &Directory, hook: &Hook) -> bool {
    directory.cluster().is_none_or(|cluster| {
        let has_backup = cluster
            .policy
            .as_ref()
            .and_then(|policy| policy.sections.get("backup"))
            .is_some_and(|it| it.contains("storage"));
        cluster.uuid != hook.cluster && (cluster.is_drill || cluster.restored && !has_backup)
    })
}

/// Runs while this node leads the data shard.
pub(crate) async fn deliver_notices(shard: u32, router: Arc<Router>, config: Arc<Config>) {
    let sender = &HookSender::new(router.clone(), config);
    let (mut served, mut turns, mut next) = (BTreeSet::new(), FuturesUnordered::new(), Instant::now());
    loop {
        tokio::select! {
            Some(group) = turns.next() => drop(served.remove(&group)),
            () = tokio::time::sleep_until(next) => {
                next = Instant::now() + INTERVAL;
                let groups = router.directory.local(shard).map(|rows| tables::groups::<Notice>(&rows, Table::Notice)).transpose();
                let groups = groups.inspect_err(|fault| tracing::error!(shard, %fault, "cannot read the notices of hooks"));
                for (group, first) in groups.ok().flatten().unwrap_or_default() {
                    if first.due <= clock::now() && served.len() < SERVED_MAX && served.insert(group.clone()) {
                        turns.push(async move {
                            sender.serve(shard, &group, &first).await;
                            group
                        });
                    }
                }
            }
        }
    }
}

pub struct HookSender {
    router: Arc<Router>,
    config: Arc<Config>,
    client: HttpClient<Full<Bytes>>,
}

impl HookSender {
    pub fn new(router: Arc<Router>, config: Arc<Config>) -> Self {
        Self { router, config, client: HttpClient::for_users() }
    }

    /// Delivers a hook's notices until none is due.
    async fn serve(&self, shard: u32, group: &[u8], first: &Notice) {
        loop {
            match self.turn(shard, group, first).await {
                Ok(Some(next)) => tokio::time::sleep_until(next).await,
                Ok(None) => return,
                Err(error) => {
                    tracing::debug!(shard, %error, "the delivery of a hook's notices was interrupted; retrying");
                    return sleep(FAILURE_PAUSE).await;
                }
            }
        }
    }

    /// Delivers this shard's share of a second's notices. Returns when the next turn may begin, if this one has found any.
    async fn turn(&self, shard: u32, group: &[u8], first: &Notice) -> Result<Option<Instant>, Interrupted> {
        let (router, begun, now) = (&self.router, Instant::now(), clock::now());
        // With a full disk the outcomes could not be stored, and the notices would be sent again.
        let Some(rows) = router.directory.local(shard).filter(|_| !router.disk_is_full()) else { return Ok(None) };
        let due = tables::rows_of_group::<Notice>(&rows, group, now + 1, SETTLED_MAX)?;
        let system = router.read(Target::System, begun + CALL_TIMEOUT).await?;
        let namespace =
            tables::namespace(&system, &first.namespace_id)?.filter(|row| !is_deleted(row)).unwrap_or_default();
        let hook = namespace.hooks.iter().flat_map(|all| &all.hooks).find(|hook| hook.name == first.hook);
        let (namespace, shards) = (&metadata(&namespace), router.directory.data_shards().len().max(1) as u32);
        let share =
            hook.filter(|hook| !is_held(&router.directory, hook)).map_or(0, |hook| hook.per_second.div_ceil(shards));
        let (mut outcomes, mut sent, mut expired) = (Vec::new(), Vec::new(), 0);
        for (key, notice) in due {
            let lasts = hook.filter(|_| notice.trouble() != Kind::None).map_or(0, |hook| hook.lasts);
            let has_expired = now - notice.time > LIFETIME + lasts;
            match hook {
                Some(hook) if !has_expired && hooks::holds(&rows, &notice)? => {
                    sent.extend((sent.len() < share as usize).then_some((key, hook, notice)))
                }
                _ => outcomes.push(Outcome { key: key.into(), error: String::new() }),
            }
            expired += usize::from(has_expired);
        }
        drop((rows, system));
        let results = join_all(sent.iter().map(|(_, hook, notice)| self.deliver(namespace, hook, notice))).await;
        let failed = results.iter().filter(|result| result.is_err()).count();
        for (outcome, count) in [("delivered", sent.len() - failed), ("failed", failed), ("expired", expired)] {
            telemetry::notices(&namespace.name, outcome, count);
        }
        let pause = INTERVAL * sent.len() as u32 * shards / hook.map_or(1, |hook| hook.per_second.max(1));
        let next =
            if failed > 0 && failed == sent.len() { Instant::now() + pause.max(FAILURE_PAUSE) } else { begun + pause };
        outcomes.extend(
            sent.into_iter()
                .zip(results)
                .map(|((key, ..), result)| Outcome { key: key.into(), error: result.err().unwrap_or_default() }),
        );
        if outcomes.is_empty() {
            return Ok(None);
        }
        let settle = hooks::to_op(&first.namespace_id, Step::Settle(Settle { hook: first.hook.clone(), outcomes }));
        super::propose_all(shard, router, vec![settle]).await.map(|()| Some(next))
    }

    /// Delivers a notice, and returns the id of its request or its workflow.
    pub async fn deliver(&self, namespace: &NamespaceMetadata, hook: &Hook, notice: &Notice) -> Result<String, String> {
        let id = match notice.trouble() {
            Kind::None => format!("{ID_PREFIX}{}/{}", hook.name, notice.run_id),
            kind => format!("{ID_PREFIX}{}/{}/{}/{}", hook.name, notice.run_id, trouble::name(kind), notice.time),
        };
        let body = body(&id, &namespace.name, notice);
        match hook.target.as_ref().ok_or("the hook has no target")? {
            Receiver::Url(url) => self.post(url, &hook.secret, &id, body).await?,
            Receiver::Start(start) => self.start(namespace, start, &id, body).await?,
        }
        Ok(id)
    }

    /// Signs the request as the Standard Webhooks specification says.
    async fn post(&self, url: &str, secret: &[u8], id: &str, body: String) -> Result<(), String> {
        let time = clock::now() / SECOND;
        let mac = Hmac::<Sha256>::new_from_slice(secret)
            .map_err(|error| error.to_string())?
            .chain_update(format!("{id}.{time}.{body}"));
        let request = http::Request::post(url)
            .header(http::header::CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", time)
            .header("webhook-signature", format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes())))
            .body(Full::from(body))
            .map_err(|error| error.to_string())?;
        check_allowed(&request, &self.config.callbacks).map_err(|failure| failure.message)?;
        let answer = exchange(&self.client, request, ANSWER_BYTES_MAX, self.config.callbacks.request_timeout).await;
        let status = answer.map_err(|failure| failure.message)?.status();
        status.is_success().then_some(()).ok_or_else(|| format!("the receiver answers {status}"))
    }

    /// Starts the workflow, unless an earlier delivery has.
    async fn start(&self, namespace: &NamespaceMetadata, start: &Start, id: &str, body: String) -> Result<(), String> {
        let input = Payload {
            metadata: [("encoding".into(), "json/plain".into())].into(),
            data: body.into(),
            ..Default::default()
        };
        let request = StartWorkflowExecutionRequest {
            namespace: namespace.name.clone(),
            workflow_id: id.into(),
            workflow_type: Some(WorkflowType { name: start.workflow_type.clone() }),
            task_queue: Some(normal_queue(&start.task_queue)),
            input: Some(Payloads { payloads: vec![input] }),
            identity: "everstep-hook".into(),
            request_id: uuid::Uuid::new_v4().to_string(),
            workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate.into(),
            workflow_id_conflict_policy: WorkflowIdConflictPolicy::Fail.into(),
            ..Default::default()
        };
        let op = Op {
            kind: Some(op::Kind::StartWorkflow(StartWorkflow {
                namespace: Some(namespace.clone()),
                request: Some(request),
            })),
        };
        let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: id };
        let committed = self.router.propose_for_client(
            target,
            &namespace.id,
            &op,
            Default::default(),
            Instant::now() + CALL_TIMEOUT,
        );
        match committed.await.map_err(|error| error.to_string())?.answer.kind {
            Some(answer::Kind::Reject(reject)) if reject.code != code::ALREADY_EXISTS => Err(reject.message),
            _ => Ok(()),
        }
    }
}

fn body(id: &str, namespace: &str, notice: &Notice) -> String {
    let some = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    json!({
        "id": id,
        "hook": notice.hook,
        "namespace": namespace,
        "workflow_id": notice.workflow_id,
        "run_id": notice.run_id,
        "workflow_type": notice.workflow_type,
        "task_queue": notice.task_queue,
        "status": pascal_case(notice.status().as_str_name(), "WORKFLOW_EXECUTION_STATUS_"),
        "trouble": (notice.trouble() != Kind::None).then(|| trouble::name(notice.trouble())),
        "activity_type": some(&notice.activity_type),
        "error_type": some(&notice.error_type),
        "start_time": timestamp(notice.start_time).to_string(),
        "time": timestamp(notice.time).to_string(),
    })
    .to_string()
}
