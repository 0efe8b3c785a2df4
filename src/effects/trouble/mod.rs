//! A shard leader's part in finding and reporting trouble: dead workers, tasks that wait for long, and hooks.

mod dead_workers;
mod hooks;
mod waits;

use everstep_cluster::{Router, Target};
use futures::{StreamExt, stream};
use statemachine::op::{Op, op};
use tokio::time::Instant;

pub(crate) use self::dead_workers::judge_workers;
pub use self::dead_workers::listen_to_workers;
pub use self::hooks::{HookSender, is_held};
pub(crate) use self::hooks::{copy_hooks, deliver_notices};
pub(crate) use self::waits::note_waits;
use crate::passes::{CALL_TIMEOUT, Interrupted};

const PROPOSED_TOGETHER: usize = 128;

/// Proposes ops whose answers do not matter, because the next pass reads the rows again.
async fn propose_all(shard: u32, router: &Router, ops: Vec<op::Kind>) -> Result<(), Interrupted> {
    let propose = |kind| router.propose(Target::Shard(shard), Op { kind: Some(kind) }, Instant::now() + CALL_TIMEOUT);
    let mut answers = stream::iter(ops).map(propose).buffer_unordered(PROPOSED_TOGETHER);
    while let Some(answer) = answers.next().await {
        answer?;
    }
    Ok(())
}
