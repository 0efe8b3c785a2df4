//! Every namespace is found by its own name and by no other name. All task queue settings belong to an existing
//! namespace.

use statemachine::MemoryKv;
use statemachine::tables::{self, Table};

use crate::{Checked, require, sound};

const NAME: &str = "namespaces";

pub fn check(system: &MemoryKv) -> Checked {
    let named = sound(tables::namespaces(system, None, usize::MAX))?;
    for row in &named {
        let name = row.info.as_ref().map(|info| info.name.as_str()).unwrap_or_default();
        let found = sound(tables::namespace_by_name(system, name))?.map(|found| found.id);
        require(found.as_ref() == Some(&row.id), NAME, || format!("the name of {row:?} finds {found:?}"))?;
    }
    let count = |table: Table| system.rows.keys().filter(|key| key[2] == table as u8).count();
    let (rows, names) = (count(Table::Namespace), count(Table::NamespaceName));
    require(rows == named.len() && names == rows, NAME, || {
        format!("{rows} rows, {names} names, {} found", named.len())
    })?;
    let configs = sound(tables::queue_configs(system, None, usize::MAX))?;
    let orphan = configs.iter().find(|config| !named.iter().any(|row| row.id == config.namespace_id));
    require(orphan.is_none(), NAME, || format!("no namespace for {orphan:?}"))
}
