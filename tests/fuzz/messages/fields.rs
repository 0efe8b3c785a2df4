//! Hints by field name: which fields a message requires, and which strings are meaningful values for a field.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use prost_reflect::FieldDescriptor;

/// Names of required fields. Without such a field, a message of any type is refused or does nothing.
static REQUIRED: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    "accepted_request_message_id accepted_request_sequencing_event_id action activity_id activity_options activity_type \
     body end_time execution incarnation job_id key marker_name message_id meta name node node_id outcome patch paths \
     peer_address protocol_instance_id reason request request_id schedule schedule_id scheduled_event_id signal \
     signal_name spec start start_time start_to_close_timeout start_to_fire_timeout task_queue task_queue_type timer_id \
     update update_id update_mask upserted_memo url value voters worker_task_queue workflow_execution workflow_execution_options \
     workflow_execution_retention_period workflow_id workflow_task_finish_event_id workflow_type"
        .split(' ')
        .collect()
});

pub fn is_required(field: &FieldDescriptor) -> bool {
    let message = field.parent_message();
    match field.name() {
        "input" => message.name() == "Request",
        "id" => ["Message", "Key", "Revoke"].contains(&message.name()),
        "namespace" | "namespace_id" => {
            message.package_name().starts_with("everstep") || message.name().contains("Namespace")
        }
        name => REQUIRED.contains(name) && message.name() != "ScheduleSpec",
    }
}

/// Returns true for fields that most messages should have, but not all.
pub fn is_usual(field: &FieldDescriptor) -> bool {
    match field.name() {
        "commands" | "failure" | "fields" | "interval" | "retry_policy" | "search_attributes" | "visibility_query" => {
            true
        }
        "completion_callbacks" => field.parent_message().name() == "StartWorkflowExecutionRequest",
        _ => field.parent_message().name() == "StructuredCalendarSpec" && field.name() != "year",
    }
}

/// Returns the relative probability of a oneof member. Commands that start something matter most, because later steps
/// work on what they create.
pub fn weight(field: &FieldDescriptor) -> usize {
    match field.name() {
        "schedule_activity_task_command_attributes" => 5,
        "start_child_workflow_execution_command_attributes" | "start_timer_command_attributes" => 3,
        "application_failure_info" | "nexus" => 8,
        _ => 1,
    }
}

/// Returns meaningful values for a string field with this name.
pub fn meaningful(name: &str) -> &'static [&'static str] {
    match name {
        "cron_schedule" | "cron_string" => &[
            "* * * * *",
            "@every 90s",
            "CRON_TZ=Europe/Berlin 30 2 * * *",
            "0 0 29 2 *",
            "*/20 9-17 * * MON-FRI",
            "@hourly",
            "@every 2562047h",
            "0 0 30 2 *",
        ],
        "second" | "minute" | "hour" | "day_of_month" | "month" | "day_of_week" => &["*", "1", "*/5", "1-5,6", "2-6/2"],
        "year" => &["2026", "*", "2000-2100/7", "2100"],
        "timezone_name" => &["Europe/Berlin", "Australia/Lord_Howe", "Pacific/Apia", "UTC", "America/New_York"],
        "paths" => &[
            "priority",
            "priority.fairness_key",
            "priority.priority_key",
            "priority.fairness_weight",
            "versioning_override",
            "task_queue.name",
            "retry_policy",
            "retry_policy.initial_interval",
            "retry_policy.backoff_coefficient",
            "retry_policy.maximum_interval",
            "retry_policy.maximum_attempts",
            "schedule_to_close_timeout",
            "schedule_to_start_timeout",
            "startToCloseTimeout",
            "heartbeat_timeout",
            "start_delay",
        ],
        // These URLs are only validated and stored, never contacted.
        "url" => &["http://127.0.0.1/a", "temporal://system", "https://user@localhost:1/é?b#c"],
        "visibility_query" => &["WorkflowType = 'a'", "Int > 1"],
        "permissions" => &["default:read"],
        "namespace" => &["default", "other", "missing"],
        _ => &["a", "b", "a", "é"],
    }
}
