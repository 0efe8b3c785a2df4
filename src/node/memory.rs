//! Finds how much memory the node may use, and divides it between the stores and the API.

use std::path::Path;

use everstep_base::config::{Config, MEMORY_BYTES_MIN};
use everstep_storage::StorageConfig;
use fs_err::read_to_string;

/// Memory limit to assume if the system does not report one.
const UNKNOWN_BYTES: usize = 4 << 30;
/// A smaller node returns freed memory to the system at once, which costs CPU. The allocator would keep up to 100 MiB for a second.
const SMALL_BYTES: usize = 1 << 30;
/// What a node takes beside its caches and calls: the pages of its program, its threads, and what the allocator cannot reuse.
const FIXED_BYTES: usize = 128 << 20;
/// An almost empty replica takes up to 4 MiB while shards are split, and replicas may have half of the memory.
const BYTES_PER_REPLICA: usize = 8 << 20;

/// The division of the node's memory between the stores and the API.
#[derive(Debug, PartialEq)]
pub(super) struct Shares {
    pub(super) storage: StorageConfig,
    /// Bytes for the API layer, which subdivides them.
    pub(super) api: usize,
    pub(super) replicas_max: usize,
}

impl Shares {
    pub(super) fn claim(config: &Config) -> Self {
        let limit = match config.memory_bytes {
            0 => system_limit(Path::new("/")).unwrap_or(UNKNOWN_BYTES),
            configured => configured,
        };
        tracing::info!(limit_mib = limit >> 20, "memory");
        if limit < SMALL_BYTES {
            mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
        }
        let shares = Self::divide(limit.max(MEMORY_BYTES_MIN), &config.storage, config.data_shards);
        if limit < MEMORY_BYTES_MIN || stored_bytes(&shares.storage, config.data_shards) > limit / 2 {
            let limit_mib = limit >> 20;
            tracing::warn!(limit_mib, "the node may exceed its memory: give it more, or lower the sizes in [storage]");
        }
        shares
    }

    /// Divides `limit` bytes. Store sizes left at their defaults shrink until they fit into a sixth of what is not fixed.
    /// Explicitly configured sizes are kept, and anything above that sixth is taken from the API's share.
    fn divide(limit: usize, configured: &StorageConfig, data_shards: u32) -> Self {
        let (defaults, rest) = (StorageConfig::default(), limit - FIXED_BYTES);
        let percent = (rest / 6 / (stored_bytes(&defaults, data_shards) / 100)).min(100);
        let fit = |size: fn(&StorageConfig) -> usize, least: usize| match size(configured) == size(&defaults) {
            true => (size(&defaults) * percent / 100).max(least),
            false => size(configured),
        };
        let storage = StorageConfig {
            cache_bytes: fit(|storage| storage.cache_bytes, 1 << 20),
            write_buffers_bytes: fit(|storage| storage.write_buffers_bytes, 4 << 20),
            log_tail_bytes: fit(|storage| storage.log_tail_bytes, 1 << 20),
            ..configured.clone()
        };
        let excess = stored_bytes(&storage, data_shards).saturating_sub(rest / 6);
        Self {
            api: rest.saturating_sub(excess).max(MEMORY_BYTES_MIN - FIXED_BYTES),
            storage,
            replicas_max: limit / BYTES_PER_REPLICA,
        }
    }
}

fn stored_bytes(storage: &StorageConfig, data_shards: u32) -> usize {
    let tails = storage.log_tail_bytes.saturating_mul(data_shards as usize + 1);
    storage.cache_bytes.saturating_add(storage.write_buffers_bytes).saturating_add(tails)
}

/// Returns the process's memory limit: the minimum of the machine's memory and the limits of its cgroup and all
/// ancestor cgroups.
fn system_limit(root: &Path) -> Option<usize> {
    let read = |file: &str| read_to_string(root.join(file)).unwrap_or_default();
    let (machine, groups) = (read("proc/meminfo"), read("proc/self/cgroup"));
    let kib =
        machine.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim_end_matches("kB").trim().parse().ok());
    let mut limits: Vec<usize> = kib.map(|kib: usize| kib << 10).into_iter().collect();
    for line in groups.lines() {
        let (mount, files, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group),
            _ => continue,
        };
        // Try every ancestor path: in a container, the process's own cgroup may be mounted as the root.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let folder = root.join(mount).join(group);
            limits.extend(
                files.iter().filter_map(|file| read_to_string(folder.join(file)).ok()?.trim().parse::<usize>().ok()),
            );
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<usize> {
        let root = tempfile::tempdir().expect("a directory");
        for (file, text) in files {
            let path = root.path().join(file);
            fs_err::create_dir_all(path.parent().expect("it is in a folder")).expect("created");
            fs_err::write(path, text).expect("written");
        }
        system_limit(root.path())
    }

    #[test]
    fn the_lowest_limit_counts() {
        let machine = ("proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n");
        let unit = ("proc/self/cgroup", "0::/system.slice/everstep.service\n");
        let unlimited = ("sys/fs/cgroup/system.slice/everstep.service/memory.max", "max\n");
        assert_eq!(limit_with(&[]), None);
        assert_eq!(limit_with(&[machine, unit, unlimited]), Some(8192));
        assert_eq!(
            limit_with(&[machine, unit, unlimited, ("sys/fs/cgroup/system.slice/memory.high", "500\n")]),
            Some(500)
        );
        assert_eq!(
            limit_with(&[machine, ("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "600\n")]),
            Some(600)
        );
        let version_1 = ("proc/self/cgroup", "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n");
        assert_eq!(
            limit_with(&[machine, version_1, ("sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n")]),
            Some(700)
        );
    }

    #[test]
    fn default_sizes_shrink_and_configured_ones_stay() {
        let defaults = StorageConfig::default();
        assert_eq!(
            Shares::divide((1 << 30) + FIXED_BYTES, &defaults, 3),
            Shares { storage: defaults.clone(), api: 1 << 30, replicas_max: 144 }
        );
        let small = Shares::divide(512 << 20, &defaults, 3);
        assert!(stored_bytes(&small.storage, 3) <= (512 << 20) / 6, "{small:?}");
        let large_cache = StorageConfig { cache_bytes: 8 << 30, ..defaults };
        let shares = Shares::divide(16 << 30, &large_cache, 3);
        assert!(shares.storage == large_cache && shares.api < 11 << 30, "{shares:?}");
    }
}
