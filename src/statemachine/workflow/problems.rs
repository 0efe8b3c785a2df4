//! Maintains the search attribute for finding workflows whose tasks keep failing or timing out (Temporal:
//! mutable_state_impl.go, UpdateReportedProblemsSearchAttribute). No event records it.

use super::Run;
use super::keywords::keyword_list_payload;
use crate::text::pascal_case;
use crate::{Context, Rule};

pub const ATTRIBUTE: &str = "TemporalReportedProblems";
/// Number of workflow tasks that must fail in a row before the attribute is set (Temporal:
/// system.numConsecutiveWorkflowTaskProblemsToTriggerSearchAttribute).
const TASKS_MIN: i32 = 5;

/// Why a workflow task failed or timed out, as recorded in its event.
pub struct Problem {
    pub category: &'static str,
    /// Name of the cause as in the API's enum, without the prefix.
    pub cause: &'static str,
}

/// Counts a workflow task that has just failed or timed out, and sets TemporalReportedProblems once enough tasks in a
/// row have. `problem` is `None` for a transient task, which writes no event; the last recorded problem is then
/// reported.
pub fn count(ctx: &Context<'_, '_>, run: &mut Run, problem: Option<Problem>) {
    if !ctx.has(Rule::ReportedProblems) {
        return;
    }
    if let Some(Problem { category, cause }) = problem {
        run.row.last_task_failure_category = category.into();
        run.row.last_task_failure_cause = format!("{category}Cause{}", pascal_case(cause, ""));
    }
    if run.row.task_attempt <= 1 {
        // The sticky worker has gone, or no worker took the task: this is not the workflow's fault.
        run.row.problem_tasks -= 1;
    }
    if run.row.problem_tasks < TASKS_MIN || run.row.last_task_failure_category.is_empty() {
        return;
    }
    let (category, cause) = (&run.row.last_task_failure_category, &run.row.last_task_failure_cause);
    let payload = keyword_list_payload(&[format!("category={category}"), format!("cause={cause}")]);
    let fields = &mut run.row.search_attributes.get_or_insert_default().indexed_fields;
    if fields.get(ATTRIBUTE) != Some(&payload) {
        fields.insert(ATTRIBUTE.into(), payload);
        run.visible_changed = true;
    }
}

/// Removes the attribute after a completed workflow task.
pub fn clear(ctx: &Context<'_, '_>, run: &mut Run) {
    if !ctx.has(Rule::ReportedProblems) {
        return;
    }
    let attributes = run.row.search_attributes.as_mut();
    if attributes.is_some_and(|attributes| attributes.indexed_fields.remove(ATTRIBUTE).is_some()) {
        run.visible_changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::ATTRIBUTE;
    use crate::Format;
    use crate::testing::{Harness, script};

    /// Runs a test script, and returns the value of TemporalReportedProblems after each of its lines.
    fn values(format: Format, lines: &str) -> Vec<String> {
        let mut values = Vec::new();
        let mut harness = Harness::default();
        harness.format = format;
        script::run_in(harness, lines, |harness| {
            let run = harness.run("w").expect("a run");
            let attributes = run.row.search_attributes.unwrap_or_default();
            let value = attributes.indexed_fields.get(ATTRIBUTE).map(|value| value.data.clone()).unwrap_or_default();
            values.push(String::from_utf8(value.into()).expect("a text"));
        });
        values
    }

    #[test]
    fn the_fifth_failure_in_a_row_is_reported_until_a_task_completes() {
        let lines = format!("start\n{}poll-workflow\ncomplete\n", "poll-workflow\nfail-task\n".repeat(5));
        assert!(values(Format::V1, &lines).iter().all(String::is_empty), "the first format does not have it");
        let values = values(Format::V2, &lines);
        assert!(values[..10].iter().all(String::is_empty), "{values:?}");
        let cause = "cause=WorkflowTaskFailedCauseWorkflowWorkerUnhandledFailure";
        assert_eq!(values[10], format!("[\"category=WorkflowTaskFailed\",\"{cause}\"]"));
        assert_eq!(values[11..], [values[10].clone(), String::new()]);
    }

    #[test]
    fn timeouts_count_but_tasks_that_no_worker_took_do_not() {
        let lost = "poll-workflow\ntick 2000s\n".repeat(5);
        let values =
            values(Format::V2, &format!("start\npoll-workflow\ncomplete sticky=mine:5s\nsignal\ntick 5s\n{lost}"));
        assert!(values[..14].iter().all(String::is_empty), "{values:?}");
        let cause = "cause=WorkflowTaskTimedOutCauseStartToClose";
        assert_eq!(values[14], format!("[\"category=WorkflowTaskTimedOut\",\"{cause}\"]"));
    }
}
