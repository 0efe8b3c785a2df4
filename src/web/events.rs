//! Reads a run's events for pages. Only a few are kept whole; the others lose the ends of their long payloads.

use std::ops::RangeInclusive;
use std::pin::pin;

use everstep_base::abridge::abridged;
use everstep_reads::history::FromEvent;
use futures::{Stream, TryStreamExt, stream};
use proto::Message;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryRequest;
use tonic::metadata::MetadataValue;
use tonic::{Extensions, Status};

use super::api::Api;

/// Events are kept whole up to this size in total.
const WHOLE_BYTES_MAX: usize = 1 << 20;
/// Beyond it, payloads and texts are cut to this length.
const ABRIDGED_BYTES: usize = 1000;
/// A page whose events take more even so is refused.
const KEPT_BYTES_MAX: usize = 24 << 20;

impl Api {
    /// Returns the events whose ids are in `range`. A single event is never abridged.
    pub(super) async fn events(
        &self,
        namespace: &str,
        run: &WorkflowExecution,
        range: RangeInclusive<i64>,
    ) -> Result<Vec<HistoryEvent>, Status> {
        self.events_where(namespace, run, range, &|_| true).await
    }

    /// Like [`Self::events`], with a filter that sees each event whole.
    pub(super) async fn events_where(
        &self,
        namespace: &str,
        run: &WorkflowExecution,
        range: RangeInclusive<i64>,
        is_wanted: &(dyn Fn(&HistoryEvent) -> bool + Sync),
    ) -> Result<Vec<HistoryEvent>, Status> {
        self.wait_for_memory().await;
        let (is_single, mut kept, mut bytes) = (range.start() == range.end(), Vec::new(), 0);
        let mut pages = pin!(self.clone().history_pages(namespace.into(), run.clone(), range));
        while let Some((events, _memory)) = pages.try_next().await? {
            for event in events.iter().filter(|event| is_wanted(event)) {
                let is_whole = is_single || bytes + event.encoded_len() <= WHOLE_BYTES_MAX;
                let event = abridged(event, if is_whole { usize::MAX } else { ABRIDGED_BYTES });
                let event = event.ok_or_else(|| Status::internal("an event cannot be read"))?;
                bytes += event.encoded_len();
                kept.push(event);
            }
            if !is_single && bytes + size_of_val(kept.as_slice()) > KEPT_BYTES_MAX {
                return Err(Status::out_of_range(
                    "These events are too large for one page. Download the history instead.",
                ));
            }
        }
        Ok(kept)
    }

    /// Returns whole events, page by page. The extensions of a page keep its memory reserved.
    pub(super) fn history_pages(
        self,
        namespace: String,
        run: WorkflowExecution,
        range: RangeInclusive<i64>,
    ) -> impl Stream<Item = Result<(Vec<HistoryEvent>, Extensions), Status>> {
        let message = GetWorkflowExecutionHistoryRequest { namespace, execution: Some(run), ..Default::default() };
        let (first, last) = range.into_inner();
        stream::try_unfold((self, message, Some(first.max(1))), move |(api, message, next)| async move {
            let Some(next) = next.filter(|next| *next <= last) else { return Ok(None) };
            let mut request = api.workflow_request(message.clone())?;
            request.get_mut().maximum_page_size = i32::try_from((last - next).saturating_add(1)).unwrap_or(i32::MAX);
            // Identify as Temporal's UI, so that the history omits the unstored events of a transient workflow task.
            request.metadata_mut().insert("client-name", MetadataValue::from_static("temporal-ui"));
            request.extensions_mut().insert(FromEvent(next));
            let (_, page, memory) = api.services.workflows.get_workflow_execution_history(request).await?.into_parts();
            let mut events =
                page.history.unwrap_or_default().into_events().map_err(|error| Status::internal(error.to_string()))?;
            let after = events.last().map(|event| event.event_id + 1).filter(|_| !page.next_page_token.is_empty());
            events.retain(|event| (next..=last).contains(&event.event_id));
            Ok(Some(((events, memory), (api, message, after))))
        })
    }
}
