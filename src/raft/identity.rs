//! Identifies a cluster's nodes to each other.
//!
//! Every peer RPC names its caller, its target and their cluster in gRPC metadata, which the target checks before it
//! reads the message. A cluster's name is not enough, because operators choose it and two clusters may share it. So
//! each cluster also has a unique origin: its UUID and its founding nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::errors::InvalidMetadataValueBytes;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// gRPC metadata keys of a peer RPC: the cluster's name, the calling node, the target node, and the cluster's origin.
pub const CLUSTER: &str = "everstep-cluster";
pub const FROM: &str = "everstep-from";
pub const TO: &str = "everstep-to";
pub const ORIGIN: &str = "everstep-origin";

/// Minimum interval between log lines about RPCs from another cluster, which may arrive several times a second.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Longer than the interval at which a cluster calls its members.
const CALLER_KEPT_FOR: Duration = Duration::from_secs(8);

/// Origin of a cluster. Its text form is `UUID/1,2,3`; either part may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origin {
    /// The cluster's UUID, generated at its creation; `None` until this node has learned it.
    pub uuid: Option<String>,
    /// The nodes that were listed to create the cluster. Empty if version 0.1.0 created it, or if it was recovered from one node.
    pub founders: BTreeSet<u64>,
}

impl Origin {
    /// Parses the text form. Nodes of version 0.1.0 send none, which gives an unknown origin.
    pub fn parse(text: &str) -> Self {
        let (uuid, founders) = text.split_once('/').unwrap_or((text, ""));
        Self {
            uuid: Some(uuid.to_owned()).filter(|uuid| !uuid.is_empty()),
            founders: founders.split(',').filter_map(|node| node.parse().ok()).collect(),
        }
    }

    pub fn is_known(&self) -> bool {
        *self != Self::default()
    }

    /// Returns true if both origins describe the same cluster. Compares the UUIDs if both are known, and the founding
    /// nodes otherwise.
    pub fn agrees(&self, other: &Self) -> bool {
        match (&self.uuid, &other.uuid) {
            (Some(own), Some(other)) => own == other,
            _ => self.founders == other.founders,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_known() {
            let founders: Vec<String> = self.founders.iter().map(u64::to_string).collect();
            write!(f, "{}/{}", self.uuid.as_deref().unwrap_or_default(), founders.join(","))?;
        }
        Ok(())
    }
}

/// This node's identity, which it attaches to outgoing peer RPCs and checks against incoming ones.
pub struct Identity {
    pub node: u64,
    cluster: MetadataValue<Ascii>,
    /// True once this node accepts peer RPCs.
    is_open: AtomicBool,
    known: RwLock<Known>,
    last_logged: Mutex<Option<Instant>>,
    foreign_caller: Mutex<Option<(u64, Instant)>>,
    /// The latest caller whose cluster has this node as a member, and is not the one that this node founds alone or has recovered.
    earlier_member: Mutex<Option<u64>>,
    early_caller: Mutex<Option<u64>>,
}

#[derive(Default)]
struct Known {
    origin: Arc<Origin>,
    /// The origin encoded as a gRPC metadata value; `None` while the origin is unknown.
    sent: Option<MetadataValue<Ascii>>,
    /// True once the cluster uses a format that version 0.1.0 cannot run. Until then, a caller without an origin is
    /// accepted, because it may run that version.
    origin_required: bool,
    /// True once the origin was read from the data directory.
    is_loaded: bool,
    /// The UUIDs of a recovered node's present and former clusters.
    lineage: Vec<String>,
}

impl Identity {
    /// Fails if the cluster's name contains characters that metadata cannot carry.
    pub fn new(node: u64, cluster: &str) -> Result<Arc<Self>, InvalidMetadataValueBytes> {
        // Converting a string would refuse all but ASCII.
        let cluster = cluster.as_bytes().try_into()?;
        Ok(Arc::new(Self {
            node,
            cluster,
            is_open: AtomicBool::default(),
            known: RwLock::default(),
            last_logged: Mutex::default(),
            foreign_caller: Mutex::default(),
            earlier_member: Mutex::default(),
            early_caller: Mutex::default(),
        }))
    }

    /// Starts accepting peer RPCs. Must not run before the origin is set: a stream is checked only when it opens, so a
    /// stream that another cluster opened earlier would keep reaching this node's groups.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Release);
    }

    pub fn origin(&self) -> Arc<Origin> {
        self.known.read().origin.clone()
    }

    pub fn set_origin(&self, origin: Origin) {
        let mut known = self.known.write();
        known.sent = origin.to_string().parse().ok().filter(|_| origin.is_known());
        known.origin = Arc::new(origin);
        known.is_loaded = true;
    }

    pub fn set_lineage(&self, uuids: Vec<String>) {
        self.known.write().lineage = uuids;
    }

    pub fn is_in_lineage(&self, uuid: &str) -> bool {
        self.known.read().lineage.iter().any(|known| known == uuid)
    }

    /// Returns whether `set_origin` was called. Before that, other nodes would take this one for a stranger.
    pub fn is_loaded(&self) -> bool {
        self.known.read().is_loaded
    }

    /// Starts refusing peer RPCs that carry no origin.
    pub fn require_origins(&self) {
        self.known.write().origin_required = true;
    }

    /// Adds the caller, the target and the cluster to an outgoing RPC's metadata.
    pub fn sign(&self, to: u64, metadata: &mut MetadataMap) {
        metadata.insert(CLUSTER, self.cluster.clone());
        metadata.insert(FROM, self.node.into());
        metadata.insert(TO, to.into());
        let known = self.known.read();
        if let Some(origin) = &known.sent {
            metadata.insert(ORIGIN, origin.clone());
        }
    }

    /// Returns the calling node's id, or refuses an RPC that comes from another cluster or is meant for another node.
    pub fn admit(&self, metadata: &MetadataMap) -> Result<u64, Status> {
        let text = |key| metadata.get(key).and_then(|value| value.to_str().ok()).unwrap_or_default();
        // Compared as bytes: `to_str` fails for names that are not ASCII.
        if metadata.get(CLUSTER) != Some(&self.cluster) {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        if text(TO) != self.node.to_string() {
            return Err(Status::failed_precondition(format!("this is node {}", self.node)));
        }
        let (from, origin) = (text(FROM).parse().ok().filter(|from| *from != self.node), Origin::parse(text(ORIGIN)));
        if self.may_have_forgotten(&origin) {
            *self.earlier_member.lock() = from;
        }
        if !self.is_open.load(Ordering::Acquire) {
            if origin.uuid.is_some() && origin.uuid == self.origin().uuid {
                *self.early_caller.lock() = from;
            }
            return Err(Status::unavailable("this node is starting"));
        }
        let from = from.ok_or_else(|| Status::failed_precondition("missing or invalid caller node id"))?;
        self.check_origin(from, &origin)?;
        Ok(from)
    }

    /// Returns whether another cluster may have grown from this node, which founds a cluster alone when its disk is empty,
    /// and can be recovered once more from a copy.
    fn may_have_forgotten(&self, other: &Origin) -> bool {
        let Known { origin: own, lineage, .. } = &*self.known.read();
        let Some(uuid) = other.uuid.as_ref().filter(|_| other.uuid != own.uuid) else { return false };
        let is_other_recovery = !lineage.is_empty() && other.founders.is_empty() && !lineage.contains(uuid);
        is_other_recovery || (own.founders.iter().eq([&self.node]) && other.founders.is_subset(&own.founders))
    }

    /// Returns a node that has called this one as a member of a cluster that it has forgotten.
    pub fn earlier_member(&self) -> Option<u64> {
        *self.earlier_member.lock()
    }

    /// Returns a node of its cluster that has called before this one accepted calls.
    pub fn early_caller(&self) -> Option<u64> {
        *self.early_caller.lock()
    }

    /// Returns a node of another cluster with the same name that has just called this one as its member.
    pub fn foreign_caller(&self) -> Option<u64> {
        self.foreign_caller.lock().filter(|(_, called)| called.elapsed() < CALLER_KEPT_FOR).map(|(node, _)| node)
    }

    fn check_origin(&self, from: u64, other: &Origin) -> Result<(), Status> {
        let (own, origin_required) = {
            let known = self.known.read();
            (known.origin.clone(), known.origin_required)
        };
        let is_taken = match (own.is_known(), other.is_known()) {
            (true, true) => own.agrees(other),
            (true, false) => !origin_required,
            // This node has joined a cluster created by version 0.1.0, and has not learned its origin yet.
            (false, _) => true,
        };
        // The cluster exists but this node does not know its UUID, so the node may have lost its data directory. With
        // an empty log, it would vote for a candidate that lacks committed entries.
        if is_taken && own.is_known() && own.uuid.is_none() && other.uuid.is_some() {
            return Err(Status::unavailable("this node does not know yet whether it is a member"));
        }
        if is_taken {
            return Ok(());
        }
        // Do not log callers that are merely starting: they have not read their origin yet, or are about to learn this
        // cluster's.
        if other.is_known() && (other.uuid.is_some() || own.uuid.is_none()) {
            *self.foreign_caller.lock() = Some((from, Instant::now()));
            self.log_refusal(from, &own, other);
        }
        Err(Status::failed_precondition("this node belongs to another cluster with the same name"))
    }

    fn log_refusal(&self, from: u64, own: &Origin, other: &Origin) {
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= REFUSAL_LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::error!(node = from, %own, %other, "refusing calls from another cluster with the same name; see docs/membership.md");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(node: u64, origin: &str) -> Arc<Identity> {
        let identity = Identity::new(node, "blue").expect("a plain name");
        identity.set_origin(Origin::parse(origin));
        identity.open();
        identity
    }

    /// Returns true if node 2 with the origin `own` accepts an RPC from node 1 with the origin `other`.
    fn takes(own: &str, other: &str) -> bool {
        let mut metadata = MetadataMap::new();
        identity(1, other).sign(2, &mut metadata);
        identity(2, own).admit(&metadata).is_ok()
    }

    #[test]
    fn a_call_of_another_cluster_with_the_same_name_is_refused() {
        assert!(takes("a/1,2", "a/1,2") && takes("a/", "a/1,2"));
        assert!(!takes("a/1,2", "b/1,2"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_of_another_cluster_is_known_while_it_calls() {
        let (mut metadata, own) = (MetadataMap::new(), identity(2, "a/1,2"));
        identity(1, "b/1,2").sign(2, &mut metadata);
        assert_eq!((own.admit(&metadata).ok(), own.foreign_caller()), (None, Some(1)));
        tokio::time::sleep(CALLER_KEPT_FOR).await;
        assert_eq!(own.foreign_caller(), None);
    }

    #[test]
    fn founding_nodes_are_matched_by_their_founder_lists() {
        assert!(takes("/1,2,3", "/1,2,3"));
        // One node has learned the UUID before the other.
        assert!(takes("a/1,2,3", "/1,2,3"));
        // A node that was started with only itself in its list is a cluster of its own.
        assert!(!takes("/1", "/1,2,3") && !takes("/1,2,3", "/1") && !takes("a/1", "/1,2,3") && !takes("/1,2,3", "a/1"));
    }

    #[test]
    fn a_new_data_directory_takes_no_calls_of_a_cluster_that_exists_before_it_is_admitted() {
        let (mut metadata, new) = (MetadataMap::new(), identity(2, "/1,2,3"));
        identity(1, "a/1,2,3").sign(2, &mut metadata);
        assert_eq!(new.admit(&metadata).expect_err("it must not vote").code(), tonic::Code::Unavailable);
        new.set_origin(Origin::parse("a/1,2,3"));
        assert!(new.admit(&metadata).is_ok());
    }

    #[test]
    fn a_starting_node_takes_no_calls() {
        let (mut metadata, starting) = (MetadataMap::new(), Identity::new(2, "blue").expect("a plain name"));
        identity(1, "a/1,2").sign(2, &mut metadata);
        assert_eq!(starting.admit(&metadata).expect_err("it is starting").code(), tonic::Code::Unavailable);
        starting.open();
        assert!(starting.admit(&metadata).is_ok());
    }

    #[test]
    fn an_unknown_origin_is_accepted_until_origins_are_required() {
        assert!(takes("", "a/1,2"));
        assert!(takes("a/1,2", ""));
        let (mut metadata, newer) = (MetadataMap::new(), identity(2, "a/1,2"));
        identity(1, "").sign(2, &mut metadata);
        newer.require_origins();
        assert!(newer.admit(&metadata).is_err());
    }

    #[test]
    fn a_cluster_may_have_any_name() {
        let [one, two] = [1, 2].map(|node| Identity::new(node, "Aufträge").expect("it is printable"));
        two.open();
        let mut metadata = MetadataMap::new();
        one.sign(2, &mut metadata);
        assert_eq!(two.admit(&metadata).expect("of the same name"), 1);
    }

    #[test]
    fn an_origin_survives_as_text() {
        for text in ["", "/1,2,3", "a/", "a/1,2,3"] {
            assert_eq!(Origin::parse(text).to_string(), text);
        }
    }

    #[test]
    fn an_rpc_needs_the_right_target_node_and_cluster_name() {
        let (mut metadata, nothing) = (MetadataMap::new(), MetadataMap::new());
        identity(1, "").sign(2, &mut metadata);
        assert_eq!(identity(2, "").admit(&metadata).expect("it is meant"), 1);
        assert!(identity(3, "").admit(&metadata).is_err());
        assert!(Identity::new(2, "green").expect("a plain name").admit(&metadata).is_err());
        assert!(identity(2, "").admit(&nothing).is_err());
    }
}
