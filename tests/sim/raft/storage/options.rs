//! Options of the simulated stores. Their disks always have enough space.

use std::path::Path;

use super::{DiskState, StorageConfig, StoreError};

#[derive(Clone)]
pub struct Resources {
    pub config: StorageConfig,
    pub waits: std::sync::Arc<super::DiskWaits>,
}

impl Resources {
    pub fn new(config: StorageConfig) -> Self {
        Self { config, waits: Default::default() }
    }

    pub fn compact_one_at_a_time(&self, _one: bool) -> Result<(), StoreError> {
        Ok(())
    }

    pub fn set_state_store_count(&self, _count: u64) {}
}

#[derive(Clone)]
pub struct DiskWatch;

impl DiskWatch {
    pub fn start(_directory: &Path, _reserve_bytes: u64) -> Self {
        Self
    }

    pub fn state(&self) -> DiskState {
        DiskState::Enough
    }

    pub fn has_room_for(&self, _bytes: u64) -> bool {
        true
    }

    pub fn free_bytes(&self) -> u64 {
        0
    }
}
