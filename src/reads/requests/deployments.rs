//! Asks the data shards what they know of a worker deployment. Each count is one of shards.

use proto::temporal::api::schedule::v1::schedule_action::Action;
use statemachine::deployment::overrides;
use statemachine::deployment::routing::is_registered;
use statemachine::tables::{self, List, VisibleKey};
use statemachine::{Kv, QueueKey, TaskType};

use super::{
    Cost, CountOtherRoutings, CountShardsWithPinned, CountUnregistered, FindPinningSchedules, InTime, PinningSchedules,
    Read, Search, Total, required,
};
use crate::Decided;

impl Read for CountOtherRoutings {
    type Output = Total;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let copy = tables::routing(rows, &self.namespace_id, &self.name)?.and_then(|stored| stored.routing);
        Ok(Total { value: (copy != self.routing).into() })
    }
}

impl Read for CountUnregistered {
    type Output = Total;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let task_type = required(TaskType::from_number(self.task_type))?;
        let queue = QueueKey { namespace_id: self.namespace_id.clone(), task_type, name: self.queue.clone() };
        Ok(Total { value: (!is_registered(rows, &queue, required(self.version.as_ref())?)?).into() })
    }
}

impl Read for CountShardsWithPinned {
    type Output = Total;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        Ok(Total { value: tables::has_pinned(rows, &self.namespace_id, required(self.version.as_ref())?)?.into() })
    }
}

impl Read for FindPinningSchedules {
    type Output = PinningSchedules;
    const COST: Cost = Cost::Long;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (mut keys, mut found) = (Vec::new(), PinningSchedules::default());
        VisibleKey::scan(rows, &List::Schedules.id(&self.namespace_id), None, &mut |key, _| {
            keys.push(VisibleKey::decode(key));
            true
        })?;
        for key in keys {
            let row = tables::schedule(rows, key?.run)?.unwrap_or_default();
            let Some(Action::StartWorkflow(start)) = row.schedule.and_then(|schedule| schedule.action?.action) else {
                continue;
            };
            let given = start.versioning_override.and_then(|given| overrides::normalized(&given).ok());
            let version =
                given.as_ref().and_then(overrides::version_of).filter(|version| version.deployment_name == self.name);
            found.by_build_id.extend(version.map(|version| (version.build_id.clone(), row.schedule_id)));
        }
        Ok(found)
    }
}

impl Search for FindPinningSchedules {
    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.by_build_id.extend(other.by_build_id);
        one
    }
}
