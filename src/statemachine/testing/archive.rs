//! Script commands for the archive, and what a leader proposes after an upload.
//!
//! ```text
//! archival on|off [version=2]    tells the shard whether the namespace archives
//! upload [none]                  ends the wait of all runs, with a file or without one
//! unarchive [wf=w]               deletes the stubs of a workflow, or all stubs and files
//! archived w [stubs]             prints the waiting runs, the stub of the workflow's latest run, and the files' counts of stubs
//! ```

use super::script::{Script, Words};
use crate::Kv;
use crate::archive::{Configure, File, FileId, Remove, Requeue, Settle, Settled, Stub, day_of, op, to_op};
use crate::op::op::Kind;
use crate::tables::{self, WaitingKey};

/// Returns the op that settles at most `max` of a namespace's waiting runs, from `first` on. Without a file it releases them.
pub fn settle(kv: &dyn Kv, first: WaitingKey, max: usize, file: Option<u64>) -> Kind {
    let settled = |(key, _): (WaitingKey, _)| Settled {
        workflow_hash: tables::workflow_hash(
            &tables::run(kv, key.run).expect("no fault").unwrap_or_default().workflow_id,
        )
        .to_vec()
        .into(),
        ..key.settled(Stub { file: file.unwrap_or_default(), ..Stub::default() })
    };
    let runs = first.page(kv, max).expect("no fault").into_iter().map(settled).collect();
    let file = file.map(|number| File {
        id: Some(FileId { day: day_of(first.close_time), number }),
        first_close_time: first.close_time,
        last_close_time: i64::MAX,
        ..File::default()
    });
    kind(&tables::id_text(&first.namespace), op::Kind::Settle(Settle { file, runs, ..Settle::default() }))
}

pub fn kind(namespace_id: &str, kind: op::Kind) -> Kind {
    to_op(namespace_id, kind).kind.expect("it has one")
}

/// Runs a script line. Returns false if its verb does not belong to this module.
pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let (id, kv) = (script.harness.namespace.id.clone(), &script.harness.kv);
    let oldest = || WaitingKey::oldest(kv).expect("no fault").pop();
    let op = match verb {
        "archival" => {
            let version = words.get("version", "1").parse().expect("a number");
            kind(&id, op::Kind::Configure(Configure { version, is_enabled: words.has("on") }))
        }
        "upload" => settle(kv, oldest().expect("a run waits"), 100, (!words.has("none")).then_some(7)),
        "requeue" => {
            let file = tables::archive_files(kv, &id, u32::MAX).expect("no fault").pop();
            kind(&id, op::Kind::Requeue(Requeue { file, ..Requeue::default() }))
        }
        "unarchive" => {
            let workflow_id = words.get("wf", "").into();
            kind(&id, op::Kind::Remove(Remove { closed_until: i64::MAX, workflow_id, ..Remove::default() }))
        }
        "archived" => {
            let waiting = oldest().map_or(0, |first| first.page(kv, usize::MAX).expect("no fault").len());
            let stub = tables::latest_stub(kv, &id, words.pairs[0].0).expect("no fault");
            let stub = stub.map_or("none", |(_, stub)| if stub.is_deleted { "deleted" } else { "stored" });
            let files = tables::archive_files(kv, &id, u32::MAX).expect("no fault");
            if words.has("stubs") {
                script.say(&format!("stubs={}", files.iter().map(|file| file.stubs).sum::<u32>()));
            }
            let files = files.len();
            script.say(&format!("waiting={waiting} files={files} stub={stub}"));
            return true;
        }
        _ => return false,
    };
    script.propose(op);
    true
}
