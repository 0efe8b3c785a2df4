//! The table of all targets.

use crate::apply;
use crate::parsers::{
    auth, backup, callbacks, config, http_api, nexus, peers, proto, queries, requests, schedules, storage, tables,
    times, web,
};

#[derive(Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    /// Panics if a property does not hold for the input.
    pub check: fn(&[u8]),
    /// Content of the target's seed file.
    pub seeds: &'static str,
    /// Number of generated inputs in `cargo test`.
    #[cfg(test)]
    pub rounds: usize,
}

/// Defines [`TARGETS`], and a test for each of them.
macro_rules! targets {
    ($($name:ident: $check:path, $rounds:expr;)*) => {
        pub const TARGETS: &[Target] = &[$(Target {
            name: stringify!($name),
            check: $check,
            seeds: include_str!(concat!("seeds/", stringify!($name), ".txt")),
            #[cfg(test)]
            rounds: $rounds,
        },)*];

        #[cfg(test)]
        mod holds {
            $(#[test]
            fn $name() {
                crate::seeded::run(stringify!($name));
            })*
        }
    };
}

targets! {
    apply: apply::check, 50;
    import: apply::check_import, 50;
    history_file: proto::history_file, 500;
    list_query: queries::list_query, 500;
    worker_query: queries::worker_query, 1000;
    search_attribute: queries::search_attribute, 1000;
    duration: times::duration, 1000;
    time: times::time, 2000;
    cron: schedules::cron, 200;
    schedule_text: schedules::schedule_text, 100;
    schedule_spec: schedules::schedule_spec, 100;
    time_zone: schedules::time_zone, 200;
    callback_url: callbacks::url, 2000;
    callback_answer: callbacks::answer, 500;
    nexus_message: nexus::message, 2000;
    token: requests::token, 200;
    request_headers: requests::headers, 1000;
    http_request: http_api::request, 1000;
    http_json: http_api::json, 300;
    credentials: auth::credentials, 1000;
    config_file: config::file, 300;
    config_value: config::value, 300;
    peer_values: peers::peer_values, 500;
    wal: storage::wal, 100;
    log_rows: storage::log_rows, 1000;
    backup_names: backup::names, 1000;
    backup_log: backup::log_segment, 100;
    table_keys: tables::keys, 1000;
    history_and_failure: proto::history_and_failure, 300;
    web_input: web::input, 1000;
    web_output: web::output, 300;
}
