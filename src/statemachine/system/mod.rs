//! Operations on the system shard: the cluster's record, nodes, slots, members, the placement of replicas, namespaces,
//! settings of task queues, and API keys.

pub mod api_keys;
pub mod calls;
pub mod cluster;
pub mod members;
pub mod namespace;
pub mod namespace_limits;
pub mod placement;
pub mod policy;
pub mod queue_config;
pub mod recover;
pub mod restore;
pub mod shards;
pub mod sweep;

#[cfg(test)]
mod members_test;
