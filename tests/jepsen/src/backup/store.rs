//! The backup store: a folder that now and then becomes unreachable, loses an object, or damages an object.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Returns the backup section of a node's configuration.
pub fn settings(folder: &Path) -> String {
    let storage = Store::path(folder);
    format!("[backup]\nstorage = \"{}\"\nlog_every = \"1s\"\nsnapshot_every = \"10s\"\n", storage.display())
}

/// A record of the faults injected into the backup store.
#[derive(Debug, Default)]
pub struct Store {
    pub outages: usize,
    pub lost: Vec<PathBuf>,
    pub damaged: Vec<PathBuf>,
}

impl Store {
    pub fn path(folder: &Path) -> PathBuf {
        folder.join("backup")
    }

    /// Injects faults into the backup store until `stop` is cancelled.
    pub async fn disturb(folder: PathBuf, seed: u64, stop: CancellationToken) -> anyhow::Result<Self> {
        let (mut store, mut random) = (Self::default(), StdRng::seed_from_u64(seed));
        while stop.run_until_cancelled(sleep(Duration::from_secs(random.random_range(4..12)))).await.is_some() {
            let Some(cluster) = entries(&Self::path(&folder)).pop() else { continue };
            let Some(object) = files(&cluster).choose(&mut random).cloned() else { continue };
            match random.random_range(0..4) {
                0 if fs_err::remove_file(&object).is_ok() => store.lost.push(object),
                1 if flip_bit(&object, random.random()).is_some() => store.damaged.push(object),
                _ => {
                    outage(&cluster, &folder.join("outage"), Duration::from_secs(random.random_range(1..8))).await?;
                    store.outages += 1;
                }
            }
        }
        Ok(store)
    }

    /// Returns whether an error names an object that was damaged here.
    pub fn explains(&self, error: &str) -> bool {
        self.damaged.iter().filter_map(|path| path.file_name()?.to_str()).any(|name| error.contains(name))
    }
}

/// Replaces a folder with a file for a while, so that every access to a path inside it fails.
async fn outage(folder: &Path, aside: &Path, time: Duration) -> anyhow::Result<()> {
    let exchange = || renameat_with(CWD, folder, CWD, aside, RenameFlags::EXCHANGE);
    fs_err::write(aside, [])?;
    exchange()?;
    sleep(time).await;
    Ok(exchange()?)
}

fn flip_bit(path: &Path, choice: u32) -> Option<()> {
    let mut data = fs_err::read(path).ok()?;
    let at = (choice as usize).checked_rem(data.len())?;
    data[at] ^= 1;
    fs_err::write(path, data).ok()
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs_err::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn files(folder: &Path) -> Vec<PathBuf> {
    entries(folder).into_iter().flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
