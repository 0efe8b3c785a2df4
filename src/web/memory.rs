//! Keeps pages within the node's memory. A page that reads a history, or receives a large form, first waits for a turn,
//! and keeps it until it is rendered.

use std::sync::Arc;

use axum::Extension;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use super::User;
use super::api::Api;

/// The node's memory for each turn.
const BYTES_PER_TURN: usize = 128 << 20;
const SMALL_FORM_BYTES_MAX: u64 = 64 << 10;
const FILE_BYTES_MAX: usize = 64 << 20;

pub struct Memory {
    turns: Arc<Semaphore>,
    /// Large forms have turns of their own, because they may arrive slowly.
    forms: Semaphore,
    /// Maximum size of an uploaded history file.
    pub(super) file_bytes_max: usize,
}

impl Memory {
    pub fn new(bytes: usize) -> Self {
        Self {
            turns: Arc::new(Semaphore::new((bytes / BYTES_PER_TURN).max(2))),
            forms: Semaphore::new((bytes / BYTES_PER_TURN / 2).max(1)),
            file_bytes_max: (bytes / 64).min(FILE_BYTES_MAX),
        }
    }
}

/// One request's turn, once it has needed one.
#[derive(Default)]
pub(super) struct Turn(OnceCell<Option<OwnedSemaphorePermit>>);

impl Api {
    pub(super) async fn wait_for_memory(&self) {
        self.turn.0.get_or_init(|| async { self.services.memory.turns.clone().acquire_owned().await.ok() }).await;
    }
}

pub(super) async fn wait_if_large(Extension(api): User, request: Request, next: Next) -> Response {
    let is_large = request.body().size_hint().upper().is_none_or(|bytes| bytes > SMALL_FORM_BYTES_MAX);
    let _turn = if is_large { api.services.memory.forms.acquire().await.ok() } else { None };
    next.run(request).await
}
