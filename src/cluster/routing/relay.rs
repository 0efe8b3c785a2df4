//! Connections that other nodes relay, around a broken link.
//!
//! A relay only copies bytes, so Raft, proposals and matching work over it as they are. Each relayed connection has a
//! connection of its own on every hop, with that hop's TLS, so heartbeats still never wait behind bulk data.
//! `health::links` decides when a relay is needed, and which.

use std::collections::BTreeMap;
use std::future::ready;
use std::io;
use std::sync::Arc;

use everstep_base::transport::{Io, Open};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use proto::everstep::peer::v1::RelayChunk;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::io::ReaderStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

use super::peers::{Peers, SETTINGS};

/// Maximum number of relays between two nodes.
pub(crate) const RELAYS_MAX: usize = 5;
const CHUNK_BYTES: usize = 64 << 10;

/// The routes to the nodes that this node does not call directly.
#[derive(Default)]
pub(crate) struct Routes(Mutex<BTreeMap<u64, Route>>);

struct Route {
    via: Vec<u64>,
    open: Open,
    /// Closes the route's connections when it is replaced.
    _in_use: DropGuard,
}

impl Routes {
    /// Returns the relays to a node, in order; none if it is called directly.
    pub(crate) fn via(&self, node: u64) -> Vec<u64> {
        self.0.lock().get(&node).map(|route| route.via.clone()).unwrap_or_default()
    }

    pub(super) fn opener(&self, node: u64) -> Option<Open> {
        self.0.lock().get(&node).map(|route| route.open.clone())
    }
}

impl Peers {
    /// Makes new connections to a node go through these relays. Direct connections that still work stay open.
    pub(crate) fn set_route(self: &Arc<Self>, node: u64, via: &[u64]) {
        if self.routes.via(node) == via {
            return;
        }
        let replaced = CancellationToken::new();
        let open = self.opener_via(node, via, replaced.clone());
        match via {
            [] => self.routes.0.lock().remove(&node),
            _ => self.routes.0.lock().insert(node, Route { via: via.to_vec(), open, _in_use: replaced.drop_guard() }),
        };
        self.reconnect(node);
    }

    /// Returns an opener of connections through these relays, which last until `end`.
    pub(crate) fn opener_via(self: &Arc<Self>, node: u64, via: &[u64], end: CancellationToken) -> Open {
        let Some((&first, further)) = via.split_first() else { return self.direct_opener(node) };
        let (peers, path) = (Arc::downgrade(self), [further, &[node]].concat());
        Arc::new(move |_| {
            let (peers, path, end) = (peers.upgrade(), path.clone(), end.clone());
            let refused = move |status: Status| {
                io::Error::new(io::ErrorKind::ConnectionRefused, format!("node {first}: {}", status.message()))
            };
            async move { peers.ok_or(io::ErrorKind::NotConnected)?.tunnel(first, path, end).await.map_err(refused) }
                .boxed()
        })
    }

    async fn tunnel(&self, relay: u64, path: Vec<u64>, end: CancellationToken) -> Result<Box<dyn Io>, Status> {
        let (near, far) = tokio::io::duplex(CHUNK_BYTES);
        let (outgoing, incoming) = tokio::io::split(far);
        let requests = stream::iter([RelayChunk { path, ..Default::default() }]).chain(chunks(outgoing));
        let requests = requests.take_until(end.clone().cancelled_owned());
        let mut client = self.client_on_new_connection(relay, self.direct_opener(relay))?;
        let responses = client.relay(requests).await?.into_inner();
        tokio::spawn(end.run_until_cancelled_owned(write_chunks(responses, incoming)));
        Ok(Box::new(near))
    }

    /// Serves the `Relay` RPC. It connects only to members.
    pub(crate) async fn relay(
        self: &Arc<Self>,
        mut requests: Streaming<RelayChunk>,
    ) -> Result<BoxStream<'static, Result<RelayChunk, Status>>, Status> {
        let connect = async {
            let path = requests.message().await?.unwrap_or_default().path;
            let Some((&node, via)) = path.split_last().filter(|_| path.len() <= RELAYS_MAX) else {
                return Err(Status::invalid_argument(format!("a path has 1 to {RELAYS_MAX} nodes")));
            };
            let uri = format!("http://{}", self.callable_address(node)?).parse();
            let uri = uri.map_err(|_| Status::unavailable(format!("the address of node {node} is invalid")))?;
            let opened = self.opener_via(node, via, CancellationToken::new())(uri).await;
            opened.map_err(|error| Status::unavailable(format!("node {node}: {error}")))
        };
        let connected = timeout(SETTINGS.connect_timeout, connect).await;
        let (incoming, outgoing) = tokio::io::split(connected.map_err(|_| Status::unavailable("timed out"))??);
        Ok(chunks(incoming).take_until(tokio::spawn(write_chunks(requests, outgoing))).map(Ok).boxed())
    }
}

fn chunks(from: impl AsyncRead) -> impl Stream<Item = RelayChunk> {
    let chunk = |read: io::Result<_>| ready(read.ok().map(|data| RelayChunk { data, path: Vec::new() }));
    ReaderStream::with_capacity(from, CHUNK_BYTES).filter_map(chunk)
}

async fn write_chunks(mut chunks: Streaming<RelayChunk>, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    while let Ok(Some(chunk)) = chunks.message().await {
        to.write_all(&chunk.data).await?;
        to.flush().await?;
    }
    to.shutdown().await
}
