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
mod archive;
mod batches;
mod callbacks;
mod catalog;
mod concurrency;
mod counts;
mod deadlines;
mod deployments;
mod history;
mod keys;
mod members;
mod nexus;
mod nexus_standalone;
mod outbound;
mod outbox;
mod postings;
mod quarantine;
mod ready;
mod rows;
mod running;
mod schedules;
mod settings;
mod shard;
mod standalone;
mod systems;
mod trouble;
mod unfinished;
mod visible;

pub use api_keys::{api_key, api_keys, delete_api_key, put_api_key};
pub use archive::*;
pub use batches::*;
pub use callbacks::{callback, callbacks, delete_callback, put_callback};
pub use catalog::{Role, Table, shape_of, slot_of_key};
pub use concurrency::*;
pub use counts::*;
pub use deadlines::{DeadlineKey, DeadlineKind};
pub use deployments::*;
pub use history::{HistoryBatch, append_batch, batch_at_or_before, event, read_batches, read_batches_up_to};
pub use keys::{KeyReader, KeyWriter, RunKey, id_bytes, id_text, id_time, prefix_end, queue_of_key, queue_of_range};
pub use members::*;
pub use nexus::*;
pub use nexus_standalone::*;
pub use outbound::{CallbackKey, NexusKey, OutboundKey, ReadyPage};
pub use outbox::{
    delete_outbox, is_delivered, last_outbox_id, next_outbox_id, outbox, outbox_after, outbox_floor, put_delivered,
    put_outbox, raise_floor,
};
pub use postings::{POSTED_TEXT_MAX, Posted, Range, Term, Texts, postings_made, put_postings_made};
pub use quarantine::*;
pub use ready::ReadyKey;
pub use rows::*;
pub use running::{put_running_tasks, running_tasks};
pub use schedules::*;
pub use settings::*;
pub use shard::*;
pub use standalone::*;
pub use systems::*;
pub use trouble::*;
pub use unfinished::*;
pub use visible::{List, ListId, Place, VisibleKey};
