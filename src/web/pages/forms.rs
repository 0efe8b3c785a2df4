//! Building blocks for forms, fields and dialogs.
//!
//! A form's element id is derived from its action, so a live update, which matches elements by id, never turns it into
//! a different form. A prefilled field comes with a fingerprint of its initial text, so that the handler can leave
//! unedited values alone (`Fields::update`).

use everstep_base::proto_json;
use maud::{Markup, PreEscaped, Render, html};
use proto::temporal::api::common::v1::Payloads;

use crate::decode::json_text;
use crate::frame::REQUEST_ID_FIELD;
use crate::input::fingerprint;
use crate::link::{Link, encode};
use crate::page::{Page, Tab};

/// Returns a stable HTML element id, derived from a hash of `texts`.
pub(super) fn id_of(texts: &[&str]) -> String {
    format!("e{}", fingerprint(&format!("{texts:?}")))
}

/// Returns the hidden request id field, by which the server deduplicates a resubmitted form.
pub(super) fn request_id() -> Markup {
    PreEscaped(REQUEST_ID_FIELD.into())
}

/// Percent-encodes the value of a hidden field or a check box. `Fields::values` decodes it.
pub(super) fn encoded(value: &str) -> String {
    let mut encoded = String::new();
    encode(value, &mut encoded);
    encoded
}

pub(super) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(encoded(value)); }
}

/// Returns a form's submit button.
pub(super) fn submit(name: &str) -> Markup {
    html! { button.main { (name) } }
}

/// Returns the submit button for a destructive change. Its label states the effect, such as "Terminate 12 workflows".
pub(super) fn submit_drastic(effect: &str) -> Markup {
    html! { button.main.drastic { (effect) } }
}

/// Returns a button that opens a dialog.
pub(super) fn opener(id: &str, name: &str, is_main: bool) -> Markup {
    html! { button.main[is_main] type="button" id={ "open-" (id) } popovertarget=(id) { (name) } }
}

pub(super) fn dialog(id: &str, title: &str, to: &Link, fields: Markup, submit: Markup) -> Markup {
    html! {
        div.dialog popover id=(id) role="dialog" aria-label=(title) {
            form method="post" action=(to) {
                h2 { (title) }
                (request_id())
                (fields)
                p.buttons { (submit) button type="button" popovertarget=(id) popovertargetaction="hide" { "Close" } }
            }
        }
    }
}

/// Returns a button and the dialog that it opens.
pub(super) fn action(id: &str, name: &str, to: &Link, fields: Markup) -> Markup {
    action_on(id, name, name, to, fields)
}

/// Like [`action`], with a title that says what the dialog changes.
pub(super) fn action_on(id: &str, name: &str, title: &str, to: &Link, fields: Markup) -> Markup {
    html! { (opener(id, name, false)) (dialog(id, title, to, fields, submit(name))) }
}

/// Returns a button that opens a confirmation dialog for a destructive change.
pub(super) fn drastic(id: &str, name: &str, effect: &str, to: &Link, fields: Markup) -> Markup {
    html! { (opener(id, name, false)) (dialog(id, &format!("{effect}?"), to, fields, submit_drastic(effect))) }
}

/// Returns a form with a single button and the given hidden fields.
pub(super) fn button(name: impl Render, is_main: bool, to: &Link, fields: &[(&str, &str)]) -> Markup {
    html! {
        form.inline id=(id_of(&[to.path(), &format!("{:?}", fields.first())])) method="post" action=(to) {
            (request_id())
            @for (name, value) in fields { (hidden(name, value)) }
            button.main[is_main] { (name) }
        }
    }
}

/// Returns the "More" drop-down menu with the given actions.
pub(super) fn menu(actions: Markup) -> Markup {
    html! { details #more.menu { summary.button { "More" } div { (actions) } } }
}

/// Returns a confirmation page, for questions whose text the server must compute first. With JavaScript, the browser
/// shows it as a dialog.
pub(super) fn question(namespace: &str, tab: Tab, title: &str, content: Markup) -> Page {
    let body = html! { section.question aria-label=(title) { h1 { (title) } (content) } };
    if namespace.is_empty() { Page::new(title, body) } else { Page::of(namespace, tab, title, body) }
}

/// Returns the form with which the user confirms a [`question`].
pub(super) fn confirmation(to: &Link, fields: Markup, submit: Markup) -> Markup {
    html! { form.fields method="post" action=(to) { (request_id()) (hidden("confirmed", "true")) (fields) p.buttons { (submit) } } }
}

fn was(name: &str, shown: &str) -> Markup {
    let fingerprint = fingerprint(shown);
    html! { @if !fingerprint.is_empty() { input type="hidden" name={ (name) "_was" } value=(fingerprint); } }
}

pub(super) fn text_field(label: &str, name: &str, value: &str, hint: &str) -> Markup {
    // Browsers strip line breaks from a single-line input, which would make the field look edited.
    let value = value.replace('\n', " ");
    html! {
        label { span { (label) } input name=(name) value=(value) placeholder=(hint) spellcheck="false"; }
        (was(name, &value))
    }
}

pub(super) fn reason_field() -> Markup {
    text_field("Reason", "reason", "", "why")
}

pub(super) fn text_area(label: &str, name: &str, value: &str, hint: &str) -> Markup {
    let rows = value.lines().count().clamp(2, 24);
    html! {
        label { span { (label) } textarea name=(name) rows=(rows) placeholder=(hint) spellcheck="false" { (value) } }
        (was(name, value))
    }
}

/// Returns the input field for arguments, prefilled with the `earlier` arguments. If any of them is not JSON, for
/// example because it is encrypted, the field stays empty until a codec server has decoded them.
pub(super) fn arguments_area(earlier: Option<&Payloads>) -> Markup {
    let payloads = earlier.map(|earlier| earlier.payloads.as_slice()).unwrap_or_default();
    match payloads.iter().map(json_text).collect::<Option<Vec<_>>>() {
        Some(lines) => text_area("Input", "input", &lines.join("\n"), "JSON values, one for each argument"),
        None => html! {
            div data-arguments=[earlier.map(|earlier| proto_json::to_json(earlier).to_string())] {
                (text_area("Input", "input", "", "as before; the earlier arguments are not JSON"))
            }
        },
    }
}

pub(super) fn check_box(label: &str, name: &str, is_checked: bool) -> Markup {
    html! {
        label.check { input type="checkbox" name=(name) value="true" checked[is_checked]; " " (label) }
        @if is_checked { (was(name, "true")) }
    }
}

/// Returns a drop-down list. Each option is a `(value, label)` pair.
pub(super) fn choice(label: &str, name: &str, options: &[(&str, &str)], chosen: &str) -> Markup {
    html! {
        label {
            span { (label) }
            select name=(name) {
                @for (value, text) in options { option value=(value) selected[*value == chosen] { (text) } }
            }
        }
        (was(name, chosen))
    }
}
