//! Only one leader at a time. openraft's leader ids are (term, node), so a term may have a second leader, but only with a higher node id.

use std::collections::BTreeMap;

use sim::{Checked, require};

const NAME: &str = "leaders";

/// The last leader, by shard and term.
#[derive(Debug, Default)]
pub struct Leaders(BTreeMap<(u32, u64), u64>);

impl Leaders {
    pub fn announced(&mut self, node: u64, shard: u32, term: u64) -> Checked {
        let before = self.0.insert((shard, term), node);
        require(before.is_none_or(|before| before <= node), NAME, || {
            format!("shard {shard} term {term}: n{node} leads after n{}", before.unwrap_or_default())
        })
    }
}
