//! Finds the completion callbacks that are still to be delivered: by the target if their execution is open, and by the
//! source if it has closed.

use proto::everstep::migration::v1::{Standalone, standalone::Kind as Rows};
use proto::temporal::api::common::v1::Callback;
use proto::temporal::api::common::v1::callback::Variant;
use proto::temporal::api::enums::v1::CallbackState;

/// Returns whether the server is trying to deliver the callback.
pub fn is_due(state: CallbackState) -> bool {
    matches!(state, CallbackState::Scheduled | CallbackState::BackingOff | CallbackState::Blocked)
}

/// Returns whether a callback completes a Nexus operation inside its own server.
pub fn calls_source(callback: Option<&Callback>) -> bool {
    match callback.and_then(|callback| callback.variant.as_ref()) {
        Some(Variant::Nexus(nexus)) => nexus.url.starts_with(statemachine::callback::OWN_SCHEME),
        _ => true,
    }
}

pub fn of_standalone(copy: &Standalone) -> &[statemachine::state::Callback] {
    match &copy.kind {
        Some(Rows::Activity(rows)) => &rows.callbacks,
        _ => &[],
    }
}
