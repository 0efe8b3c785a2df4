//! Reads of one standalone activity, Nexus operation or schedule.

use everstep_base::clock::now;
use proto::everstep::migration::v1::LastOutcome;
use proto::everstep::migration_service::v1::GetStandaloneResponse;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::nexus::operation;
use statemachine::nexus::standalone::Execution;
use statemachine::schedule::{Schedule, spec};
use statemachine::time_zones::Rules;
use statemachine::{Kv, migration, tables};

use super::{
    CheckTimeZone, Checked, Cost, DescribeActivity, DescribeOperation, DescribeSchedule, FoundSchedule,
    GetActivityOutcome, GetMatchingTimes, GetOperationOutcome, GetSchedule, GetStandalone, InTime, Read, required,
};
use crate::{Decided, activities, nexus, schedules};

impl Read for DescribeActivity {
    type Output = service::DescribeActivityExecutionResponse;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let request = required(self.request.as_ref())?;
        let found = activities::resolve(rows, &self.namespace_id, &request.activity_id, &request.run_id)?;
        activities::describe(rows, found, request)
    }
}

impl Read for GetActivityOutcome {
    type Output = service::PollActivityExecutionResponse;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let (key, found) = activities::resolve(rows, &self.namespace_id, &self.activity_id, &self.run_id)?;
        let definition = found.outcome.as_ref().map(|_| statemachine::tables::definition(rows, key)).transpose()?;
        let propagated_nexus_serialization_context = definition.and_then(|it| it.serialization_context);
        Ok(Self::Output { run_id: found.run_id, outcome: found.outcome, propagated_nexus_serialization_context })
    }
}

impl Read for DescribeOperation {
    type Output = service::DescribeNexusOperationExecutionResponse;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let request = required(self.request.as_ref())?;
        let execution = Execution::load(rows, &self.namespace_id, &request.operation_id, &request.run_id)?;
        Ok(nexus::describe(rows, execution, request, now())?)
    }
}

/// The stage is unspecified until the operation has started.
impl Read for GetOperationOutcome {
    type Output = service::PollNexusOperationExecutionResponse;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let execution = Execution::load(rows, &self.namespace_id, &self.operation_id, &self.run_id)?;
        Ok(match execution.pending().is_none_or(operation::is_started) {
            true => nexus::polled(execution),
            false => Self::Output { run_id: execution.row.run_id, ..Default::default() },
        })
    }
}

impl Read for GetStandalone {
    type Output = GetStandaloneResponse;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let found = migration::standalone::rows(rows, &self.namespace_id, required(self.named.as_ref())?)?;
        let close_time = found.as_ref().and_then(migration::standalone::identify).map_or(0, |(_, time)| time);
        Ok(GetStandaloneResponse { close_time, rows: found.filter(|_| self.with_rows) })
    }
}

impl Read for GetSchedule {
    type Output = FoundSchedule;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let found = Schedule::load(rows, &self.namespace_id, &self.schedule_id)?;
        let waiting = found.row.waiting.iter().filter(|start| start.manual).count();
        let (backfills, is_suspended) = ((found.row.backfills.len() + waiting) as u32, found.row.suspension.is_some());
        Ok(FoundSchedule { uuid: tables::id_text(&found.key.run), actions: found.row.actions, backfills, is_suspended })
    }
}

impl Read for super::GetLastOutcome {
    type Output = LastOutcome;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        let row = Schedule::load(rows, &self.namespace_id, &self.schedule_id)?.row;
        Ok(LastOutcome { result: row.last_result, failure: row.last_failure })
    }
}

impl Read for DescribeSchedule {
    type Output = service::DescribeScheduleResponse;
    const COST: Cost = Cost::Blocking;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        schedules::describe(rows, &self.namespace_id, &self.schedule_id, now())
    }
}

impl Read for GetMatchingTimes {
    type Output = service::ListScheduleMatchingTimesResponse;
    const COST: Cost = Cost::Blocking;

    fn namespace_id(&self) -> &str {
        &self.namespace_id
    }

    fn run(&self, rows: &dyn Kv, in_time: InTime<'_>) -> Decided<Self::Output> {
        schedules::matching_times(rows, &self.namespace_id, required(self.request.as_ref())?, in_time)
    }
}

impl Read for CheckTimeZone {
    type Output = Checked;
    const COST: Cost = Cost::Blocking;

    fn run(&self, rows: &dyn Kv, _: InTime<'_>) -> Decided<Self::Output> {
        spec::check_zone(required(self.spec.as_ref())?, Rules::of_shard(rows)?).map(|()| Checked {})
    }
}
