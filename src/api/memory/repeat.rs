//! Runs a read-only RPC again if its response does not fit into the response memory pool.
//!
//! A response's size is known only after it has been built, and one change may wake many long polls at once. Holding
//! all their responses while they wait for memory would defeat the limit. So a large response that does not fit is
//! dropped, the request waits for a reservation of that size, and the handler runs a second time. Only Get, Describe
//! and List RPCs are repeated, and at most once.

use proto::Message;

use super::{LARGE_BYTES, Memory, Reservation, reserve};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::CALL_TIMEOUT;

/// Request extension that marks a repeated request, whose response memory is already reserved.
#[derive(Clone, Copy)]
pub(super) struct HasRoom;

pub(crate) struct Repeat<T> {
    /// A copy of the request for the second run. `None` if the RPC is not repeatable or has already been repeated.
    call: Option<Box<Call<T>>>,
    bytes: usize,
    reservation: Option<Reservation>,
}

impl<T: Clone> Repeat<T> {
    /// Keeps a copy of the request if the RPC only reads. `rpc` is the method name in snake case.
    pub(crate) fn of(rpc: &str, call: &Call<T>) -> Self {
        let only_reads = ["get_", "describe_", "list_"].iter().any(|verb| rpc.starts_with(verb));
        Self { call: only_reads.then(|| Box::new(call.clone())), bytes: 0, reservation: None }
    }

    /// Returns the handler's result, or drops it and returns `None` if it is a large, repeatable response that does not
    /// fit into the response pool.
    pub(crate) fn keep<M: Message>(
        &mut self,
        memory: &Memory,
        result: Result<M, ApiError>,
    ) -> Option<Result<M, ApiError>> {
        self.bytes = result.as_ref().ok().filter(|_| self.call.is_some()).map_or(0, Message::encoded_len);
        (self.bytes < LARGE_BYTES || memory.answers.has_room(self.bytes)).then_some(result)
    }

    /// Waits for a reservation the size of the dropped response, and returns the request so that it can run again.
    pub(crate) async fn when_there_is_room(&mut self, memory: &Memory) -> Result<Call<T>, ApiError> {
        let mut call = self.call.take().ok_or(ApiError::Internal("a call was repeated twice"))?;
        self.reservation = Some(reserve(&memory.answers, self.bytes, call.until(CALL_TIMEOUT)).await?);
        call.extensions.insert(HasRoom);
        Ok(*call)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use bytes::Bytes;
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_large_read_is_repeated_once_and_a_write_never() {
        let (memory, call) = (Memory::new(16 << 20), Call::new(tonic::Request::new(())));
        let (full, answer) = (memory.answers.charge(1 << 20), |bytes| Ok(Bytes::from(vec![0; bytes])));
        assert!(Repeat::of("poll_activity_task_queue", &call).keep(&memory, answer(LARGE_BYTES)).is_some());

        let mut read = Repeat::of("describe_workflow_execution", &call);
        assert!(read.keep(&memory, answer(100)).is_some());
        assert!(read.keep(&memory, answer(2 << 20)).is_none());
        let again = {
            let mut waiting = pin!(read.when_there_is_room(&memory));
            assert!(poll!(&mut waiting).is_pending());
            drop(full);
            waiting.await.expect("there is room")
        };
        assert!(memory.reserve_answer(&again, 2 << 20).await.is_ok_and(|second| second.is_none()));
        assert!(read.keep(&memory, answer(2 << 20)).is_some());
    }
}
