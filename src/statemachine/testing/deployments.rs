//! Script commands for worker deployments. The deployment is `d`, a version is named by its build id, and the script's
//! store stands for the system shard too. A namespace must be registered and entered first.
//!
//! ```text
//! worker 1 [queue=q]                  registers version 1 for both types of tasks
//! current 1      current      ramp 2 percent=50      drain 1      delete-version 1 [skip-drainage]      purge
//! poll-workflow version=1 [as=2]      polls version 1's queue, as a worker of that version or of another
//! complete version=1 pinned|auto      start pin=1      options mask=versioning_override pin=1|pin-here|once=1|auto-upgrade
//! reroute                             moves the ready tasks that wait for the wrong version
//! versioning [wf=w]                   deployment
//! ```

use proto::everstep::deployment::v1::op::Kind as Change;
use proto::everstep::deployment::v1::{
    DeleteVersion, Limits, Op, Promotion, Purge, Register, Reroute, SetCurrent, SetDrainage, SetRamping,
};
use proto::temporal::api::deployment::v1::WorkerDeploymentOptions;
use proto::temporal::api::enums::v1::{VersioningBehavior as Behavior, WorkerVersioningMode};
use proto::temporal::api::workflow::v1::VersioningOverride;
use proto::temporal::api::workflow::v1::versioning_override::{
    OneTimeOverride, Override, PinnedOverride, PinnedOverrideBehavior,
};

use super::leader_state::LeaderState;
use super::script::{Script, Words};
use crate::deployment::reroute::misrouted;
use crate::deployment::{Version, route, version};
use crate::op::TaskRef;
use crate::op::op::Kind;
use crate::{TaskType, tables};

const NAME: &str = "d";

/// Runs a script line. Returns false if its verb does not belong to this module.
pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let build_id = words.pairs.first().map(|pair| pair.0).unwrap_or_default().to_owned();
    let promotion = Some(Promotion { build_id: build_id.clone(), ..Default::default() });
    match verb {
        "worker" => {
            for task_type in [TaskType::Workflow, TaskType::Activity].map(|kind| kind as i32) {
                let (build_id, task_queue) = (build_id.clone(), words.get("queue", "q").into());
                propose(script, Change::Register(Register { build_id, task_type, task_queue, ..Default::default() }));
            }
        }
        "current" => propose(script, Change::SetCurrent(SetCurrent { promotion })),
        "ramp" => {
            let percentage = words.get("percent", "0").parse().expect("a number");
            propose(script, Change::SetRamping(SetRamping { promotion, percentage }));
        }
        "drain" => drain(script, build_id),
        "delete-version" => {
            let delete = DeleteVersion { build_id, skip_drainage: words.has("skip-drainage"), ..Default::default() };
            propose(script, Change::DeleteVersion(delete));
        }
        "purge" => propose(script, Change::Purge(Purge {})),
        "reroute" => reroute(script),
        "versioning" => show_run(script, words.get("wf", "w")),
        "deployment" => show_deployment(script),
        _ => return false,
    }
    true
}

/// Returns the version that the word `key=…` names.
pub(super) fn named(words: &Words<'_>, key: &str) -> Option<Version> {
    words.has(key).then(|| version::new(NAME, words.get(key, "")))
}

/// Returns what the line's worker says about itself.
pub(super) fn worker(words: &Words<'_>) -> Option<WorkerDeploymentOptions> {
    named(words, "as").or_else(|| named(words, "version")).map(|version| WorkerDeploymentOptions {
        deployment_name: version.deployment_name,
        build_id: version.build_id,
        worker_versioning_mode: if words.has("unversioned") {
            WorkerVersioningMode::Unversioned
        } else {
            WorkerVersioningMode::Versioned
        } as i32,
    })
}

pub(super) fn behavior(words: &Words<'_>) -> Behavior {
    match (words.has("pinned"), words.has("auto")) {
        (true, _) => Behavior::Pinned,
        (_, true) => Behavior::AutoUpgrade,
        _ => Behavior::Unspecified,
    }
}

pub(super) fn versioning_override(words: &Words<'_>) -> Option<VersioningOverride> {
    let chosen = match (named(words, "pin"), named(words, "once")) {
        (None, None) if words.has("pin-here") => {
            Override::Pinned(PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version: None })
        }
        (None, None) => words.has("auto-upgrade").then_some(Override::AutoUpgrade(true))?,
        (None, target_deployment_version) => Override::OneTime(OneTimeOverride { target_deployment_version }),
        (version, _) => Override::Pinned(PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version }),
    };
    Some(VersioningOverride { r#override: Some(chosen), ..Default::default() })
}

fn propose(script: &mut Script, kind: Change) {
    script.propose(Kind::Deployment(Op {
        namespace_id: script.harness.namespace.id.clone(),
        name: NAME.into(),
        identity: "operator".into(),
        limits: Some(Limits { deployments: 1, versions: 3, queues_per_version: 2 }),
        kind: Some(kind),
    }));
}

fn has_pinned(script: &Script, build_id: &str) -> bool {
    let version = version::new(NAME, build_id);
    tables::has_pinned(&script.harness.kv, &script.harness.namespace.id, &version).expect("no fault")
}

fn versions(script: &Script) -> Vec<proto::everstep::deployment::v1::Version> {
    let row = tables::deployment(&script.harness.kv, &script.harness.namespace.id, NAME).expect("no fault");
    row.unwrap_or_default().versions
}

/// Checks a version's drainage, as the system shard's leader does.
fn drain(script: &mut Script, build_id: String) {
    let row = versions(script).into_iter().find(|row| row.build_id == build_id).expect("a version");
    let is_drained = !has_pinned(script, &build_id);
    propose(script, Change::SetDrainage(SetDrainage { build_id, routing_changed: row.routing_changed, is_drained }));
}

fn reroute(script: &mut Script) {
    let (kv, namespace_id) = (&script.harness.kv, &script.harness.namespace.id);
    let ready = LeaderState::recovered(kv).expect("no fault");
    let tasks = ready.workflow_tasks.into_values().chain(ready.activity_tasks.into_values()).map(|task| {
        let TaskRef { workflow_id, run_id, task_type, scheduled_event_id, standalone, .. } = task;
        Reroute { workflow_id, run_id, task_type, scheduled_event_id, standalone }
    });
    let tasks: Vec<_> =
        tasks.filter(|task| misrouted(kv, &route::Stored(kv), namespace_id, task).expect("no fault")).collect();
    if tasks.is_empty() {
        script.say("nothing");
    }
    for task in tasks {
        propose(script, Change::Reroute(task));
    }
}

fn show_run(script: &mut Script, workflow_id: &str) {
    let run = script.harness.run(workflow_id).expect("a run").row;
    let shown = |version: Option<&Version>| version.map_or("unversioned".into(), version::text);
    let (behavior, version) = route::declared(&run);
    let mut line = format!("{behavior:?} {}", shown(version));
    let info = run.versioning.clone().unwrap_or_default();
    if info.versioning_override.is_some() {
        line.push_str(" by override");
    }
    if let Some(transition) = &info.version_transition {
        line.push_str(&format!(", moving to {}", shown(transition.deployment_version.as_ref())));
    }
    script.say(&line);
}

fn show_deployment(script: &mut Script) {
    let shown = |row: &proto::everstep::deployment::v1::Version| {
        let pinned = if has_pinned(script, &row.build_id) { " with pinned runs" } else { "" };
        format!("{} {:?}{pinned}", row.build_id, row.status())
    };
    let lines: Vec<_> = versions(script).iter().map(shown).collect();
    script.say(&if lines.is_empty() { "nothing".into() } else { lines.join(", ") });
}
