//! Behaviour of released formats that takes more than a branch. It is frozen: old log entries and backups are applied by
//! it, and `tests/formats` replays them. Nobody needs to read this folder to understand the newest format.

pub mod cron;
pub mod schedule_search;
