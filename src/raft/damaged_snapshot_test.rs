//! Tests a leader whose snapshot is corrupted on disk. No follower could use the snapshot, so the leader must stop and
//! let another node lead.
//!
//! The nodes are this test binary, run again with `CHILD` set, because the leader ends its process.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::test_kit::{Cluster, Node, SHARD, TEST_TIMEOUT};
use super::{PeerDirectory, RaftConfig};
use crate::storage::fatal;

/// Environment variable with the directory for the nodes' data.
const CHILD: &str = "EVERSTEP_DAMAGED_SNAPSHOT_TEST_DIRECTORY";

fn config() -> RaftConfig {
    RaftConfig { log_entries_kept: 0, ..RaftConfig::default() }
}

fn table(snapshot: &Path) -> PathBuf {
    let files = fs_err::read_dir(snapshot).expect("the snapshot").map(|entry| entry.expect("a file").path());
    let mut tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    tables.next().expect("a table")
}

/// Not a real test: a child process in which node 1 leads alone with a damaged snapshot, and node 2 joins and needs
/// that snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs only as the child process of another test"]
async fn child() {
    if std::env::var_os(CHILD).is_none() {
        return;
    }
    let logged = tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::ERROR);
    logged.try_init().expect("nothing logs yet");
    let mut cluster = Cluster::with_room(1, 2, config()).await;
    let last = cluster.propose("first").await;
    let group = cluster.nodes[&1].group.clone();
    group.make_snapshot().await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while group.status().purged.is_none_or(|purged| purged < last) {
        assert!(Instant::now() < deadline, "no snapshot");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let path = table(group.store().checkpoint().expect("a snapshot").directory());
    let mut bytes = fs_err::read(&path).expect("a table");
    bytes[40] ^= 1;
    // Written as a new file, because the live rows use the same table file through another hard link.
    fs_err::remove_file(&path).and_then(|()| fs_err::write(&path, bytes)).expect("a damaged table");
    println!("node 1 in {}", cluster.data.path().display());

    cluster.restart(2).await;
    group.add_learner(2).await.ok();
    tokio::time::sleep(TEST_TIMEOUT).await;
    println!("node 1 still leads");
}

struct Nobody;

impl PeerDirectory for Nobody {
    fn address(&self, _node: u64) -> Option<String> {
        None
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_damaged_snapshot_ends_itself_for_good() {
    let directory = testkit::tempdir();
    let output = Command::new(std::env::current_exe().expect("this test binary"))
        .args(["--exact", "damaged_snapshot_test::child", "--ignored", "--nocapture"])
        .env(CHILD, directory.path())
        .env("TMPDIR", directory.path())
        .stdin(Stdio::null())
        .output()
        .expect("the test binary runs");
    let (told, said) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(fatal::EXIT_CODE), "{told}{said}");
    assert_eq!(said.matches("storage failed; this node stops without acknowledging").count(), 1, "{said}");
    let why = format!("does not match its hash (shard {SHARD}); replace this node");
    assert!(said.contains(&why), "{said}");

    let data = told.lines().find_map(|line| line.split_once("node 1 in ")).expect("it said where").1;
    let left = fs_err::read_dir(Path::new(data).join(format!("2/state/{SHARD}"))).expect("node 2 was started");
    let left = left.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
    assert!(left.filter(|name| name.starts_with("tmp-")).count() <= 1, "what came of each try is removed");
    let opened = Node::try_open(1, Path::new(data), Arc::new(Nobody), config(), 0).await;
    let refused = format!("{:#}", anyhow::Error::from(opened.map(|_| ()).expect_err("it is refused")));
    assert!(refused.contains(&why), "{refused}");
}
