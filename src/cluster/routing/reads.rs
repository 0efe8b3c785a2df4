//! Runs a read on this node's replica of a shard, or else sends it to the shard's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::boxed;
use everstep_base::telemetry::traces;
use everstep_raft::{Group, ReadView};
use everstep_reads::requests::{self, Cost, GetShard, InTime, Named, Read, Search};
use everstep_reads::{Decided, Stop};
use futures::{StreamExt, stream};
use opentelemetry::KeyValue;
use proto::Message;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::read_response::Outcome;
use statemachine::split::layout;
use statemachine::tables::RunKey;
use statemachine::{Kv, Reject, tables};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::router::Attempt;
use crate::{Directory, RouteError, Router, SYSTEM_SHARD, Target, Traffic};

/// How many shards one search reads at a time.
const SHARDS_TOGETHER: usize = 16;
/// Longest wait for a replica, however long the read itself may take.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Which writes a read must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// All that were acknowledged before it began.
    Linearizable,
    /// Those of a shard's log up to this index. If that shard was split, its children have them.
    After { shard: u32, index: u64 },
    /// Like `Linearizable`, but the read first waits for an open run to close.
    AfterClose { run: RunKey, until: Instant },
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
        match self.find(target, &read, consistency, deadline, Directory::replica).await? {
            Found::Output(encoded) => decode(encoded),
            Found::Rows(rows) if R::COST == Cost::Short => Ok(read.run(&rows, &|| true)?),
            Found::Rows(rows) => {
                let cost = (R::COST, read.namespace_id().into());
                Box::pin(self.run(cost, deadline, move |in_time| read.run(&rows, in_time))).await
            }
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
        let (search, mut left) = (Arc::new(search), self.directory.data_shards());
        let (mut views, mut elsewhere) = (Vec::new(), None);
        // A shard either answers for all its slots, or has retired and is replaced by its children here.
        while !left.is_empty() {
            let search = &*search;
            let find = |shard| async move {
                (shard, self.find(Target::Shard(shard), search, consistency, deadline, Directory::replica).await)
            };
            let mut parts = stream::iter(std::mem::take(&mut left)).map(find).buffer_unordered(SHARDS_TOGETHER).boxed();
            while let Some((shard, found)) = parts.next().await {
                match found {
                    Ok(Found::Rows(rows)) => views.push((shard, rows)),
                    Ok(Found::Output(part)) => {
                        elsewhere = Some(search.merge(elsewhere.unwrap_or_default(), decode(part)?))
                    }
                    Err(FetchError::Route(RouteError::Split)) => {
                        self.await_split(shard, deadline).await?;
                        match layout::end_of(&self.directory.rows().splits, shard) {
                            Some(split) => left.extend(split.children.iter().map(|child| child.shard)),
                            None => left.push(shard),
                        }
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        views.sort_by_key(|(shard, _)| *shard);
        let local = search.clone();
        let read = move |in_time: InTime<'_>| {
            local.run_all(&Vec::from_iter(views.iter().map(|(_, rows)| rows as &dyn Kv)), in_time)
        };
        let here = self.run((S::COST, search.namespace_id().into()), deadline, read).await?;
        Ok(elsewhere.into_iter().fold(here, |here, part| search.merge(here, part)))
    }

    /// Returns a linearizable view of a local replica, once it has caught up. Only the system shard and led shards surely have one.
    #[boxed]
    pub async fn read(self: &Arc<Self>, target: Target<'_>, deadline: Instant) -> Result<ReadView, RouteError> {
        match self.find(target, &GetShard {}, Consistency::Linearizable, deadline, Directory::group).await {
            Ok(Found::Rows(rows)) => Ok(rows),
            Err(FetchError::Route(error)) => Err(error),
            Ok(Found::Output(_)) | Err(FetchError::Reject(_)) => {
                Err(RouteError::unavailable("it has no replica on this node"))
            }
        }
    }

    /// Like [`Directory::catch_up_with`], for a shard that may have no replica here.
    #[boxed]
    pub async fn catch_up_with(&self, target: Target<'_>, time: i64, deadline: Instant) -> Result<(), FetchError> {
        let mut shard = self.directory.shard_of(target);
        while self.directory.replica(shard).is_none() {
            let read = request(shard, None, &GetShard {}, Consistency::Linearizable);
            match self.send_read(peer::ReadRequest { not_before: time, ..read }, deadline).await {
                Err(FetchError::Route(RouteError::Split)) => {
                    shard = self.find_owner(shard, target.slot(), deadline).await?
                }
                answered => return answered.map(drop),
            }
        }
        self.directory.catch_up_with(shard, time).await;
        Ok(())
    }

    #[boxed]
    async fn find(
        self: &Arc<Self>,
        target: Target<'_>,
        read: &dyn Named,
        consistency: Consistency,
        deadline: Instant,
        replica: fn(&Directory, u32) -> Option<Arc<Group>>,
    ) -> Result<Found, FetchError> {
        self.check_ready(target)?;
        let (mut shard, slot) = (self.directory.shard_of(target), target.slot());
        if shard == SYSTEM_SHARD && replica(&self.directory, shard).is_none() {
            // Every node has this shard, so it is being opened.
            Box::pin(self.barriers.pass(self, shard, deadline)).await?;
        }
        loop {
            let consistency = match consistency {
                Consistency::After { shard: written, .. } if written != shard => Consistency::Linearizable,
                asked => asked,
            };
            let found = match replica(&self.directory, shard) {
                Some(group) => match self.view(group, consistency, deadline).await {
                    Ok(rows) if owns(&rows, slot.map(u32::from)) => Ok(Found::Rows(rows)),
                    Ok(_) => Err(RouteError::Split.into()),
                    // The replica has moved away meanwhile.
                    Err(_) if replica(&self.directory, shard).is_none() && Instant::now() < deadline => continue,
                    Err(error) => Err(error.into()),
                },
                None => self.send_read(request(shard, slot, read, consistency), deadline).await.map(Found::Output),
            };
            match found {
                Err(FetchError::Route(RouteError::Split)) => {
                    shard = Box::pin(self.find_owner(shard, slot, deadline)).await?
                }
                found => return found,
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
        if let Consistency::AfterClose { run, until } = consistency
            && let Ok(Some(rows)) = timeout_at(until, self.await_close(shard, run)).await
        {
            return Ok(rows);
        }
        let remote_read = self.remote_reads.lock().get(&shard).copied();
        match if remote_read.is_some() { Consistency::Linearizable } else { consistency } {
            Consistency::Linearizable | Consistency::AfterClose { .. } => {
                let attributes = || vec![KeyValue::new("everstep.shard", i64::from(shard))];
                traces::step("read barrier", attributes, self.barriers.pass(self, shard, deadline)).await?;
                if let Some(covered) = remote_read {
                    self.remote_reads.lock().retain(|read, at| (*read, *at) != (shard, covered));
                }
            }
            Consistency::After { index, .. } => self.wait_applied(shard, index, deadline).await?,
            Consistency::Monotonic => {}
        }
        Ok(group.read_view())
    }

    /// Waits for the close of a run that this replica has as open, and returns the rows after it. They need no read barrier,
    /// because a run closes only once. One that has closed before the call may have been deleted since.
    async fn await_close(&self, shard: u32, run: RunKey) -> Option<ReadView> {
        let (group, called) = (self.directory.replica(shard)?, crate::now());
        let mut watch =
            self.directory.watchers.watch(&tables::id_text(&run.run), Some(group.add_reader(Some(run.slot))));
        let close_time = |rows: &ReadView| owns(rows, None).then_some(tables::run(rows, run).ok()??.close_time);
        if group.is_undecided(run.slot) || !group.catch_up(Some(run.slot)).await {
            return None;
        }
        close_time(&group.read_view()).filter(|closed| *closed == 0)?;
        loop {
            watch.may_have_closed().await;
            let rows = self.directory.local(shard)?;
            if let closed @ 1.. = close_time(&rows)? {
                return (closed > called).then_some(rows);
            }
        }
    }

    /// Runs `work` where its cost allows, within the namespace's share.
    pub async fn run<T: Send + 'static>(
        &self,
        (cost, namespace_id): (Cost, String),
        deadline: Instant,
        work: impl FnOnce(InTime<'_>) -> Decided<T> + Send + 'static,
    ) -> Result<T, FetchError> {
        let threads = match cost {
            Cost::Short => return Ok(work(&|| true)?),
            Cost::Blocking => &self.blocking_reads,
            Cost::Long => &self.searches,
            Cost::Background => &self.background_searches,
        };
        Ok(threads.run(namespace_id, deadline, work).await.map_err(FetchError::Reject)??)
    }

    /// Returns the encoded output from the shard's leader.
    #[boxed]
    async fn send_read(&self, request: peer::ReadRequest, deadline: Instant) -> Result<Bytes, FetchError> {
        let (shard, begun) = (request.shard, Instant::now());
        let attempt = |_, leader| {
            let wait_millis = request.wait_millis.saturating_sub(begun.elapsed().as_millis() as u32);
            let request = peer::ReadRequest { timeout_millis: millis_until(deadline), wait_millis, ..request.clone() };
            async move {
                match self.read_at(leader, request).await {
                    Ok(Outcome::Output(output)) => {
                        self.remote_reads.lock().insert(shard, Instant::now());
                        Attempt::Done(Ok(output))
                    }
                    Ok(Outcome::Moved(_)) => Attempt::Done(Err(RouteError::Split.into())),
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
        let peer::ReadRequest { shard, slot, name, read, after, not_before, timeout_millis, closing_run, wait_millis } =
            request;
        let Some(group) = self.groups.group(shard).filter(|group| group.is_leader()) else {
            return Ok(Outcome::NotLeader(peer::NotLeader::default()));
        };
        let read =
            requests::decode(&name, read).ok_or_else(|| Status::unimplemented(format!("unknown read {name:?}")))?;
        let deadline = Instant::now() + Duration::from_millis(timeout_millis.into());
        self.directory.catch_up_with(shard, not_before).await;
        let consistency = match (after, slot.zip(closing_run[..].try_into().ok())) {
            (Some(index), _) => Consistency::After { shard, index },
            (None, Some((slot, run))) => Consistency::AfterClose {
                run: RunKey { slot: slot as u16, run },
                until: Instant::now() + Duration::from_millis(wait_millis.into()),
            },
            (None, None) => Consistency::Linearizable,
        };
        let rows = match self.view(group, consistency, deadline).await {
            Ok(rows) if owns(&rows, slot) => rows,
            Ok(_) | Err(RouteError::Split) => return Ok(Outcome::Moved(true)),
            Err(error) => return Err(FetchError::from(error).into()),
        };
        match self.run(read.cost(), deadline, move |in_time| read.answer(&rows, in_time)).await {
            Ok(output) => Ok(Outcome::Output(output.into())),
            Err(FetchError::Reject(reject)) => Ok(Outcome::Reject(*reject.0)),
            Err(error) => Ok(Outcome::Failed(error.to_string())),
        }
    }
}

/// A monotonic read becomes linearizable, because the earlier reads may have gone to another node.
fn request(shard: u32, slot: Option<u16>, read: &dyn Named, consistency: Consistency) -> peer::ReadRequest {
    let (name, read) = (read.name().into(), read.encode_to_vec().into());
    let mut request = peer::ReadRequest { shard, slot: slot.map(u32::from), name, read, ..Default::default() };
    match consistency {
        Consistency::After { index, .. } => request.after = Some(index),
        Consistency::AfterClose { run, until } => {
            (request.closing_run, request.wait_millis) = (run.run.to_vec().into(), millis_until(until))
        }
        Consistency::Linearizable | Consistency::Monotonic => {}
    }
    request
}

fn millis_until(time: Instant) -> u32 {
    time.saturating_duration_since(Instant::now()).as_millis().try_into().unwrap_or(u32::MAX)
}

fn owns(rows: &ReadView, slot: Option<u32>) -> bool {
    rows.access().map_or(true, |access| access.serves(slot))
}

fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, FetchError> {
    Ok(M::decode(encoded)
        .map_err(|error| RouteError::unavailable(format!("its leader's answer is invalid: {error}")))?)
}
