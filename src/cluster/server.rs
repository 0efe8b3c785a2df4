//! This node's part in its cluster: the router, and the state that membership, health, quarantine and admin share.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use everstep_base::blocking;
use everstep_raft::{Group, Groups, OpenError};
use everstep_storage::StoreError;
use everstep_storage::identity::Note;
use parking_lot::Mutex;
use proto::everstep::admin::v1::{BackupStatus, PolicyStatus};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::admin::failover::{FailoverState, wants_lease};
use crate::health::links::Links;
use crate::health::rollback::Uptimes;
use crate::health::round_trips::RoundTrips;
use crate::membership::{Founders, Past};
use crate::quarantine::failed_entries::{Undecided, decide_failed_entries};
use crate::routing::leader_hints::announce;
use crate::routing::router::Diagnosis;
use crate::tasks::Tasks;
use crate::{Alarms, Directory, Draining, NodeMetadata, Router, RouterOptions, SYSTEM_SHARD};

pub struct Server {
    pub router: Arc<Router>,
    pub directory: Arc<Directory>,
    pub groups: Arc<Groups>,
    pub(crate) tasks: Tasks,
    pub(crate) metadata: NodeMetadata,
    /// `None` once the bootstrap has ended.
    pub(crate) starting_since: Mutex<Option<Instant>>,
    pub(crate) draining: Draining,
    pub(crate) alarms: watch::Sender<Alarms>,
    pub(crate) founders: Mutex<Founders>,
    pub(crate) past: Mutex<Past>,
    pub(crate) lacks_member_file: AtomicBool,
    pub(crate) has_checked_old_files: AtomicBool,
    pub(crate) links: Links,
    pub(crate) round_trips: RoundTrips,
    pub(crate) uptimes: Uptimes,
    pub(crate) undecided: Undecided,
    /// The continuous backup's status. `None` if no continuous backup is configured.
    pub(crate) backup: Mutex<Option<BackupStatus>>,
    /// A request waits for the continuous backup to get past this time.
    pub(crate) backup_wanted_after: Mutex<Option<i64>>,
    /// Why the runs of the shards that this node leads cannot be archived.
    pub(crate) archive_errors: Mutex<BTreeMap<u32, String>>,
    pub(crate) failover: Mutex<FailoverState>,
    pub(crate) policy_status: Mutex<Option<PolicyStatus>>,
}

impl Server {
    pub fn new(options: RouterOptions, metadata: NodeMetadata) -> Result<Arc<Self>, StoreError> {
        let founders = Founders::parse(&Note::Founders.read(&metadata.data_dir)?.unwrap_or_default());
        let past = Past::load(&metadata.data_dir)?;
        let failover = FailoverState::load(&metadata.data_dir)?;
        options.directory.require_lease(failover.needs_lease(wants_lease(&options.directory)));
        let uptimes = Uptimes::load(&metadata, &options.groups)?;
        if uptimes.own().doubts_log {
            options.groups.keep_unconfirmed_entries();
        }
        Ok(Arc::new_cyclic(|server: &Weak<Self>| Self {
            directory: options.directory.clone(),
            groups: options.groups.clone(),
            tasks: options.tasks.clone(),
            router: Router::new(options, Box::new(server.clone())),
            metadata,
            uptimes,
            starting_since: Mutex::new(Some(Instant::now())),
            draining: Draining::default(),
            alarms: watch::Sender::default(),
            round_trips: RoundTrips::default(),
            undecided: Undecided::default(),
            backup: Mutex::default(),
            backup_wanted_after: Mutex::default(),
            archive_errors: Mutex::default(),
            failover: Mutex::new(failover),
            policy_status: Mutex::default(),
            founders: Mutex::new(founders),
            past: Mutex::new(past),
            lacks_member_file: AtomicBool::default(),
            has_checked_old_files: AtomicBool::default(),
            links: Links::default(),
        }))
    }

    /// Publishes in the node's status why a shard's runs cannot be archived, or that they can.
    pub fn note_archive_error(&self, shard: u32, error: Option<String>) {
        let mut errors = self.archive_errors.lock();
        errors.remove(&shard);
        errors.extend(error.map(|error| (shard, error)));
    }

    pub(crate) async fn write_note(&self, note: Note, text: String) -> Result<(), StoreError> {
        let directory = self.metadata.data_dir.clone();
        let written = blocking::spawn(move || note.write(&directory, &text)).await;
        written.map_err(|error| StoreError::io("data directory", error))?
    }

    pub fn data_dir(&self) -> &std::path::Path {
        &self.metadata.data_dir
    }

    /// Starts the group of a shard on this node.
    pub(crate) async fn start_shard(self: &Arc<Self>, shard: u32) -> Result<Arc<Group>, OpenError> {
        let register = |group: &Arc<Group>| {
            self.directory.add(group);
            self.tasks
                .spawn("failed entries", decide_failed_entries(self.clone(), shard, group.failed_entries().watch()));
            self.tasks.spawn("announcements", announce(self.clone(), shard, group.leadership()));
        };
        self.groups.start_shard(shard, &register).await
    }

    /// Returns whether this node has stored data that it has not opened yet, so that it may belong to a cluster.
    pub(crate) fn is_opening(&self) -> bool {
        self.groups.has_data(SYSTEM_SHARD) && self.directory.local(SYSTEM_SHARD).is_none()
    }
}

impl Diagnosis for Weak<Server> {
    fn no_leader(&self, shard: u32) -> String {
        self.upgrade().map_or_else(|| "this node is shutting down".into(), |server| server.no_leader(shard))
    }

    fn waits_at_entry(&self, shard: u32) -> Option<String> {
        self.upgrade()?.waits_at_entry(shard)
    }
}
