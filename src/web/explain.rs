//! The pages' explanations as plain text, for `everstep explain` and `everstep attention`.

use std::sync::Arc;

use everstep_auth::Grant;
use everstep_reads::attention::StuckRun;
use maud::Markup;
use proto::everstep::trouble::v1::describe_trouble_response::Sentence;
use proto::everstep::trouble::v1::list_troubles_response::{Group, Run};
use proto::everstep::trouble::v1::{DescribeTroubleRequest, DescribeTroubleResponse, ListTroublesResponse};
use tonic::Status;

use crate::api::{Api, Services};
use crate::pages::{attention, workflow};

pub async fn run(
    services: &Arc<Services>,
    grant: Option<Grant>,
    request: DescribeTroubleRequest,
) -> Result<DescribeTroubleResponse, Status> {
    let (info, sentences) = workflow::explain(&Api::of_grant(services, grant), request).await?;
    Ok(DescribeTroubleResponse {
        run_id: info.execution.unwrap_or_default().run_id,
        workflow_type: info.r#type.unwrap_or_default().name,
        status: info.status,
        sentences: sentences
            .iter()
            .map(|(sentence, is_trouble)| Sentence { text: plain(sentence), is_trouble: *is_trouble })
            .collect(),
    })
}

pub async fn attention(
    services: &Arc<Services>,
    grant: Option<Grant>,
    namespace: String,
) -> Result<ListTroublesResponse, Status> {
    let found = Api::of_grant(services, grant).find_attention(namespace.clone()).await?;
    let run = |run: StuckRun| {
        let message = plain(&attention::message(&run));
        Run {
            workflow_id: run.workflow_id,
            run_id: run.run_id,
            workflow_type: run.workflow_type,
            message,
            attempt: run.attempt,
        }
    };
    let groups = found.groups.into_iter().map(|(reason, group)| Group {
        kind: reason.name().into(),
        text: plain(&attention::reason(&namespace, &reason)),
        count: group.count as u64,
        runs: group.runs.into_iter().map(run).collect(),
    });
    Ok(ListTroublesResponse { groups: groups.collect(), is_partial: found.is_partial })
}

/// Removes the tags. Maud escapes these four characters everywhere else.
fn plain(markup: &Markup) -> String {
    let markup = markup.0.replace("</li><li>and ", " and ").replace("</li><li>", ", ");
    let text = String::from_iter(markup.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text)));
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}
