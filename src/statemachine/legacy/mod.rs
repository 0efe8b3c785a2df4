//! Behaviour of released formats that takes more than a branch. This code is frozen: it applies old log entries and
//! backups, and `tests/formats` replays them. Nobody needs to read this folder to understand the newest format.

pub mod canceled_waiters;
pub mod cron;
pub mod rejects;
pub mod running_tasks;
pub mod schedule_search;
