//! Renders the data that applications store: payloads, failures and user metadata.

use std::collections::BTreeMap;

use everstep_base::abridge::real_size;
use everstep_reads::pending::{FailureMessage, causes, failure_type, root_cause};
use maud::{Markup, html};
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;

use super::parts::detail;
use crate::format::shortened;
use crate::link::Link;
use crate::{decode, markdown};

/// Payloads are truncated to this size where another page shows them in full.
const PREVIEW_BYTES_MAX: usize = 4 << 10;
/// Maximum length, in characters, of a failure message that is quoted inside a sentence.
const MESSAGE_MAX: usize = 400;
/// Larger encoded failures are not decoded. They include the stack trace, and cannot be truncated.
const ENCODED_FAILURE_BYTES_MAX: usize = 32 << 10;

/// Shows arguments or a result. If `whole` links to a page with the full payloads, large payloads are truncated.
pub(super) fn payloads(all: Option<&Payloads>, whole: Option<&Link>) -> Markup {
    let all = all.map(|all| all.payloads.as_slice()).unwrap_or_default();
    let bytes_max = whole.map_or(usize::MAX, |_| PREVIEW_BYTES_MAX);
    html! {
        @if all.is_empty() { p.soft { "None." } }
        @for payload in all { pre tabindex="0" { (decode::show(payload, bytes_max)) } }
        @if let Some(whole) = whole.filter(|_| all.iter().any(|payload| payload.data.len() > bytes_max || real_size(payload).is_some())) {
            p { a href=(whole) { "Show all of it" } }
        }
    }
}

/// Shows a memo or search attributes.
pub(super) fn named(heading: &str, fields: Option<&BTreeMap<String, Payload>>) -> Markup {
    html! {
        @if let Some(fields) = fields.filter(|fields| !fields.is_empty()) {
            h2 { (heading) }
            dl.values { @for (name, payload) in fields { (detail(name, decode::show(payload, PREVIEW_BYTES_MAX))) } }
        }
    }
}

/// Shows a message of Temporal's API with all of its fields.
pub(super) fn message<M: proto::Message + prost::Name>(message: &M) -> Markup {
    html! { pre tabindex="0" { (decode::lines(&decode::to_json(message), usize::MAX)) } }
}

/// Shows a payload that holds a text or a failure's attributes. Once a codec server has decoded it, the browser shows
/// only that text or the failure's message.
pub(super) fn text(payload: &Payload, bytes_max: usize) -> Markup {
    html! { span data-text { (decode::show(payload, bytes_max)) } }
}

/// Shows a failure's message as inline text of at most `length_max` characters.
pub(super) fn failure_message(message: &FailureMessage, length_max: usize) -> Markup {
    match message {
        FailureMessage::Text(message) => html! { (shortened(message, length_max)) },
        FailureMessage::Encoded(payload) => text(payload, ENCODED_FAILURE_BYTES_MAX),
    }
}

/// Shows a failure's root cause as inline text.
pub(super) fn cause(failure: &Failure) -> Markup {
    let cause = root_cause(failure);
    html! { span.red { @if let Some(kind) = failure_type(cause) { (kind) ": " } (failure_message(&FailureMessage::of(cause), MESSAGE_MAX)) } }
}

/// Shows a failure and its causes, the innermost first.
pub(super) fn failure(failure: &Failure) -> Markup {
    html! {
        @for (depth, cause) in causes(failure).into_iter().enumerate() {
            @let application = match &cause.failure_info { Some(FailureInfo::ApplicationFailureInfo(info)) => Some(info), _ => None };
            div.failure {
                p {
                    @if depth > 0 { span.soft { "which caused " } }
                    @if let Some(kind) = failure_type(cause) { b { (kind) } ": " }
                    span.red[depth == 0] { (failure_message(&FailureMessage::of(cause), PREVIEW_BYTES_MAX)) }
                }
                @for payload in application.iter().flat_map(|info| &info.details).flat_map(|all| &all.payloads) {
                    pre tabindex="0" { (decode::show(payload, PREVIEW_BYTES_MAX)) }
                }
                @if let Some(encoded) = &cause.encoded_attributes {
                    details { summary { "Stack trace" } pre tabindex="0" data-text="stack_trace" { (decode::show(encoded, ENCODED_FAILURE_BYTES_MAX)) } }
                }
                @if !cause.stack_trace.is_empty() {
                    details { summary { "Stack trace" } pre tabindex="0" { (shortened(&cause.stack_trace, PREVIEW_BYTES_MAX)) } }
                }
            }
        }
    }
}

/// Renders the summary in user metadata as inline Markdown.
pub(super) fn summary(payload: Option<&Payload>) -> Markup {
    rendered(payload, markdown::inline)
}

/// Renders the details in user metadata as Markdown blocks.
pub(super) fn details(payload: Option<&Payload>) -> Markup {
    rendered(payload, markdown::block)
}

fn rendered(payload: Option<&Payload>, render: fn(&str) -> Markup) -> Markup {
    let Some(payload) = payload else { return html! {} };
    decode::value(payload).as_str().map_or_else(|| text(payload, PREVIEW_BYTES_MAX), render)
}
