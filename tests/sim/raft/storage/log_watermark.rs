//! Simulated log watermarks, which record how far each shard's log has come. They survive every crash.

use std::path::Path;
use std::sync::Arc;

use super::disk::{self, Disk};
use super::{LogId, ShardLog, StoreError};

pub struct LogWatermark {
    disk: Arc<Disk>,
    shard: u32,
}

impl LogWatermark {
    pub fn open(directory: &Path, log: &ShardLog) -> Result<Self, StoreError> {
        let (disk, shard) = (disk::of(directory), log.shard());
        let (watermark, end) = (disk.noted(shard), log.bounds().1.map(|id| id.index));
        if watermark > end {
            return Err(StoreError::corrupt(
                "log",
                format!("shard {shard} ends at {end:?} and had come to {watermark:?}"),
            ));
        }
        Ok(Self { disk, shard })
    }

    pub fn advance(&self, _log: &ShardLog, applied: Option<LogId>) -> std::io::Result<()> {
        self.disk.note(self.shard, self.certain(applied).max(self.disk.noted(self.shard)));
        Ok(())
    }

    pub fn is_behind(&self, _log: &ShardLog, applied: Option<LogId>) -> bool {
        self.certain(applied) > self.disk.noted(self.shard)
    }

    fn certain(&self, applied: Option<LogId>) -> Option<u64> {
        self.disk.synced(self.shard).min(applied.map(|id| id.index))
    }
}
