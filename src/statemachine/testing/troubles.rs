//! Steps of scripts on trouble.
//!
//! ```text
//! poll-activity key=a      starts the task for a worker with this instance key
//! judge dead|alive|stopped proposes that verdict for every watched task
//! keep-token  old-token    remembers the token of the activity's attempt, and goes back to it
//! note-wait                notes that the first ready task waits for a worker
//! troubles                 shows the attributes for trouble that lists have of the latest run
//! hook                     gives the shard a hook for all ends and troubles
//! notices                  shows the notices, and whether they still hold
//! ```

use super::script::{Script, Words};
use crate::op::judge_worker::Verdict;
use crate::op::op::Kind;
use crate::op::{JudgeWorker, NoteWait, WatchedTask};
use crate::tables::{self, ReadyKey, Table};
use crate::time::MINUTE;
use crate::trouble::op::Step;
use crate::trouble::{self, CopyHooks, Hook, Hooks, Notice, hooks};
use crate::{MemoryKv, visibility};

fn all<M: proto::Message + Default>(kv: &MemoryKv, table: Table) -> Vec<M> {
    let groups = tables::groups::<M>(kv, table).expect("no fault").into_iter();
    groups
        .flat_map(|(group, _)| tables::rows_of_group(kv, &group, i64::MAX, 100).expect("no fault"))
        .map(|(_, row)| row)
        .collect()
}

pub(super) fn worker(words: &Words<'_>) -> Option<crate::state::Worker> {
    let id = trouble::workers::id("", words.get("key", ""));
    words.has("key").then(|| crate::state::Worker { id, ..Default::default() })
}

pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let mut lines = Vec::new();
    match verb {
        "judge" => {
            let verdict = if words.has("dead") {
                Verdict::Dead
            } else if words.has("alive") {
                Verdict::Alive
            } else {
                Verdict::LeftAlone
            };
            let watched = all::<WatchedTask>(&script.harness.kv, Table::Watched);
            lines.extend(watched.is_empty().then(|| "nothing is watched".to_owned()));
            for row in watched {
                script.propose(Kind::JudgeWorker(JudgeWorker { watched: Some(row), verdict: verdict.into() }));
            }
        }
        "keep-token" => script.kept_task = script.activity_task.clone(),
        "old-token" => script.activity_task = script.kept_task.clone(),
        "note-wait" => {
            let (key, row) =
                ReadyKey::first_of_shard(&script.harness.kv, None).expect("no fault").expect("a ready task");
            let kind = trouble::Kind::WaitsForWorker.into();
            script.propose(Kind::NoteWait(NoteWait { task: Some(key.to_task(&row)), lane: key.lane, kind }));
        }
        "troubles" => {
            let fields = visibility::listed_info(&script.harness.run("w").expect("a run").row)
                .search_attributes
                .unwrap_or_default()
                .indexed_fields;
            let shown = trouble::ATTRIBUTES
                .iter()
                .filter_map(|(name, _)| Some(format!("{name}={}", String::from_utf8_lossy(&fields.get(*name)?.data))));
            lines.push(Some(Vec::from_iter(shown).join(" ")).filter(|text| !text.is_empty()).unwrap_or("none".into()));
        }
        "hook" => {
            let (statuses, troubles) = (hooks::ENDS.map(i32::from).into(), trouble::KINDS.map(i32::from).into());
            let hook = Hook { name: "all".into(), statuses, troubles, lasts: MINUTE, ..Default::default() };
            let copy = CopyHooks { replaces: 0, hooks: Some(Hooks { version: 1, hooks: vec![hook] }) };
            script.propose(hooks::to_op(&script.harness.namespace.id, Step::Copy(copy)));
        }
        "notices" => {
            for notice in all::<Notice>(&script.harness.kv, Table::Notice) {
                let holds = hooks::holds(&script.harness.kv, &notice).expect("no fault");
                lines.push(format!(
                    "{} {:?} {:?} holds={holds}",
                    notice.workflow_id,
                    notice.status(),
                    notice.trouble()
                ));
            }
            lines.extend(lines.is_empty().then(|| "none".to_owned()));
        }
        _ => return false,
    }
    lines.iter().for_each(|line| script.say(line));
    true
}
