//! Names of lanes. A lane is named by its fairness key, except that runs which wait for a place have lanes for each
//! workflow type. So they hold up neither other types nor the tasks of running workflows.

use super::ACTIVITIES;
use crate::TaskType;

/// No limited workflow type contains this character.
pub(super) const SEPARATOR: char = '\0';

/// Returns the lane in which tasks wait for a place.
pub fn name(workflow_type: &str, key: &str) -> String {
    match workflow_type {
        ACTIVITIES => key.into(),
        _ => format!("{SEPARATOR}{workflow_type}{SEPARATOR}{key}"),
    }
}

/// Returns the workflow type and the fairness key, if this is a lane of runs that wait for a place.
pub fn of_waiting_runs(lane: &str) -> Option<(&str, &str)> {
    lane.strip_prefix(SEPARATOR)?.split_once(SEPARATOR)
}

/// Reverses [`name`]. Returns `None` for a lane whose tasks need no place.
pub fn parse(task_type: TaskType, lane: &str) -> Option<(&str, &str)> {
    match task_type {
        TaskType::Activity => Some((ACTIVITIES, lane)),
        TaskType::Workflow | TaskType::Nexus => of_waiting_runs(lane),
    }
}

pub fn fairness_key(lane: &str) -> &str {
    of_waiting_runs(lane).map_or(lane, |(_, key)| key)
}
