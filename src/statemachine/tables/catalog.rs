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

/// Defines [`Table`] from lines of the form `Name = number, role, shape;`. The shape is the value's message type if user input
/// determines how costly the value is to decode, so that an entry's budget counts that cost.
macro_rules! tables {
    ($($name:ident = $number:literal, $role:ident, $shape:expr;)*) => {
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

            fn shape(self) -> Option<Shape> {
                match self {
                    $(Self::$name => $shape,)*
                }
            }
        }
    };
}

tables! {
    Cluster = 1, Owned, None;
    Node = 2, Owned, None;
    SlotRange = 3, Owned, None;
    Namespace = 4, Owned, Some(Shape::NAMESPACE);
    NamespaceName = 5, Owned, None;
    Current = 16, Owned, None;
    Run = 17, Owned, Some(Shape::RUN);
    History = 18, OfRun, Some(Shape::HISTORY);
    Activity = 19, OfRun, Some(Shape::ACTIVITY);
    ActivityId = 20, OfRun, None;
    Timer = 21, OfRun, None;
    Child = 22, OfRun, None;
    SignalId = 23, OfRun, None;
    Buffered = 24, OfRun, Some(Shape::BUFFERED_EVENT);
    External = 25, OfRun, None;
    Update = 26, OfRun, Some(Shape::UPDATE);
    NamespaceHere = 30, Owned, None;
    Lane = 31, Queue, None;
    QueueConfig = 32, Owned, None;
    SystemCall = 33, Owned, None;
    Member = 34, Owned, None;
    Placement = 35, Owned, None;
    Callback = 42, OfRun, Some(Shape::CALLBACK);
    CallbackReady = 43, Queue, None;
    Deadline = 48, Queue, None;
    Ready = 49, Queue, None;
    Visible = 50, Owned, Some(Shape::VISIBLE);
    Outbox = 51, Queue, None;
    ShardTime = 52, Owned, None;
    Inbox = 53, Owned, None;
    Posting = 54, Owned, None;
    PostingsMade = 55, Owned, None;
    Schedule = 60, Owned, Some(Shape::SCHEDULE);
    ScheduleId = 61, Owned, None;
    Batch = 64, Owned, None;
    BatchId = 65, Owned, None;
    BatchReady = 66, Owned, None;
    Standalone = 68, Owned, None;
    StandaloneId = 69, Owned, None;
    ApiKey = 72, Owned, None;
    Cleanup = 76, Owned, None;
    ResetDraft = 77, Owned, Some(Shape::RESET_DRAFT);
    Resync = 78, Owned, None;
    Quarantine = 80, Owned, None;
    Parked = 81, Owned, None;
    RefusedEntry = 82, Owned, None;
    TimeZones = 84, Owned, None;
    Deployment = 90, Owned, None;
    VersionMetadata = 91, Owned, None;
    Routing = 92, Owned, None;
    QueueVersions = 93, Owned, None;
    Pinned = 94, Owned, None;
    Endpoint = 95, Owned, None;
    NexusOperation = 96, OfRun, Some(Shape::NEXUS_OPERATION);
    NexusCompletion = 97, OfRun, None;
    NexusReady = 98, Queue, None;
    RunningTasks = 100, Owned, None;
    OperationExecution = 110, Owned, Some(Shape::OPERATION_EXECUTION);
    OperationRequest = 111, Owned, Some(Shape::OPERATION_REQUEST);
    OperationId = 112, Owned, None;
    Standby = 120, Owned, None;
}

/// Returns the message type for weighing a row's value, if user input determines how costly the value is to decode.
pub fn shape_of(key: &[u8]) -> Option<Shape> {
    match Table::from_number(*key.get(2)?)? {
        // A standalone activity has rows of several types in one table.
        Table::Standalone => Some(standalone::shape_of_part(key)),
        table => table.shape(),
    }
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
