//! Tracks the requests on an append stream that still await a response.

use std::collections::VecDeque;

use super::silence::Silence;

/// The kind of a message on an append stream that awaits the follower's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    Request,
    /// The end of the stream, which the follower answers by ending its side.
    End,
}

/// The outstanding requests of an append stream, oldest first; responses arrive in the same order. The connection's
/// flow control bounds the queue.
#[derive(Default)]
pub(super) struct Unanswered {
    requests: VecDeque<Sent>,
    pub(super) silence: Silence,
    /// True if the follower's last response said that it awaits no entry, so that a new commit index is not urgent.
    pub(super) commit_can_wait: bool,
}

impl Unanswered {
    pub(super) fn add(&mut self, sent: Sent) {
        self.requests.push_back(sent);
        self.silence.request_sent();
    }

    pub(super) fn remove_oldest(&mut self, commit_can_wait: bool) {
        self.commit_can_wait = commit_can_wait;
        self.requests.pop_front();
        self.silence.answer_received(!self.requests.is_empty());
    }

    pub(super) fn oldest(&self) -> Option<Sent> {
        self.requests.front().copied()
    }
}
