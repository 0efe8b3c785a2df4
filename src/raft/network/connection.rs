//! One connection to one peer, opened when first needed and replaced when it breaks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use everstep_base::transport::{self, Settings};
use parking_lot::Mutex;
use proto::everstep::peer::v1::raft_client::RaftClient;
use tonic::Request;
use tonic::transport::Channel;

use super::super::{Identity, PeerDirectory};
use super::MESSAGE_BYTES_MAX;
use crate::storage::DiskState;

/// With these settings, RPCs to a dead or frozen peer fail after at most twice the keepalive interval.
const SETTINGS: Settings = Settings { connect_timeout: Duration::from_secs(2), keepalive: Duration::from_secs(5) };

pub struct Connection {
    identity: Arc<Identity>,
    target: u64,
    directory: Arc<dyn PeerDirectory>,
    state: Mutex<State>,
    disk: AtomicU32,
}

#[derive(Default)]
struct State {
    /// Number of connections opened so far. `discard` compares it, so that a caller with a stale failure cannot close a
    /// newer connection.
    epoch: u64,
    open: Option<(String, Channel)>,
}

/// A client on the current connection.
pub struct Connected {
    pub client: RaftClient<Channel>,
    pub epoch: u64,
}

impl Connection {
    pub fn new(identity: Arc<Identity>, target: u64, directory: Arc<dyn PeerDirectory>) -> Self {
        Self { identity, target, directory, state: Mutex::default(), disk: AtomicU32::default() }
    }

    pub fn target(&self) -> u64 {
        self.target
    }

    pub fn is_cut(&self) -> bool {
        self.directory.is_cut(self.target)
    }

    /// Returns the peer's disk state as reported in its last response.
    pub fn disk(&self) -> DiskState {
        DiskState::from_number(self.disk.load(Ordering::Relaxed))
    }

    pub fn note_disk(&self, number: u32) {
        self.disk.store(number, Ordering::Relaxed);
    }

    /// Returns a client on the current connection, or on a new one if the last one broke or the peer's address has changed. The
    /// connection is established in the background; calls wait for it.
    pub fn connect(&self) -> Result<Connected, String> {
        let address =
            self.directory.address(self.target).ok_or_else(|| format!("node {} has no address", self.target))?;
        let mut state = self.state.lock();
        let channel = match &state.open {
            Some((known, channel)) if *known == address => channel.clone(),
            Some(_) | None => {
                let channel = transport::channel(&address, SETTINGS, self.directory.opener(self.target))?;
                state.epoch += 1;
                state.open = Some((address, channel.clone()));
                channel
            }
        };
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok(Connected { client, epoch: state.epoch })
    }

    /// Discards a broken connection; the next call opens a new one.
    pub fn discard(&self, epoch: u64) {
        let mut state = self.state.lock();
        if state.epoch == epoch {
            state.open = None;
        }
    }

    /// Returns a request whose metadata names the caller, the target and their cluster.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.identity.sign(self.target, request.metadata_mut());
        request
    }
}
