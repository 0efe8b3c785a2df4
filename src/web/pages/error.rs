//! Error pages.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Markup, Render, html};
use tonic::{Code, Status};

use crate::link::Link;
use crate::page::Page;

/// Page for an API error.
pub(crate) struct ErrorPage(Page);

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl From<Status> for ErrorPage {
    fn from(status: Status) -> Self {
        page(&status)
    }
}

pub(crate) fn page(status: &Status) -> ErrorPage {
    build(http_status(status.code()), explained(status))
}

/// Returns an error's message for the user. Some of Temporal's terse API messages are replaced by plain explanations.
pub(super) fn explained(status: &Status) -> String {
    match (status.code(), status.message()) {
        (Code::PermissionDenied, "Request unauthorized.") => "You have no role that allows this here.".into(),
        (Code::DeadlineExceeded, "context deadline exceeded") => "The cluster did not answer in time.".into(),
        (Code::NotFound, "workflow execution already completed") => "This run has closed meanwhile.".into(),
        (Code::NotFound, text) if text.starts_with("workflow execution not found") => {
            "This run does not exist. It may have been deleted, by a user or after the retention of its namespace."
                .into()
        }
        (Code::FailedPrecondition, "conflict token mismatch") => {
            "Nothing was changed: somebody has changed this deployment meanwhile. Close this, and look at it again."
                .into()
        }
        (Code::FailedPrecondition, text) if text.ends_with("it has active pollers") => {
            format!("{text}. A worker counts for deployments.poller_ttl after its last poll, five minutes by default.")
        }
        (_, text) => text.into(),
    }
}

/// Reports that a workflow has refused a request. The message may contain payloads, which the browser decodes.
pub(super) fn refused(message: Markup) -> ErrorPage {
    build(StatusCode::BAD_REQUEST, message)
}

pub(crate) fn not_found(message: &str) -> ErrorPage {
    build(StatusCode::NOT_FOUND, message)
}

pub(crate) fn forbidden(message: &str) -> ErrorPage {
    build(StatusCode::FORBIDDEN, message)
}

pub(crate) fn wrong_method() -> ErrorPage {
    build(StatusCode::METHOD_NOT_ALLOWED, "This address belongs to a form, or to a page without one.")
}

fn build(status: StatusCode, message: impl Render) -> ErrorPage {
    let title = status.canonical_reason().unwrap_or_default();
    let body = html! {
        h1 { (title) }
        p.note role="alert" { (message) }
        p { a href=(Link::home()) { "All namespaces" } }
    };
    ErrorPage(Page::new(title, body).with_status(status))
}

/// Converts a gRPC code to an HTTP status. A browser that gets an answer has canceled nothing, so the server has failed.
fn http_status(code: Code) -> StatusCode {
    everstep_base::http_json::http_status(if code == Code::Cancelled { Code::Internal } else { code })
}
