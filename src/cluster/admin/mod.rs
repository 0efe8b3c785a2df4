//! Serves operators and backups on the peer port, and carries what they have decided to every shard.

pub(crate) mod access;
pub(crate) mod backup_source;
pub(crate) mod backup_status;
mod capacity;
mod digests;
pub mod failover;
mod faults;
pub mod last_copy;
mod members;
mod permissions;
pub mod policy;
pub(crate) mod service;
pub(crate) mod settings;
pub(crate) mod time_zones;
