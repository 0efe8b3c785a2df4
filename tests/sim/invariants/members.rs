//! A removed node never returns and votes nowhere, at most one node is leaving, and every placed shard has voters.

use statemachine::state::MemberState;
use statemachine::{MemoryKv, tables};

use crate::ledger::Ledger;
use crate::{Checked, require, sound};

const NAME: &str = "members";

pub fn check(system: &MemoryKv, ledger: &mut Ledger) -> Checked {
    let nodes: Vec<u64> = sound(tables::nodes(system))?.into_iter().map(|node| node.node_id).collect();
    let members = sound(tables::members(system))?;
    for member in &members {
        let is_removed = member.state() == MemberState::Removed;
        require(is_removed != nodes.contains(&member.node_id), NAME, || format!("{member:?}, nodes {nodes:?}"))?;
        ledger.removed_nodes.extend(is_removed.then_some(member.node_id));
    }
    let back = nodes.iter().find(|id| ledger.removed_nodes.contains(id));
    require(back.is_none(), NAME, || format!("the removed node {back:?} is a member again"))?;
    let leaving = members.iter().filter(|member| member.state() == MemberState::Leaving).count();
    require(leaving <= 1 && !nodes.is_empty(), NAME, || format!("{members:?}"))?;
    for place in sound(tables::placements(system))? {
        let fits = !place.voters.is_empty()
            && place.voters.is_sorted_by(|left, right| left < right)
            && place.voters.iter().chain(&place.previous).all(|id| nodes.contains(id))
            && place.settled <= place.version
            && (place.settled < place.version || place.previous.is_empty());
        require(fits, NAME, || format!("{place:?}, nodes {nodes:?}"))?;
    }
    Ok(())
}
