//! Counts a node's open RocksDB databases, so that callers can wait for them to close. A database closes when its last
//! user drops it; until then it locks its directory and may compact.

use std::ops::Deref;

use rocksdb::DB;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

#[derive(Clone, Default)]
pub struct OpenDatabases(TaskTracker);

impl OpenDatabases {
    pub(super) fn add(&self, db: DB) -> Database {
        Database { db, _counted: self.0.token() }
    }

    /// Waits until every database has closed.
    pub async fn closed(&self) {
        self.0.close();
        self.0.wait().await;
    }
}

pub(super) struct Database {
    // Fields are dropped in this order, so the database is closed before it stops being counted.
    db: DB,
    _counted: TaskTrackerToken,
}

impl Deref for Database {
    type Target = DB;

    fn deref(&self) -> &DB {
        &self.db
    }
}
