//! Makes a cluster of the nodes' Raft groups. A [`Server`] is this node's part in it.
//!
//! | folder | job |
//! |---|---|
//! | `routing` | finds shards and leaders, and routes ops and reads there |
//! | `membership` | founds a cluster, adds and removes nodes, and places voters and leaders |
//! | `health` | finds out which nodes, links and replicas work |
//! | `quarantine` | lets the replicas agree on an entry that none of them can apply |
//! | `admin` | serves operators and backups |

mod admin;
mod health;
mod membership;
mod quarantine;
mod routing;
mod server;
mod service;
pub mod tasks;

pub use admin::backup_source::BackupSource;
pub use admin::failover::Failover;
pub use admin::service::AdminService;
pub use admin::{failover, last_copy, policy};
pub use everstep_base::clock::now;
pub use health::alarms::Alarms;
pub use health::only_copy::wait_for_only_copy;
pub use health::problems::{NodeState, VOTERS_MIN, problems, removed_with_writes};
pub use health::status::{NodeMetadata, has_all_shards, upgraded_nodes};
pub use health::survival;
pub use membership::balance::balance;
pub use membership::bootstrap::{Bootstrap, BootstrapError, bootstrap};
pub use membership::drain::{Draining, drain};
pub use membership::recover::Recovery;
pub use membership::survey::RecoveryPlan;
pub use membership::{
    has_its_share, has_planned_voters, lack_of_room, lifecycle, member_state, splits, uuid_of, wait_for_backup,
    wait_for_successor,
};
pub use routing::directory::Directory;
pub use routing::error::RouteError;
pub use routing::leader::LeaderHooks;
pub use routing::namespaces::{NamespaceError, Namespaces};
pub use routing::peers::{Peer, Peers, Traffic};
pub use routing::read_only::ReadOnly;
pub use routing::reads::{Consistency, FetchError};
pub use routing::reservations::Reservations;
pub use routing::router::{Router, RouterOptions};
pub use routing::row_versions::RowVersions;
pub use routing::sessions;
pub use routing::slots::SlotMap;
pub use routing::target::{Buffered, Committed, Queries, QueryResults, SYSTEM_SHARD, Target};
pub use routing::watch::{Progress, Watch, Watchers};
pub use server::Server;
pub use service::ClusterService;
