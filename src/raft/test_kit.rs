//! Test clusters for this folder: nodes in one process that communicate over real sockets, through proxies that can interrupt them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;
use proto::Message;
use proto::temporal::api::workflowservice::v1::RegisterNamespaceRequest;
use sha2::{Digest, Sha256};
use statemachine::{Effect, op};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::{EffectSink, Group, Groups, Identity, OpenError, PeerDirectory, ProposeError, RaftConfig, RaftOptions};
use crate::storage::{OpenDatabases, Resources, StorageConfig};

/// Returns a proposal that registers a namespace. The op id, the generated ids and the rows all derive from `name`.
pub fn proposal(name: &str) -> Bytes {
    let request = RegisterNamespaceRequest { namespace: name.to_owned(), ..Default::default() };
    let kind = op::op::Kind::RegisterNamespace(op::RegisterNamespace { request: Some(request), archive_root: None });
    let proposal = op::Proposal {
        time_and_seed: Some(op::TimeAndSeed { now: 1, seed: Bytes::copy_from_slice(&Sha256::digest(name)[..16]) }),
        op: Some(op::Op { kind: Some(kind) }),
        op_id: Bytes::copy_from_slice(name.as_bytes()),
        ..Default::default()
    };
    proposal.encode_to_vec().into()
}

pub const SHARD: u32 = 0;
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub async fn applies(group: &Group, index: u64) {
    let reached = tokio::time::timeout(TEST_TIMEOUT, group.wait_applied(index)).await;
    reached.expect("it applies the entry").expect("the group runs");
}

pub async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, waiting).await.expect("it happens in time");
}

/// Makes the test's thread wait, at its end, until these stores have closed.
///
/// An apply thread closes its store after the test's runtime has gone. If the process exited meanwhile, RocksDB would
/// use its destroyed globals and abort.
pub fn close_before_exit(resources: &Resources) {
    struct Closing(OpenDatabases);
    impl Drop for Closing {
        fn drop(&mut self) {
            let end = std::time::Instant::now() + TEST_TIMEOUT;
            while self.0.closed().now_or_never().is_none() && std::time::Instant::now() < end {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }
    thread_local!(static OPENED: RefCell<Vec<Closing>> = const { RefCell::new(Vec::new()) });
    OPENED.with_borrow_mut(|opened| opened.push(Closing(resources.databases.clone())));
}

#[derive(Default)]
pub struct Sink {
    pub effects: Mutex<usize>,
    pub terms: Mutex<Vec<Option<u64>>>,
}

impl EffectSink for Sink {
    fn applied(&self, _shard: u32, _is_leader: bool, effects: Vec<Effect>) {
        *self.effects.lock() += effects.len();
    }

    fn leadership(&self, _shard: u32, term: Option<u64>) {
        self.terms.lock().push(term);
    }
}

/// A TCP proxy from one node to another. While a direction is blocked, connections stay open and their bytes wait.
pub struct Proxy {
    address: String,
    target: watch::Sender<String>,
    requests_blocked: watch::Sender<bool>,
    answers_blocked: watch::Sender<bool>,
    severed: watch::Sender<()>,
    answers_lost: watch::Sender<()>,
    bytes: Arc<AtomicUsize>,
}

impl Proxy {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let (target, target_now) = watch::channel(String::new());
        let (requests_blocked, requests) = watch::channel(false);
        let (answers_blocked, answers) = watch::channel(false);
        let bytes = Arc::new(AtomicUsize::new(0));
        let counted = bytes.clone();
        let blocked_now = Blocked { requests, answers };
        let (severed, severed_now) = watch::channel(());
        let (answers_lost, lost_now) = watch::channel(());
        tokio::spawn(async move {
            while let Ok((from, _)) = listener.accept().await {
                let mut lost = lost_now.clone();
                lost.mark_unchanged();
                let carried = carry(from, target_now.borrow().clone(), blocked_now.clone(), lost, counted.clone());
                let mut severed = severed_now.clone();
                severed.mark_unchanged();
                tokio::spawn(async move {
                    tokio::select! {
                        () = carried => {}
                        _ = severed.changed() => {}
                    }
                });
            }
        });
        Self { address, target, requests_blocked, answers_blocked, severed, answers_lost, bytes }
    }
}

#[derive(Clone)]
struct Blocked {
    requests: watch::Receiver<bool>,
    answers: watch::Receiver<bool>,
}

async fn carry(
    from: TcpStream,
    target: String,
    blocked: Blocked,
    answers_lost: watch::Receiver<()>,
    bytes: Arc<AtomicUsize>,
) {
    let Ok(to) = TcpStream::connect(target).await else { return };
    from.set_nodelay(true).expect("a socket");
    to.set_nodelay(true).expect("a socket");
    let ((from_read, from_write), (to_read, to_write)) = (from.into_split(), to.into_split());
    let (_never, nothing_lost) = watch::channel(());
    tokio::select! {
        () = copy(from_read, to_write, blocked.requests, nothing_lost, &bytes) => {}
        () = copy(to_read, from_write, blocked.answers, answers_lost, &bytes) => {}
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut blocked: watch::Receiver<bool>,
    lost: watch::Receiver<()>,
    bytes: &AtomicUsize,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        bytes.fetch_add(length, Ordering::Relaxed);
        if lost.has_changed().unwrap_or(false) {
            continue;
        }
        let open = blocked.wait_for(|blocked| !blocked).await.is_ok();
        if !open || to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// One proxy for each ordered pair of nodes.
pub struct Proxies(BTreeMap<(u64, u64), Proxy>);

impl Proxies {
    async fn new(count: u64) -> Arc<Self> {
        let mut proxies = BTreeMap::new();
        for from in 1..=count {
            for to in 1..=count {
                proxies.insert((from, to), Proxy::new().await);
            }
        }
        Arc::new(Self(proxies))
    }

    /// Returns the address at which `from` reaches `to`.
    pub fn address(&self, from: u64, to: u64) -> &str {
        &self.0[&(from, to)].address
    }

    /// Returns the bytes that have passed in both directions on the connections from `from` to `to`.
    pub fn bytes(&self, from: u64, to: u64) -> usize {
        self.0[&(from, to)].bytes.load(Ordering::Relaxed)
    }

    pub fn lead_to(&self, node: u64, address: &str) {
        for ((_, to), proxy) in &self.0 {
            if *to == node {
                proxy.target.send_replace(address.to_owned());
            }
        }
    }

    /// Breaks a node's connections to all others; new ones can be made at once.
    pub fn sever(&self, node: u64) {
        for ((from, to), proxy) in &self.0 {
            if *from == node || *to == node {
                proxy.severed.send_replace(());
            }
        }
    }

    /// Silently drops everything that `to` sends to `from` on the connections that are open now.
    pub fn lose_answers(&self, from: u64, to: u64) {
        self.0[&(from, to)].answers_lost.send_replace(());
    }

    /// Delays all responses from `to` to `from` until `deliver_answers` is called.
    pub fn delay_answers(&self, from: u64, to: u64) {
        self.0[&(from, to)].answers_blocked.send_replace(true);
    }

    /// Delivers the delayed responses from `to` to `from`, even if either node is isolated.
    pub fn deliver_answers(&self, from: u64, to: u64) {
        self.0[&(from, to)].answers_blocked.send_replace(false);
    }

    /// Cuts a node off from all others, or connects it again.
    pub fn isolate(&self, node: u64, cut: bool) {
        for ((from, to), proxy) in &self.0 {
            if *from == node || *to == node {
                proxy.requests_blocked.send_replace(cut);
                proxy.answers_blocked.send_replace(cut);
            }
        }
    }
}

/// The addresses at which one node reaches the others.
struct Directory {
    from: u64,
    proxies: Arc<Proxies>,
}

impl PeerDirectory for Directory {
    fn address(&self, node: u64) -> Option<String> {
        self.proxies.0.get(&(self.from, node)).map(|proxy| proxy.address.clone())
    }
}

pub struct Node {
    pub groups: Arc<Groups>,
    pub group: Arc<Group>,
    pub sink: Arc<Sink>,
    stop: CancellationToken,
    server: tokio::task::JoinHandle<()>,
}

impl Node {
    async fn start(id: u64, data: &Path, proxies: &Arc<Proxies>, raft: RaftConfig) -> Self {
        Self::open(id, data, proxies, raft, 0).await
    }

    pub async fn open(id: u64, data: &Path, proxies: &Arc<Proxies>, raft: RaftConfig, disk_reserve_bytes: u64) -> Self {
        let directory = Arc::new(Directory { from: id, proxies: proxies.clone() });
        let opened = Self::try_open(id, data, directory, raft, disk_reserve_bytes).await;
        let (node, address) = opened.expect("the stores open");
        proxies.lead_to(id, &address);
        node
    }

    /// Starts a node. Also returns the address at which it listens.
    pub async fn try_open(
        id: u64,
        data: &Path,
        peers: Arc<dyn PeerDirectory>,
        raft: RaftConfig,
        disk_reserve_bytes: u64,
    ) -> Result<(Self, String), OpenError> {
        let sink = Arc::new(Sink::default());
        let options = RaftOptions {
            identity: Identity::new(id, "test").expect("a plain name"),
            data_dir: data.join(id.to_string()),
            raft,
            storage: StorageConfig { disk_reserve_bytes, ..StorageConfig::default() },
            binary: Default::default(),
        };
        fs_err::create_dir_all(&options.data_dir).expect("a directory");
        let groups = Groups::open(options, sink.clone(), peers).await?;
        close_before_exit(groups.resources());
        let group = groups.start_shard(SHARD, &|_| {}).await?;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let stop = CancellationToken::new();
        let routes = Routes::new(groups.tonic_service());
        let router = tonic::transport::Server::builder().add_routes(routes);
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        let incoming = incoming.inspect_ok(|stream| stream.set_nodelay(true).expect("a socket"));
        let stopped = stop.clone().cancelled_owned();
        let server = tokio::spawn(async move {
            router.serve_with_incoming_shutdown(incoming, stopped).await.expect("the server runs");
        });
        Ok((Self { groups, group, sink, stop, server }, address))
    }

    /// Stops the node without transferring its leaderships first.
    async fn stop(self) {
        self.server.abort();
        self.stop.cancel();
        self.groups.shutdown().await;
        // The stores close only when the last peer RPC has ended. The wait has a timeout, because a test may keep them
        // open on purpose.
        let databases = self.groups.resources().databases.clone();
        drop(self);
        tokio::time::timeout(Duration::from_secs(2), databases.closed()).await.ok();
    }
}

pub struct Cluster {
    pub data: testkit::TempDir,
    pub proxies: Arc<Proxies>,
    pub nodes: BTreeMap<u64, Node>,
    config: RaftConfig,
}

impl Cluster {
    pub async fn start(count: u64, config: RaftConfig) -> Self {
        Self::with_room(count, count, config).await
    }

    /// Starts `count` nodes that form the group, with proxies for up to `most` nodes.
    pub async fn with_room(count: u64, most: u64, config: RaftConfig) -> Self {
        let (data, proxies) = (testkit::tempdir(), Proxies::new(most).await);
        let mut nodes = BTreeMap::new();
        for id in 1..=count {
            nodes.insert(id, Node::start(id, data.path(), &proxies, config.clone()).await);
        }
        nodes[&1].groups.initialize(SHARD, (1..=count).collect()).await.expect("the group is initialized");
        Self { data, proxies, nodes, config }
    }

    pub async fn leader(&self) -> u64 {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some((id, _)) = self.nodes.iter().find(|(_, node)| node.group.is_leader()) {
                return *id;
            }
            assert!(Instant::now() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Proposes at the current leader, and retries until the proposal is accepted.
    pub async fn propose(&self, name: &str) -> u64 {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let leader = self.leader().await;
            match self.nodes[&leader].group.propose(proposal(name)).await {
                Ok(applied) => return applied.index,
                Err(ProposeError::NotLeader { .. } | ProposeError::Unknown { .. }) => {
                    assert!(Instant::now() < deadline, "{name} is not accepted");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    pub async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).expect("it runs").stop().await;
    }

    pub async fn restart(&mut self, id: u64) {
        let node = Node::start(id, self.data.path(), &self.proxies, self.config.clone()).await;
        self.nodes.insert(id, node);
    }

    pub async fn all_equal_at(&self, index: u64) {
        let mut digests = BTreeSet::new();
        for node in self.nodes.values() {
            applies(&node.group, index).await;
            digests.insert(node.group.read_view().digest().expect("rows can be read"));
        }
        assert_eq!(digests.len(), 1, "replicas differ");
    }
}
