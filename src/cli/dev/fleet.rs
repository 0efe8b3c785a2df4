//! The supervisor's view of its nodes: their addresses, whether they are alive, and the tokens that close their
//! connections.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::layout::{Layout, NodeState, State};

/// State of a node's process.
#[derive(Debug, Clone)]
pub(super) enum ProcessState {
    Down,
    /// The token is cancelled when the process ends.
    Starting(CancellationToken),
    Serving(CancellationToken),
}

/// The node port to which the balancer forwards a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PortKind {
    Api,
    Web,
    Http,
    Peer,
}

struct Member {
    node: NodeState,
    process: watch::Sender<ProcessState>,
}

pub(super) struct Fleet {
    members: Vec<Member>,
    next: AtomicUsize,
    layout: Layout,
    state: Mutex<State>,
}

impl Fleet {
    pub(super) fn new(layout: Layout) -> Self {
        let member = |node: &NodeState| Member { node: node.clone(), process: watch::Sender::new(ProcessState::Down) };
        let members = layout.state.nodes.iter().map(member).collect();
        let state = Mutex::new(layout.state.clone());
        Self { members, next: AtomicUsize::new(0), layout, state }
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the current contents of `dev.json`: the nodes' ports and process ids.
    pub(super) fn state(&self) -> State {
        self.state.lock().clone()
    }

    fn member(&self, id: u64) -> &Member {
        self.members.iter().find(|member| member.node.id == id).expect("ids come from the same list")
    }

    /// Records the start of a process. The returned token is cancelled when the process ends.
    pub(super) fn started(&self, id: u64, pid: Option<u32>, restarts: u32) -> CancellationToken {
        let token = CancellationToken::new();
        self.member(id).process.send_replace(ProcessState::Starting(token.clone()));
        self.record(id, pid, restarts);
        token
    }

    pub(super) fn serving(&self, id: u64, token: &CancellationToken) {
        self.member(id).process.send_if_modified(|process| {
            let current = matches!(process, ProcessState::Starting(_)) && !token.is_cancelled();
            if current {
                *process = ProcessState::Serving(token.clone());
            }
            current
        });
    }

    /// Records the end of a process and closes its connections, so that clients reconnect to another node.
    pub(super) fn ended(&self, id: u64, restarts: u32) {
        if let ProcessState::Starting(token) | ProcessState::Serving(token) =
            self.member(id).process.send_replace(ProcessState::Down)
        {
            token.cancel();
        }
        self.record(id, None, restarts);
    }

    fn record(&self, id: u64, pid: Option<u32>, restarts: u32) {
        let mut state = self.state.lock();
        if let Some(node) = state.nodes.iter_mut().find(|node| node.id == id) {
            node.pid = pid;
            node.restarts = restarts;
        }
        if let Err(error) = self.layout.save(&state) {
            tracing::warn!("{error:#}");
        }
    }

    pub(super) async fn all_serving(&self) {
        for member in &self.members {
            let mut process = member.process.subscribe();
            // Cannot fail: the watch channel's sender lives as long as `self`.
            let _ = process.wait_for(|process| matches!(process, ProcessState::Serving(_))).await;
        }
    }

    /// Returns the live nodes' addresses, ready nodes first. The order rotates on each call, for round robin.
    pub(super) fn candidates(&self, kind: PortKind) -> Vec<(SocketAddr, CancellationToken)> {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let count = self.members.len();
        let mut ready = Vec::new();
        let mut starting = Vec::new();
        for offset in 0..count {
            let member = &self.members[(first + offset) % count];
            let Some(address) = kind.of(&member.node) else { continue };
            match &*member.process.borrow() {
                ProcessState::Serving(token) => ready.push((address, token.clone())),
                ProcessState::Starting(token) => starting.push((address, token.clone())),
                ProcessState::Down => {}
            }
        }
        ready.extend(starting);
        ready
    }
}

impl PortKind {
    fn of(self, node: &NodeState) -> Option<SocketAddr> {
        match self {
            Self::Api => Some(node.api),
            Self::Web => node.web,
            Self::Http => node.http,
            Self::Peer => Some(node.peer),
        }
    }
}
