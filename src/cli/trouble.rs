//! `everstep explain`, `attention` and `resume`: why workflows are stuck, and running failed ones again.

use std::time::Duration;

use anyhow::ensure;
use everstep_base::client::ApiChannel;
use everstep_base::output::{Output, printable};
use proto::temporal::api::enums::v1::BatchOperationState;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use proto::temporal::api::workflowservice::v1::{CountWorkflowExecutionsRequest, DescribeBatchOperationRequest};
use serde_json::{Value, json};
use statemachine::text::pascal_case;
use statemachine::time::timestamp;
use statemachine::trouble::list_troubles_response::Group;
use statemachine::trouble::trouble_service_client::TroubleServiceClient;
use statemachine::trouble::{DescribeTroubleRequest, ListTroublesRequest, ResumeWorkflowsRequest};

use super::config::identity;
use super::confirm::Confirm;
use super::connection::Connection;
use super::nodes::refusal;
use super::table::table;

/// Longer than the server's own timeout, whose error says more.
const CALL_TIMEOUT: Duration = Duration::from_secs(75);
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Number of workflows that the text lists for each group.
const LISTED: usize = 5;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn client(connection: &Connection) -> anyhow::Result<TroubleServiceClient<ApiChannel>> {
    Ok(TroubleServiceClient::new(connection.open(CALL_TIMEOUT).await?).max_decoding_message_size(ANSWER_BYTES_MAX))
}

#[derive(clap::Args)]
pub(super) struct ExplainArgs {
    /// The workflow to explain.
    workflow_id: String,
    /// Explain this run instead of the latest.
    #[arg(long, short, value_name = "ID")]
    run_id: Option<String>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn explain(
    ExplainArgs { workflow_id, run_id, connection, output }: ExplainArgs,
) -> anyhow::Result<()> {
    let namespace = connection.namespace.clone();
    let request =
        DescribeTroubleRequest { namespace, workflow_id: workflow_id.clone(), run_id: run_id.unwrap_or_default() };
    let found = client(&connection).await?.describe_trouble(request).await.map_err(refusal)?.into_inner();
    let status = pascal_case(found.status().as_str_name(), "WORKFLOW_EXECUTION_STATUS_");
    let lines =
        found.sentences.iter().map(|it| format!("{} {}\n", if it.is_trouble { "!" } else { "-" }, printable(&it.text)));
    let text = format!(
        "{} ({}, run {}) is {status}.\n{}",
        printable(&workflow_id),
        printable(&found.workflow_type),
        found.run_id,
        String::from_iter(lines)
    );
    let json = json!({
        "workflow_id": workflow_id,
        "run_id": found.run_id,
        "workflow_type": found.workflow_type,
        "status": status,
        "is_in_trouble": found.sentences.iter().any(|it| it.is_trouble),
        "sentences": Value::from_iter(found.sentences.iter().map(|it| json!({ "text": it.text, "is_trouble": it.is_trouble }))),
    });
    output.print(&text, &json)
}

#[derive(clap::Args)]
pub(super) struct AttentionArgs {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn attention(AttentionArgs { connection, output }: AttentionArgs) -> anyhow::Result<()> {
    let request = ListTroublesRequest { namespace: connection.namespace.clone() };
    let found = client(&connection).await?.list_troubles(request).await.map_err(refusal)?.into_inner();
    let mut parts = Vec::from_iter(found.groups.iter().map(group_text));
    parts.extend(found.is_partial.then(|| "There are too many to look at all. These are among the newest.\n".into()));
    let text = if parts.is_empty() { "No workflow needs attention.\n".into() } else { parts.join("\n") };
    let groups = found.groups.iter().map(|group| {
        let runs = group.runs.iter().map(|it| {
            json!({ "workflow_id": it.workflow_id, "run_id": it.run_id, "workflow_type": it.workflow_type, "message": it.message, "attempt": it.attempt })
        });
        json!({ "kind": group.kind, "text": group.text, "count": group.count, "runs": Value::from_iter(runs) })
    });
    output.print(&text, &json!({ "groups": Value::from_iter(groups), "is_partial": found.is_partial }))
}

fn group_text(group: &Group) -> String {
    let listed = group.runs.iter().take(LISTED);
    let rows = Vec::from_iter(
        listed.map(|run| vec![format!("  {}", run.workflow_id), run.workflow_type.clone(), run.message.clone()]),
    );
    let more =
        group.count.checked_sub(rows.len() as u64).filter(|more| *more > 0).map(|more| format!("  and {more} more\n"));
    format!("{} ({}):\n{}{}", printable(&group.text), group.count, table(&rows), more.unwrap_or_default())
}

#[derive(clap::Args)]
pub(super) struct ResumeArgs {
    /// A list filter. Only the failed runs among its matches are resumed.
    #[arg(long, short, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    query: String,
    /// Recorded in the histories.
    #[arg(long, default_value = "resumed at the failed step")]
    reason: String,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn resume(
    ResumeArgs { query, reason, confirm, connection, output }: ResumeArgs,
) -> anyhow::Result<()> {
    let (mut workflows, namespace) =
        (WorkflowServiceClient::new(connection.open(CALL_TIMEOUT).await?), &connection.namespace);
    let mut count = async |query: &str| {
        let request = CountWorkflowExecutionsRequest { namespace: namespace.clone(), query: query.into() };
        workflows.count_workflow_executions(request).await.map(|counted| counted.into_inner().count).map_err(refusal)
    };
    // The query is checked alone, so that it cannot close the parenthesis around it.
    count(&query).await?;
    // Runs that fail while the question is open are left out.
    let query = format!(
        "({query}) AND ExecutionStatus = 'Failed' AND CloseTime <= '{}'",
        timestamp(everstep_base::clock::now())
    );
    let failed = count(&query).await?;
    if failed == 0 {
        return output.print("No failed run matches.\n", &json!({ "resumed": 0, "refused": 0 }));
    }
    confirm.ask(&format!(
        "Failed runs that match: {failed}. Each runs again from its failed step, unless its workflow has a later run.\n"
    ))?;
    let job_id = format!("resume-{}", uuid::Uuid::new_v4());
    let request = ResumeWorkflowsRequest {
        namespace: namespace.clone(),
        job_id: job_id.clone(),
        query,
        reason,
        identity: identity(),
    };
    client(&connection).await?.resume_workflows(request).await.map_err(refusal)?;
    eprintln!("The batch operation {job_id} has started. It goes on if you interrupt this command.");
    let request = DescribeBatchOperationRequest { namespace: namespace.clone(), job_id: job_id.clone() };
    let job = loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let job = workflows.describe_batch_operation(request.clone()).await.map_err(refusal)?.into_inner();
        if job.state() != BatchOperationState::Running {
            break job;
        }
    };
    let (resumed, refused) = (job.complete_operation_count, job.failure_operation_count);
    output.print(
        &format!("Resumed: {resumed}. Refused: {refused}.\n"),
        &json!({ "job_id": job_id, "resumed": resumed, "refused": refused }),
    )?;
    ensure!(
        refused == 0 && job.state() == BatchOperationState::Completed,
        "not all were resumed: the web UI's page of {job_id} says why"
    );
    Ok(())
}
