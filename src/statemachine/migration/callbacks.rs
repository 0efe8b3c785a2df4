//! The completion callbacks that an import brings along.

use proto::everstep::migration::v1::{Standalone, standalone::Kind as Rows};
use proto::everstep::migration_service::v1::import_request::Item;
use proto::temporal::api::common::v1::Callback;
use proto::temporal::api::enums::v1::CallbackState;

use crate::callback;

/// Returns the callbacks that this cluster would have to deliver if it imported the item.
pub fn waiting_callbacks(item: &Item) -> Vec<Callback> {
    match item {
        Item::Run(put) => {
            let all = put.state.iter().flat_map(|state| &state.callbacks);
            let waiting = all.filter(|info| !callback::is_done(info.state()));
            waiting.filter_map(|info| info.callback.clone()).collect()
        }
        Item::Standalone(Standalone { kind: Some(Rows::Activity(rows)) }) => {
            let waiting = rows.callbacks.iter().filter(|row| row.state() == CallbackState::Standby);
            waiting.filter_map(|row| row.callback.clone()).collect()
        }
        _ => Vec::new(),
    }
}
