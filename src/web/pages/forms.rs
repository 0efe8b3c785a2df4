//! Forms, their fields and dialogs.
//!
//! Every form has an id that follows from what it does, so a live update can never turn it into another one. Every field that is
//! filled in names what it showed, so that a handler leaves alone what the user did not edit (`Fields::update`).

use maud::{html, Markup, PreEscaped, Render};
use proto::temporal::api::common::v1::Payloads;

use crate::effects::json;
use crate::web::decode::json_text;
use crate::web::frame::REQUEST_ID_FIELD;
use crate::web::input::fingerprint;
use crate::web::link::{encode, Link};
use crate::web::page::{Page, Tab};

/// Returns an id for the element that these texts identify.
pub(super) fn id_of(texts: &[&str]) -> String {
    format!("e{}", fingerprint(&format!("{texts:?}")))
}

/// Returns the field by which a form is recognised when it is sent again.
pub(super) fn request_id() -> Markup {
    PreEscaped(REQUEST_ID_FIELD.into())
}

/// Encodes the value of a hidden field or a check box, for `Fields::values`.
pub(super) fn encoded(value: &str) -> String {
    let mut encoded = String::new();
    encode(value, &mut encoded);
    encoded
}

pub(super) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(encoded(value)); }
}

/// Returns the button that sends a form.
pub(super) fn submit(name: &str) -> Markup {
    html! { button.main { (name) } }
}

/// Returns the button that sends a form with a drastic change. Its name says what happens, and to how many.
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
    html! { (opener(id, name, false)) (dialog(id, name, to, fields, submit(name))) }
}

/// Returns a button and the dialog that asks before a drastic change.
pub(super) fn drastic(id: &str, name: &str, effect: &str, to: &Link, fields: Markup) -> Markup {
    html! { (opener(id, name, false)) (dialog(id, &format!("{effect}?"), to, fields, submit_drastic(effect))) }
}

/// Returns a form that consists of a button.
pub(super) fn button(name: impl Render, is_main: bool, to: &Link, fields: &[(&str, &str)]) -> Markup {
    html! {
        form.inline id=(id_of(&[to.path(), &format!("{:?}", fields.first())])) method="post" action=(to) {
            (request_id())
            @for (name, value) in fields { (hidden(name, value)) }
            button.main[is_main] { (name) }
        }
    }
}

/// Returns a menu with further actions.
pub(super) fn menu(actions: Markup) -> Markup {
    html! { details #more.menu { summary.button { "More" } div { (actions) } } }
}

/// Returns a page with a question that the server had to prepare. The script shows it as a dialog.
pub(super) fn question(namespace: &str, tab: Tab, title: &str, content: Markup) -> Page {
    Page::of(namespace, tab, title, html! { section.question aria-label=(title) { h1 { (title) } (content) } })
}

/// Returns the form of a [`question`].
pub(super) fn confirmation(to: &Link, fields: Markup, submit: Markup) -> Markup {
    html! { form.fields method="post" action=(to) { (request_id()) (hidden("confirmed", "true")) (fields) p.buttons { (submit) } } }
}

fn was(name: &str, shown: &str) -> Markup {
    let fingerprint = fingerprint(shown);
    html! { @if !fingerprint.is_empty() { input type="hidden" name={ (name) "_was" } value=(fingerprint); } }
}

pub(super) fn text_field(label: &str, name: &str, value: &str, hint: &str) -> Markup {
    // Browsers remove line ends from such a field.
    let value = value.replace('\n', " ");
    html! {
        label { span { (label) } input name=(name) value=(value) placeholder=(hint) autocomplete="off" spellcheck="false"; }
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

/// Returns the field for arguments, filled in with earlier ones. If some are not JSON, such as encrypted ones, it is empty until
/// the script has decoded them.
pub(super) fn arguments_area(earlier: Option<&Payloads>) -> Markup {
    let payloads = earlier.map(|earlier| earlier.payloads.as_slice()).unwrap_or_default();
    match payloads.iter().map(json_text).collect::<Option<Vec<_>>>() {
        Some(lines) => text_area("Input", "input", &lines.join("\n"), "JSON values, one for each argument"),
        None => html! {
            div data-arguments=[earlier.map(|earlier| json::to_json(earlier).to_string())] {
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

/// Returns a choice between `(value, name)`.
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
