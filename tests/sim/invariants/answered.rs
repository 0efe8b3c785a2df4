//! Once all messages are delivered, nothing waits for another workflow in vain. Every signal, cancel request and child
//! start of an open run has an outcome, and no parent waits for a closed child. No schedule waits for a workflow to
//! start, or for a closed workflow.

use statemachine::schedule::is_open;
use statemachine::state::{Child, Run};

use crate::ledger::Ledger;
use crate::view::ShardView;
use crate::{Checked, World, require};

const NAME: &str = "answered";

/// Runs `check`, unless a message is still undelivered because a closing run refuses it.
pub fn check_if_delivered(world: &World) -> Checked {
    for shard in &world.shards {
        let view = ShardView::read(&shard.kv)?;
        if !view.outbox.is_empty() || !view.parked.is_empty() {
            return Ok(());
        }
    }
    check(world)
}

/// Checks that nothing waits for a message. Must be called only when all messages are delivered.
pub fn check(world: &World) -> Checked {
    let views = world.shards.iter().map(|shard| ShardView::read(&shard.kv)).collect::<Checked<Vec<_>>>()?;
    let undelivered: usize = views.iter().map(|view| view.outbox.len()).sum();
    require(undelivered == 0, NAME, || format!("{undelivered} messages are not delivered"))?;
    for rows in views.iter().flat_map(|view| view.by_run.values()).filter(|rows| rows.is_open()) {
        let Some(parent) = &rows.row else { continue };
        let name = &parent.workflow_id;
        require(rows.externals.is_empty(), NAME, || format!("{name}: no answer to {:?}", rows.externals))?;
        for child in &rows.children {
            require(!child.run_id.is_empty(), NAME, || format!("{name}: no answer to {child:?}"))?;
            let chain = views.iter().flat_map(|view| &view.runs).filter(|run| run.first_run_id == child.run_id);
            let lives = chain.into_iter().any(|run| run.close_time == 0);
            let is_known = is_cut_off(&world.ledger, &views, parent, child);
            require(lives || is_known, NAME, || format!("{name} does not know that {child:?} has closed"))?;
        }
    }
    for schedule in views.iter().flat_map(|view| view.schedules.values()) {
        for action in schedule.actions.iter().filter(|action| is_open(action)) {
            let mut chain = views.iter().flat_map(|view| &view.runs).filter(|run| run.first_run_id == action.run_id);
            let lives = chain.any(|run| run.close_time == 0);
            require(lives, NAME, || format!("the schedule {} waits for {action:?}", schedule.schedule_id))?;
        }
    }
    Ok(())
}

/// Returns true if a known reset bug may have kept the parent from learning that its child has closed.
fn is_cut_off(ledger: &Ledger, views: &[ShardView<'_>], parent: &Run, child: &Child) -> bool {
    let is_deleted = |run_id: &String| !views.iter().flat_map(|view| &view.runs).any(|run| run.run_id == *run_id);
    let mut bases = ledger.reset_bases.get(&parent.first_run_id).into_iter().flatten();
    let is_taken_over = child.initiated_event_id <= parent.kept_event_id;
    ledger.cut_off.contains(&child.run_id)
        || is_taken_over && (ledger.cut_off.contains(&parent.first_run_id) || bases.any(is_deleted))
}
