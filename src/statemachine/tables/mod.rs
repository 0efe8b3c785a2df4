//! All tables with their numbers, key layouts and values. Numbers and layouts never change.
//!
//! ```text
//!   rows of a slot      [slot u16][table u8][…]         current run, run, history, pending things
//!   rows of the shard   [0xFFFF][table u8][order…]      deadlines, ready tasks, visibility; the slot stands in the key
//!   system shard        [0xFFFF][table u8][…]           cluster, nodes, slot map, namespaces, settings of queues
//! ```
//!
//! All integers are big-endian, so byte order is numeric order. See docs/internals/adr/0001-key-layout.md.

mod api_keys;
mod batches;
mod callbacks;
mod deadlines;
mod history;
mod keys;
mod members;
mod outbox;
mod postings;
mod quarantine;
mod ready;
mod rows;
mod schedules;
mod standalone;
mod systems;
mod unfinished;
mod visible;

use proto::weight::Shape;

pub use api_keys::{api_key, api_keys, delete_api_key, put_api_key};
pub use batches::*;
pub use callbacks::{callback, callbacks, put_callback, CallbackKey, ReadyPage};
pub use deadlines::{DeadlineKey, DeadlineKind};
pub use history::{append_batch, batch_at_or_before, event, read_batches, read_batches_up_to, HistoryBatch};
pub use keys::{id_bytes, id_text, id_time, prefix_end, queue_of_key, queue_of_range, KeyReader, KeyWriter, RunKey};
pub use members::{delete_member, member, members, placement, placements, put_member, put_placement};
pub use outbox::{
    delete_outbox, is_delivered, next_outbox_id, outbox, outbox_after, outbox_floor, put_delivered, put_outbox,
    raise_floor,
};
pub use postings::{postings_made, put_postings_made, Posted, Range, Term, Texts, POSTED_TEXT_MAX};
pub use quarantine::*;
pub use ready::ReadyKey;
pub use rows::*;
pub use schedules::*;
pub use standalone::*;
pub use systems::*;
pub use unfinished::*;
pub use visible::{List, ListId, Place, VisibleKey};

/// Table numbers. They are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    Cluster = 1,
    Node = 2,
    SlotRange = 3,
    Namespace = 4,
    NamespaceName = 5,
    Current = 16,
    Run = 17,
    History = 18,
    Activity = 19,
    ActivityId = 20,
    Timer = 21,
    Child = 22,
    SignalId = 23,
    Buffered = 24,
    External = 25,
    Update = 26,
    NamespaceHere = 30,
    Lane = 31,
    QueueConfig = 32,
    SystemCall = 33,
    Member = 34,
    Placement = 35,
    Callback = 42,
    CallbackReady = 43,
    Deadline = 48,
    Ready = 49,
    Visible = 50,
    Outbox = 51,
    ShardTime = 52,
    Inbox = 53,
    Posting = 54,
    PostingsMade = 55,
    Schedule = 60,
    ScheduleId = 61,
    Batch = 64,
    BatchId = 65,
    BatchReady = 66,
    Standalone = 68,
    StandaloneId = 69,
    ApiKey = 72,
    Cleanup = 76,
    ResetDraft = 77,
    Resync = 78,
    Quarantine = 80,
    Parked = 81,
    RefusedEntry = 82,
}

/// Returns the message type for weighing a row's value, if user input determines how costly the value is to decode.
pub fn shape_of(key: &[u8]) -> Option<Shape> {
    const SHAPES: [(Table, Shape); 10] = [
        (Table::Run, Shape::RUN),
        (Table::History, Shape::HISTORY),
        (Table::Activity, Shape::ACTIVITY),
        (Table::Buffered, Shape::BUFFERED_EVENT),
        (Table::Update, Shape::UPDATE),
        (Table::Callback, Shape::CALLBACK),
        (Table::Visible, Shape::VISIBLE),
        (Table::ResetDraft, Shape::RESET_DRAFT),
        (Table::Namespace, Shape::NAMESPACE),
        (Table::Schedule, Shape::SCHEDULE),
    ];
    match *key.get(2)? {
        table if table == Table::Standalone as u8 => Some(standalone::shape_of_part(key)),
        table => SHAPES.iter().find(|(known, _)| *known as u8 == table).map(|(_, shape)| *shape),
    }
}
