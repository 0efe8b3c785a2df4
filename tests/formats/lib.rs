//! The format of the recordings in `logs`. A recording has the Raft log of a node that ran a released version, and the
//! node's rows at many points in time.
//!
//! ```text
//!   record/record.py ─► released binary ─► data directory ─► observe ─► logs/VERSION/NAME.xz ─► replay
//! ```
//!
//! A file is a [`Recording`] in protobuf's encoding, compressed with xz. Field numbers never change.

/// Everything that was observed in one data directory.
#[derive(prost::Message)]
pub struct Recording {
    #[prost(message, repeated, tag = 1)]
    pub shards: Vec<Shard>,
}

#[derive(prost::Message)]
pub struct Shard {
    #[prost(uint32, tag = 1)]
    pub number: u32,
    /// Rows before the first entry. Only a shard that was restored from a backup has any.
    #[prost(message, repeated, tag = 2)]
    pub initial_rows: Vec<Change>,
    #[prost(message, repeated, tag = 3)]
    pub stretches: Vec<Stretch>,
}

/// The log entries between two readings of a shard's rows, and the row changes between those readings.
#[derive(prost::Message)]
pub struct Stretch {
    #[prost(message, repeated, tag = 1)]
    pub entries: Vec<Entry>,
    #[prost(message, repeated, tag = 2)]
    pub changes: Vec<Change>,
}

/// A log entry with a proposal. Raft's own entries change no rows and are left out.
#[derive(prost::Message)]
pub struct Entry {
    #[prost(uint64, tag = 1)]
    pub index: u64,
    /// An `everstep.op.v1.Proposal`, byte for byte as in the log.
    #[prost(bytes = "vec", tag = 2)]
    pub proposal: Vec<u8>,
}

#[derive(prost::Message)]
pub struct Change {
    #[prost(bytes = "vec", tag = 1)]
    pub key: Vec<u8>,
    /// Absent if the row was deleted.
    #[prost(bytes = "vec", optional, tag = 2)]
    pub value: Option<Vec<u8>>,
}
