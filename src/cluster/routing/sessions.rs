//! Remembers each node's newest `Proposals` stream, so that proposals from older streams can be refused.
//!
//! A proposal on an old stream may have been delayed by the network. Its sender may meanwhile have given up on the
//! stream, retried on a new one, and reported a failure to its client. Committing the delayed proposal would contradict
//! that report.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tonic::Status;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

const SESSION: &str = "everstep-session";

/// Identifies one of the `Proposals` streams that a node has opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    /// A random number that identifies the sending process, and so changes with each restart.
    pub process: u64,
    /// Sequence number of the stream within the process.
    pub number: u64,
}

impl Session {
    pub fn put(self, metadata: &mut MetadataMap) {
        let text = format!("{:x}.{}", self.process, self.number);
        if let Ok(value) = MetadataValue::<Ascii>::try_from(text) {
            metadata.insert(SESSION, value);
        }
    }

    pub fn of(metadata: &MetadataMap) -> Option<Self> {
        let (process, number) = metadata.get(SESSION)?.to_str().ok()?.split_once('.')?;
        Some(Self { process: u64::from_str_radix(process, 16).ok()?, number: number.parse().ok()? })
    }
}

/// The newest stream of each node.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<u64, Session>>);

impl Sessions {
    /// Registers a new stream. Fails if the same process has already opened a newer stream. A restarted process starts
    /// a new sequence.
    pub(crate) fn open(&self, node: u64, session: Session) -> Result<(), Status> {
        let mut newest = self.0.lock();
        let known = newest.get(&node).filter(|known| known.process == session.process);
        if known.is_some_and(|known| known.number >= session.number) {
            return Err(Status::failed_precondition("a newer stream of this node has been opened"));
        }
        newest.insert(node, session);
        Ok(())
    }

    pub(crate) fn is_newest(&self, node: u64, session: Session) -> bool {
        self.0.lock().get(&node) == Some(&session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(process: u64, number: u64) -> Session {
        Session { process, number }
    }

    #[test]
    fn the_newest_stream_of_a_node_counts() {
        let sessions = Sessions::default();
        sessions.open(1, session(7, 1)).expect("the first");
        sessions.open(2, session(9, 5)).expect("of another node");
        assert!(sessions.is_newest(1, session(7, 1)));
        sessions.open(1, session(7, 2)).expect("the next");
        assert!(!sessions.is_newest(1, session(7, 1)) && sessions.is_newest(1, session(7, 2)));
        for late in [1, 2] {
            assert!(sessions.open(1, session(7, late)).is_err(), "{late} comes late");
        }
        sessions.open(1, session(8, 1)).expect("of a process that was started again");
        assert!(sessions.is_newest(1, session(8, 1)) && sessions.is_newest(2, session(9, 5)));
    }

    #[test]
    fn a_session_travels_as_metadata() {
        let mut metadata = MetadataMap::new();
        assert_eq!(Session::of(&metadata), None);
        session(u64::MAX, 12).put(&mut metadata);
        assert_eq!(Session::of(&metadata), Some(session(u64::MAX, 12)));
        metadata.insert(SESSION, MetadataValue::from_static("7"));
        assert_eq!(Session::of(&metadata), None);
    }
}
