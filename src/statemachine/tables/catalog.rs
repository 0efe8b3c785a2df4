//! The list of all tables. A table exists only through its line here, so it cannot be added without deciding who deletes its
//! rows and what they cost to read.

use proto::weight::Shape;

use super::standalone;

/// What general code must do with a table's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The keys start with a `RunKey`, and the rows are deleted with the run's history.
    OfRun,
    /// A shard-wide table whose first rows are constantly read and deleted. Scans skip the tombstones at its head.
    Queue,
    /// Only the entity that owns the table deletes its rows.
    Owned,
}

/// Where a table's keys have their slot. A split gives a row to the owner of its slot, and one without a slot to all children.
enum SlotPosition {
    Start,
    /// So many bytes before the key's end.
    BeforeEnd(usize),
    Nowhere,
}

/// Defines [`Table`] from lines of the form `Name = number, role, slot position, shape;`.
/// The shape is the value's message type if user input
/// determines how costly the value is to decode, so that an entry's budget counts that cost.
macro_rules! tables {
    ($($name:ident = $number:literal, $role:ident, $slot:expr, $shape:expr;)*) => {
        /// Table numbers. They are never reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Table {
            $($name = $number,)*
        }

        impl Table {
            /// All tables, in the order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }

            pub fn role(self) -> Role {
                match self {
                    $(Self::$name => Role::$role,)*
                }
            }

            fn slot_position(self) -> SlotPosition {
                use SlotPosition::*;
                match self {
                    $(Self::$name => $slot,)*
                }
            }

            fn shape(self) -> Option<Shape> {
                match self {
                    $(Self::$name => $shape,)*
                }
            }
        }
    };
}

tables! {
    Cluster = 1, Owned, Nowhere, None;
    Node = 2, Owned, Nowhere, None;
    SlotRange = 3, Owned, Nowhere, None;
    Namespace = 4, Owned, Nowhere, Some(Shape::NAMESPACE);
    NamespaceName = 5, Owned, Nowhere, None;
    Current = 16, Owned, Start, None;
    Run = 17, Owned, Start, Some(Shape::RUN);
    History = 18, OfRun, Start, Some(Shape::HISTORY);
    Activity = 19, OfRun, Start, Some(Shape::ACTIVITY);
    ActivityId = 20, OfRun, Start, None;
    Timer = 21, OfRun, Start, None;
    Child = 22, OfRun, Start, None;
    SignalId = 23, OfRun, Start, None;
    Buffered = 24, OfRun, Start, Some(Shape::BUFFERED_EVENT);
    External = 25, OfRun, Start, None;
    Update = 26, OfRun, Start, Some(Shape::UPDATE);
    NamespaceHere = 30, Owned, Nowhere, None;
    Lane = 31, Queue, BeforeEnd(26), None;
    QueueConfig = 32, Owned, Nowhere, None;
    SystemCall = 33, Owned, Nowhere, None;
    Member = 34, Owned, Nowhere, None;
    Placement = 35, Owned, Nowhere, None;
    LastHashes = 36, Owned, Nowhere, None;
    Callback = 42, OfRun, Start, Some(Shape::CALLBACK);
    CallbackReady = 43, Queue, BeforeEnd(26), None;
    Deadline = 48, Queue, BeforeEnd(34), None;
    Ready = 49, Queue, BeforeEnd(26), None;
    Visible = 50, Owned, BeforeEnd(18), Some(Shape::VISIBLE);
    Outbox = 51, Queue, Nowhere, None;
    ShardTime = 52, Owned, Nowhere, None;
    Inbox = 53, Owned, Nowhere, None;
    Posting = 54, Owned, BeforeEnd(18), None;
    PostingsMade = 55, Owned, Nowhere, None;
    Schedule = 60, Owned, Start, Some(Shape::SCHEDULE);
    ScheduleId = 61, Owned, Start, None;
    Batch = 64, Owned, Start, None;
    BatchId = 65, Owned, Start, None;
    BatchReady = 66, Owned, BeforeEnd(18), None;
    Standalone = 68, Owned, Start, None;
    StandaloneId = 69, Owned, Start, None;
    ApiKey = 72, Owned, Nowhere, None;
    Cleanup = 76, Owned, Start, None;
    ResetDraft = 77, Owned, Start, Some(Shape::RESET_DRAFT);
    Resync = 78, Owned, Nowhere, None;
    Quarantine = 80, Owned, Nowhere, None;
    Parked = 81, Owned, Nowhere, None;
    RefusedEntry = 82, Owned, Nowhere, None;
    TimeZones = 84, Owned, Nowhere, None;
    Deployment = 90, Owned, Nowhere, None;
    VersionMetadata = 91, Owned, Nowhere, None;
    Routing = 92, Owned, Nowhere, None;
    QueueVersions = 93, Owned, Nowhere, None;
    Pinned = 94, Owned, BeforeEnd(18), None;
    Endpoint = 95, Owned, Nowhere, None;
    NexusOperation = 96, OfRun, Start, Some(Shape::NEXUS_OPERATION);
    NexusCompletion = 97, OfRun, Start, None;
    NexusReady = 98, Queue, BeforeEnd(26), None;
    RunningTasks = 100, Owned, Nowhere, None;
    OperationExecution = 110, Owned, Start, Some(Shape::OPERATION_EXECUTION);
    OperationRequest = 111, Owned, Start, Some(Shape::OPERATION_REQUEST);
    OperationId = 112, Owned, Start, None;
    Standby = 120, Owned, Nowhere, None;
    Lineage = 121, Owned, Nowhere, None;
    Settings = 122, Owned, Nowhere, None;
    Overrides = 123, Owned, Nowhere, None;
    Fence = 124, Owned, Nowhere, None;
    Holder = 125, Owned, BeforeEnd(26), None;
    HolderCount = 126, Owned, Nowhere, None;
    ArchiveWaiting = 127, Queue, BeforeEnd(18), None;
    ArchiveStub = 128, Owned, BeforeEnd(18), None;
    ArchiveFile = 129, Owned, Nowhere, None;
    ArchiveErased = 130, Owned, BeforeEnd(18), None;
    Watched = 131, Owned, BeforeEnd(26), None;
    Notice = 132, Queue, BeforeEnd(26), None;
    Counts = 133, Owned, Nowhere, None;
}

/// Returns the message type for weighing a row's value, if user input determines how costly the value is to decode.
pub fn shape_of(key: &[u8]) -> Option<Shape> {
    match Table::from_number(*key.get(2)?)? {
        // A standalone activity has rows of several types in one table.
        Table::Standalone => Some(standalone::shape_of_part(key)),
        table => table.shape(),
    }
}

/// Returns the slot that a row belongs to, or `None` for a row of the whole shard.
pub fn slot_of_key(key: &[u8]) -> Option<u16> {
    let at = match Table::from_number(*key.get(2)?)?.slot_position() {
        SlotPosition::Start => 0,
        SlotPosition::BeforeEnd(bytes) => key.len().checked_sub(bytes)?,
        SlotPosition::Nowhere => return None,
    };
    Some(u16::from_be_bytes(*key.get(at..)?.first_chunk()?)).filter(|slot| *slot < crate::slot::SLOTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deletions that do not fit into one entry are stored in this order.
    #[test]
    fn tables_are_listed_in_the_order_of_their_numbers() {
        assert!(Table::ALL.is_sorted());
    }
}
