//! Runs a read on this node's replica of a shard, or else sends it to the shard's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::boxed;
use everstep_base::telemetry::traces;
use everstep_raft::{Group, ReadView};
use everstep_reads::requests::{self, Cost, GetShard, InTime, Named, Read, Search};
use everstep_reads::{Decided, Stop};
use futures::future::try_join_all;
use futures::{stream, StreamExt};
use opentelemetry::KeyValue;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::read_response::Outcome;
use proto::Message;
use statemachine::{tables, Kv, Reject};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::router::Attempt;
use crate::{RouteError, Router, Target, Traffic, SYSTEM_SHARD};

/// How many shards of other nodes one search reads at a time.
const SHARDS_TOGETHER: usize = 16;
/// Longest wait for a replica, however long the read itself may take.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Which writes a read must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// All that were acknowledged before it began.
    Linearizable,
    /// The shard's log up to this index.
    After(u64),
    /// Those that earlier reads of this node have seen. On a local replica this costs no round trip.
    Monotonic,
}

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error("{}", .0.message())]
    Reject(Reject),
}

impl From<Stop> for FetchError {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Reject(reject) => Self::Reject(reject),
            Stop::Fault(fault) => {
                tracing::error!(%fault, "a read failed");
                RouteError::unavailable("its rows cannot be read").into()
            }
        }
    }
}

impl From<FetchError> for Status {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Route(error) => Self::unavailable(error.to_string()),
            FetchError::Reject(reject) => Self::new(reject.code().into(), reject.message()),
        }
    }
}

enum Found {
    Rows(ReadView),
    /// The encoded output, from another node.
    Output(Bytes),
}

impl Router {
    pub async fn fetch<R: Read>(
        self: &Arc<Self>,
        target: Target<'_>,
        read: R,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<R::Output, FetchError> {
        match self.find(target, &read, consistency, deadline).await? {
            Found::Output(encoded) => decode(encoded),
            Found::Rows(rows) if R::COST == Cost::Short => Ok(read.run(&rows, &|| true)?),
            Found::Rows(rows) => Box::pin(self.run(R::COST, deadline, move |in_time| read.run(&rows, in_time))).await,
        }
    }

    /// Reads all data shards, though not at the same moment. Fails if any of them cannot be read.
    pub async fn search<S: Search>(
        self: &Arc<Self>,
        search: S,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<S::Output, FetchError> {
        self.directory.cluster().ok_or_else(|| self.not_ready())?;
        let (search, mut views, mut outputs) = (Arc::new(search), Vec::new(), Vec::new());
        for shard in self.directory.data_shards() {
            match self.directory.replica(shard) {
                Some(group) => views.push(self.view(group, consistency, deadline)),
                None => outputs.push(self.send_read(request(shard, None, &*search, consistency), deadline)),
            }
        }
        let here = async {
            let (views, search) = (try_join_all(views).await?, search.clone());
            let read = move |in_time: InTime<'_>| {
                search.run_all(&Vec::from_iter(views.iter().map(|rows| rows as &dyn Kv)), in_time)
            };
            self.run(S::COST, deadline, read).await
        };
        if outputs.is_empty() {
            return here.await;
        }
        let mut outputs = stream::iter(outputs).buffer_unordered(SHARDS_TOGETHER).boxed();
        let elsewhere = async {
            let mut all = S::Output::default();
            while let Some(output) = outputs.next().await {
                all =
                    search.merge(all, decode(output?.ok_or_else(|| RouteError::unavailable("its slots have moved"))?)?);
            }
            Ok(all)
        };
        let (here, elsewhere) = tokio::try_join!(here, elsewhere)?;
        Ok(search.merge(here, elsewhere))
    }

    /// Returns a linearizable view of the system shard, or of one that this node leads. Others may have no replica here.
    #[boxed]
    pub async fn read(self: &Arc<Self>, target: Target<'_>, deadline: Instant) -> Result<ReadView, RouteError> {
        match self.find(target, &GetShard {}, Consistency::Linearizable, deadline).await {
            Ok(Found::Rows(rows)) => Ok(rows),
            Err(FetchError::Route(error)) => Err(error),
            Ok(Found::Output(_)) | Err(FetchError::Reject(_)) => {
                Err(RouteError::unavailable("it has no replica on this node"))
            }
        }
    }

    /// Like [`crate::Directory::catch_up_with`], for a shard that may have no replica here.
    #[boxed]
    pub async fn catch_up_with(&self, shard: u32, time: i64, deadline: Instant) -> Result<(), FetchError> {
        if self.directory.replica(shard).is_some() {
            self.directory.catch_up_with(shard, time).await;
            return Ok(());
        }
        let read = request(shard, None, &GetShard {}, Consistency::Linearizable);
        self.send_read(peer::ReadRequest { not_before: time, ..read }, deadline).await.map(drop)
    }

    #[boxed]
    async fn find(
        self: &Arc<Self>,
        target: Target<'_>,
        read: &dyn Named,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Found, FetchError> {
        self.check_ready(target)?;
        let (mut shard, slot) = (self.directory.shard_of(target), target.slot());
        if shard == SYSTEM_SHARD && self.directory.replica(shard).is_none() {
            // Every node has this shard, so it is being opened.
            Box::pin(self.barriers.pass(self, shard, deadline)).await?;
        }
        loop {
            let found = match self.directory.replica(shard) {
                Some(group) => Some(self.view(group, consistency, deadline).await?)
                    .filter(|rows| owns(rows, slot.map(u32::from)))
                    .map(Found::Rows),
                None => self.send_read(request(shard, slot, read, consistency), deadline).await?.map(Found::Output),
            };
            match found {
                Some(found) => return Ok(found),
                None => shard = Box::pin(self.find_owner(slot.unwrap_or_default(), deadline)).await?,
            }
        }
    }

    #[boxed]
    async fn view(
        self: &Arc<Self>,
        group: Arc<Group>,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ReadView, RouteError> {
        let (shard, deadline) = (group.shard(), deadline.min(Instant::now() + WAIT_MAX));
        // A hidden replica that has just become the leader may lack what its predecessor has shown.
        let is_new = || {
            group.read_view().applied().ok().flatten().is_none_or(|last| last.term < group.leadership().borrow().term)
        };
        match if self.directory.hides(shard) && is_new() { Consistency::Linearizable } else { consistency } {
            Consistency::Linearizable => {
                let attributes = || vec![KeyValue::new("everstep.shard", i64::from(shard))];
                traces::step("read barrier", attributes, self.barriers.pass(self, shard, deadline)).await?;
            }
            Consistency::After(index) => self.wait_applied(shard, index, deadline).await?,
            Consistency::Monotonic => {}
        }
        Ok(group.read_view())
    }

    /// Runs `work` where its cost allows.
    pub async fn run<T: Send + 'static>(
        &self,
        cost: Cost,
        deadline: Instant,
        work: impl FnOnce(InTime<'_>) -> Decided<T> + Send + 'static,
    ) -> Result<T, FetchError> {
        let threads = match cost {
            Cost::Short => return Ok(work(&|| true)?),
            Cost::Long => &self.searches,
            Cost::Background => &self.background_searches,
        };
        Ok(threads.run(deadline, work).await.map_err(FetchError::Reject)??)
    }

    /// Returns the encoded output from the shard's leader, or `None` if the shard does not own the slot.
    #[boxed]
    async fn send_read(&self, request: peer::ReadRequest, deadline: Instant) -> Result<Option<Bytes>, FetchError> {
        let attempt = |_, leader| {
            let timeout_millis =
                deadline.saturating_duration_since(Instant::now()).as_millis().try_into().unwrap_or(u32::MAX);
            let request = peer::ReadRequest { timeout_millis, ..request.clone() };
            async move {
                match self.read_at(leader, request).await {
                    Ok(Outcome::Output(output)) => Attempt::Done(Ok(Some(output))),
                    Ok(Outcome::Moved(_)) => Attempt::Done(Ok(None)),
                    Ok(Outcome::Reject(reject)) => Attempt::Done(Err(FetchError::Reject(reject.into()))),
                    Ok(Outcome::NotLeader(_)) => Attempt::NotLeader(None),
                    Ok(Outcome::Failed(why)) => Attempt::Done(Err(RouteError::unavailable(why).into())),
                    Err(status) if status.code() == Code::Unimplemented => Attempt::Done(Err(RouteError::unavailable(
                        format!("node {leader} does not know this read"),
                    )
                    .into())),
                    Err(status) => Attempt::Unknown(format!("node {leader}: {}", status.message())),
                }
            }
        };
        let mut unknown = None;
        let outcome = self.retry_at_leader(request.shard, deadline, attempt, &mut unknown).await;
        outcome.ok_or_else(|| {
            RouteError::unavailable(unknown.unwrap_or_else(|| self.diagnosis.no_leader(request.shard)))
        })??
    }

    async fn read_at(&self, node: u64, request: peer::ReadRequest) -> Result<Outcome, Status> {
        if let Some(router) = self.this.upgrade().filter(|_| node == self.directory.this_node()) {
            return router.serve_read(request).await;
        }
        metrics::counter!("everstep_peer_requests_total", "kind" => "read").increment(1);
        // Pages are large, and must not delay proposals.
        let response = self.directory.peers.client_for(node, Traffic::Polls)?.read(request).await?;
        response.into_inner().outcome.ok_or_else(|| Status::internal("the answer is empty"))
    }

    /// Answers a node that has no replica.
    #[boxed]
    pub(crate) async fn serve_read(self: &Arc<Self>, request: peer::ReadRequest) -> Result<Outcome, Status> {
        let peer::ReadRequest { shard, slot, name, read, after, not_before, timeout_millis } = request;
        let Some(group) = self.groups.group(shard).filter(|group| group.is_leader()) else {
            return Ok(Outcome::NotLeader(peer::NotLeader::default()));
        };
        let read =
            requests::decode(&name, read).ok_or_else(|| Status::unimplemented(format!("unknown read {name:?}")))?;
        let deadline = Instant::now() + Duration::from_millis(timeout_millis.into());
        self.directory.catch_up_with(shard, not_before).await;
        let consistency = after.map_or(Consistency::Linearizable, Consistency::After);
        let rows = self.view(group, consistency, deadline).await.map_err(FetchError::from)?;
        if !owns(&rows, slot) {
            return Ok(Outcome::Moved(true));
        }
        match self.run(read.cost(), deadline, move |in_time| read.answer(&rows, in_time)).await {
            Ok(output) => Ok(Outcome::Output(output.into())),
            Err(FetchError::Reject(reject)) => Ok(Outcome::Reject(*reject.0)),
            Err(error) => Ok(Outcome::Failed(error.to_string())),
        }
    }
}

/// A monotonic read becomes linearizable, because the earlier reads may have gone to another node.
fn request(shard: u32, slot: Option<u16>, read: &dyn Named, consistency: Consistency) -> peer::ReadRequest {
    let after = if let Consistency::After(index) = consistency { Some(index) } else { None };
    let (name, read) = (read.name().into(), read.encode_to_vec().into());
    peer::ReadRequest { shard, slot: slot.map(u32::from), name, read, after, ..Default::default() }
}

fn owns(rows: &ReadView, slot: Option<u32>) -> bool {
    slot.is_none_or(|slot| tables::shard_row(rows).map_or(true, |row| row.access.owns(slot)))
}

fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, FetchError> {
    Ok(M::decode(encoded)
        .map_err(|error| RouteError::unavailable(format!("its leader's answer is invalid: {error}")))?)
}
