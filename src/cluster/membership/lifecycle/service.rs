//! The `Lifecycle` gRPC service: reports a node's phase, and receives the requests of `everstep init`.

use std::path::Path;

use everstep_storage::identity::Note;
use proto::everstep::lifecycle::v1::lifecycle_server::{Lifecycle, LifecycleServer};
use proto::everstep::lifecycle::v1::{GetPhaseRequest, GetPhaseResponse, InitRequest, InitResponse, Phase};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::{Request, Response, Status};

/// A request to create a cluster, with the channel for its response.
pub type InitCall = (InitRequest, oneshot::Sender<Result<InitResponse, Status>>);

/// The service's connection to an empty node.
pub struct Waiting {
    pub inits: mpsc::Sender<InitCall>,
    pub why: watch::Receiver<String>,
    pub nonce: u64,
}

pub struct LifecycleService {
    phase: watch::Receiver<Phase>,
    /// `None` if the node has data, so that `Init` is refused.
    waiting: Option<Waiting>,
    init_request_id: String,
}

impl LifecycleService {
    pub fn server(phase: watch::Receiver<Phase>, waiting: Option<Waiting>, data_dir: &Path) -> LifecycleServer<Self> {
        let init_request_id = Note::RestoredBy.read(data_dir).ok().flatten().unwrap_or_default();
        LifecycleServer::new(Self { phase, waiting, init_request_id })
    }
}

#[tonic::async_trait]
impl Lifecycle for LifecycleService {
    async fn get_phase(&self, _request: Request<GetPhaseRequest>) -> Result<Response<GetPhaseResponse>, Status> {
        Ok(Response::new(GetPhaseResponse {
            phase: (*self.phase.borrow()).into(),
            init_request_id: self.init_request_id.clone(),
            waits_for: self.waiting.as_ref().map(|waiting| waiting.why.borrow().clone()).unwrap_or_default(),
            nonce: self.waiting.as_ref().map_or(0, |waiting| waiting.nonce),
        }))
    }

    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let not_empty = || Status::unavailable("the node has data, or is about to get it");
        let inits = &self.waiting.as_ref().ok_or_else(not_empty)?.inits;
        let (answer, answered) = oneshot::channel();
        inits.try_send((request.into_inner(), answer)).map_err(|_| not_empty())?;
        answered.await.map_err(|_| not_empty())?.map(Response::new)
    }
}
