//! Lists and counts a server's runs. With Temporal's standard visibility, the only queries are the empty one and that for
//! open runs.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::filter::v1::{StartTimeFilter, WorkflowTypeFilter};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1 as api;
use proto::temporal::api::workflowservice::v1::list_closed_workflow_executions_request::Filters;
use statemachine::time::{DAY, timestamp};

use crate::server::{Failed, LIST_PAGE, Server};
use crate::{now, rfc3339};

const RUNNING: &str = "ExecutionStatus = 'Running'";
/// How the types of Temporal's own workflows begin. Only advanced visibility hides them.
const SYSTEM_TYPE_PREFIX: &str = "temporal-sys-";

pub type Pages<'s> = BoxStream<'s, Result<Vec<WorkflowExecutionInfo>, Failed>>;

#[derive(Clone)]
enum Selection {
    Query(String),
    Open,
    Closed { since: i64, of_type: Option<&'static str> },
}

impl Server {
    /// Returns the pages of the runs that match a query.
    pub fn list_runs(&self, query: &str) -> Pages<'_> {
        match query {
            "" if !self.has_queries => self.pages(Selection::Open).chain(self.closed_since(0)).boxed(),
            RUNNING if !self.has_queries => self.pages(Selection::Open),
            _ => self.pages(Selection::Query(query.into())),
        }
    }

    pub fn closed_since(&self, time: i64) -> Pages<'_> {
        match self.has_queries {
            true => self.list_runs(&format!("CloseTime >= '{}' AND ExecutionStatus != 'Running'", rfc3339(time))),
            false => self.pages(Selection::Closed { since: time, of_type: None }),
        }
    }

    /// Returns the closed runs of one of Temporal's own workflow types, which only standard visibility lists like this.
    pub(crate) fn closed_system_runs(&self, workflow_type: &'static str, since: i64) -> Pages<'_> {
        self.pages(Selection::Closed { since, of_type: Some(workflow_type) })
    }

    fn pages(&self, selection: Selection) -> Pages<'_> {
        let next = move |(selection, token): (Selection, Option<Bytes>)| async move {
            let Some(token) = token else { return Ok(None) };
            let (mut page, next) = self.page(selection.clone(), token).await?;
            if matches!(selection, Selection::Open | Selection::Closed { of_type: None, .. }) {
                page.retain(|run| run.r#type.as_ref().is_none_or(|it| !it.name.starts_with(SYSTEM_TYPE_PREFIX)));
            }
            Ok(Some((page, (selection, Some(next).filter(|token| !token.is_empty())))))
        };
        stream::try_unfold((selection, Some(Bytes::new())), next).boxed()
    }

    async fn page(
        &self,
        selection: Selection,
        next_page_token: Bytes,
    ) -> Result<(Vec<WorkflowExecutionInfo>, Bytes), Failed> {
        let (namespace, maximum_page_size) = (self.namespace.clone(), LIST_PAGE);
        let since = |time| {
            Some(StartTimeFilter { earliest_time: Some(timestamp(time)), latest_time: Some(timestamp(now() + DAY)) })
        };
        match selection {
            Selection::Query(query) => {
                let request =
                    api::ListWorkflowExecutionsRequest { namespace, page_size: LIST_PAGE, next_page_token, query };
                self.call(request).await.map(|page| (page.executions, page.next_page_token))
            }
            Selection::Open => {
                let request = api::ListOpenWorkflowExecutionsRequest {
                    namespace,
                    maximum_page_size,
                    next_page_token,
                    start_time_filter: since(0),
                    filters: None,
                };
                self.call(request).await.map(|page| (page.executions, page.next_page_token))
            }
            Selection::Closed { since: time, of_type } => {
                let request = api::ListClosedWorkflowExecutionsRequest {
                    namespace,
                    maximum_page_size,
                    next_page_token,
                    start_time_filter: since(time),
                    filters: of_type.map(|name| Filters::TypeFilter(WorkflowTypeFilter { name: name.into() })),
                };
                self.call(request).await.map(|page| (page.executions, page.next_page_token))
            }
        }
    }

    fn count_request(&self, query: &str) -> api::CountWorkflowExecutionsRequest {
        api::CountWorkflowExecutionsRequest { namespace: self.namespace.clone(), query: query.into() }
    }

    pub async fn can_count(&self) -> Result<bool, Failed> {
        Ok(self.call_if_possible(self.count_request(RUNNING)).await?.is_some())
    }

    pub async fn count_runs(&self, query: &str) -> anyhow::Result<i64> {
        Ok(match self.has_queries {
            true => self.call(self.count_request(query)).await?.count,
            false => {
                self.list_runs(query)
                    .try_fold(0, |count, page| std::future::ready(Ok(count + page.len() as i64)))
                    .await?
            }
        })
    }

    /// Returns the query for open runs. Older versions of Temporal do not know the status Paused.
    pub async fn open_runs_query(&self) -> anyhow::Result<&'static str> {
        let query = "(ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')";
        match self.call(self.count_request(query)).await {
            Err(failed) if failed.status.code() == tonic::Code::InvalidArgument => Ok(RUNNING),
            answer => Ok(answer.map(|_| query)?),
        }
    }
}
