//! The action buttons on a run's pages. Rarely used actions are in a menu.

use maud::{Markup, html};

use super::{Described, Run};
use crate::api::Api;
use crate::pages::forms::{
    action, arguments_area, button, dialog, drastic, menu, opener, reason_field, submit, text_field,
};
use crate::pages::parts::workflows_link;

pub(super) fn buttons(api: &Api, run: &Run, described: &Described) -> Markup {
    if !api.may("SignalWorkflowExecution", &run.namespace) {
        return html! {};
    }
    let is_paused = described.is_paused();
    let to = |name: &str| run.link().then("change").then(name);
    let again = workflows_link(&run.namespace).page("start").with("workflow", &run.id).with("run", &run.run);
    let reset = html! { a #reset.button href=(run.link().then("reset")) data-dialog { "Reset" } };
    let message = |id: &str, name: &str, is_main| {
        let names = html! { div.choices data-names=(id) data-names-from=(run.link().then("metadata")) {} };
        let fields =
            html! { (text_field("Name", "name", "", "as the workflow defines it")) (names) (arguments_area(None)) };
        html! { (opener(id, name, is_main)) (dialog(id, name, &to(id), fields, submit(&format!("Send {id}")))) }
    };
    html! {
        @if described.is_open() {
            // Pending activities also have a "Resume" button, so hidden text tells screen reader users which one this
            // is.
            @if is_paused { (button(html! { "Resume" span.unseen { ": continue this workflow" } }, true, &to("unpause"), &[])) }
            (message("signal", "Signal", !is_paused))
            (message("update", "Update", false))
            (menu(html! {
                @if !is_paused { (action("pause", "Pause", &to("pause"), reason_field())) }
                (reset)
                a #again.button href=(again) { "Start again" }
                (drastic("cancel", "Request cancellation", "Cancel this workflow", &to("cancel"), html! {
                    p { "The workflow is asked to stop, and may clean up first. The request cannot be taken back." } (reason_field())
                }))
                (drastic("terminate", "Terminate", "Terminate this workflow", &to("terminate"), html! {
                    p { "It ends at once, without cleaning up. Its children follow their parent close policy." } (reason_field())
                }))
            }))
        } @else if described.is_archived {
            a #again.button.main href=(again) { "Start again" }
        } @else {
            a #again.button.main href=(again) { "Start again" }
            (reset)
            (drastic("delete", "Delete", "Delete this run", &to("delete"), html! { p { "Its history is removed for good. If the namespace has archived the run, that copy stays." } }))
        }
    }
}
