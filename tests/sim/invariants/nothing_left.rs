//! After the retention of the last execution, a data shard has only rows about itself.

use statemachine::tables::Table;

use crate::{require, Checked, World};

pub fn check(world: &World) -> Checked {
    let own =
        [Table::ShardTime, Table::Outbox, Table::Inbox, Table::NamespaceHere, Table::PostingsMade].map(|t| t as u8);
    for shard in &world.shards[world.data_shards()] {
        let left = shard.kv.rows.iter().find(|(key, _)| !(key[..2] == [0xff, 0xff] && own.contains(&key[2])));
        require(left.is_none(), "nothing_left", || {
            left.map(|(key, value)| format!("table {}: {key:?} {}", key[2], value.escape_ascii())).unwrap_or_default()
        })?;
        let messages = shard.kv.rows.keys().filter(|key| key[2] == Table::Outbox as u8 && key.len() > 3).count();
        require(messages == 0, "nothing_left", || format!("{messages} messages"))?;
    }
    Ok(())
}
