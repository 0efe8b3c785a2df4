//! Tests a full, failing and corrupted disk on one of four nodes. The other nodes keep working, and the node is
//! replaced under load.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use everstep::chaos::{Journal, Load, Worker, verify};

use super::LANES;
use super::dev::{self, Cluster};
use super::process::{Process, everstep, everstep_at};

/// Mount option for the small test file system. It must hold a node's data and the free space reserve of 64 MiB.
const DISK: &str = "size=400m";
const FENCED: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The line that a node logs once before it exits on a storage failure.
const LAST_WORDS: &str = "storage failed; this node stops without acknowledging";

/// A small tmpfs, which is unmounted on drop.
struct SmallDisk<'d>(&'d Path);

impl<'d> SmallDisk<'d> {
    fn mount(at: &'d Path) -> Self {
        fs_err::create_dir_all(at).expect("a directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", DISK, "everstep-test"]).arg(at).status();
        assert!(mounted.is_ok_and(|status| status.success()), "run this test in `unshare --mount --map-root-user`");
        Self(at)
    }

    /// Fills the disk until `room` bytes are free. Retries if the node's own writes have used up space in the meantime.
    fn fill(&self, room: u64) {
        let file = fs_err::File::create(self.0.join("filler")).expect("there is room for a name");
        loop {
            let free = rustix::fs::statvfs(self.0).map(|stat| stat.f_bavail * stat.f_frsize).expect("it is mounted");
            let size = free.saturating_sub(room);
            match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, size) {
                Err(rustix::io::Errno::NOSPC) => {}
                filled => return filled.expect("a file system that allocates"),
            }
        }
    }

    fn empty(&self) {
        fs_err::remove_file(self.0.join("filler")).expect("it was filled");
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is still exiting may have files open.
        let _left_behind = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

async fn until(
    what: &str,
    cluster: &Cluster,
    wanted: impl Fn(&proto::everstep::admin::v1::ClusterStatusResponse) -> bool,
) {
    testkit::until_seen(what, TIMEOUT, async || cluster.status().await, |status| status.as_ref().is_some_and(&wanted))
        .await;
}

/// Nearly fills a node's disk. The node must give up its leaderships, and catch up once space is freed.
async fn full(cluster: &Cluster, disk: &SmallDisk<'_>, node: &Process) {
    let status = cluster.status().await.expect("a node answers");
    let voted = status.shards.iter().find(|shard| shard.shard > 0 && shard.voters.contains(&node.id));
    let shard = voted.expect("it has its share of the votes").shard.to_string();
    everstep(&["transfer", &shard, &node.id.to_string()], cluster);
    disk.fill(20 << 20);
    until("the full node leads nothing", cluster, |status| {
        let full = status.nodes.iter().any(|seen| seen.node_id == node.id && seen.disk_full);
        full && status.shards.iter().all(|shard| shard.leader != 0 && shard.leader != node.id)
    })
    .await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    disk.empty();
    everstep(&["transfer", &shard, "any"], cluster);
    until("with room it catches up", cluster, |status| {
        let full = status.nodes.iter().any(|seen| seen.node_id == node.id && seen.disk_full);
        let late = |replica: &proto::everstep::admin::v1::ShardReplica| replica.node_id == node.id && replica.lag > 50;
        !full && !status.shards.iter().any(|shard| shard.replicas.iter().any(late))
    })
    .await;
}

/// Fills a node's disk to the last byte. The node may keep running or exit, but must recover and catch up once space is
/// freed.
async fn truly_full(cluster: &Cluster, disk: &SmallDisk<'_>, node: &mut Process) {
    let node_id = node.id;
    disk.fill(0);
    tokio::time::sleep(Duration::from_secs(4)).await;
    disk.empty();
    let there = until("it is there again", cluster, |status| {
        let up = status.nodes.iter().any(|seen| seen.node_id == node_id && seen.up && !seen.disk_full);
        let late = |replica: &proto::everstep::admin::v1::ShardReplica| replica.node_id == node_id && replica.lag > 50;
        up && !status.shards.iter().any(|shard| shard.replicas.iter().any(late))
    });
    tokio::pin!(there);
    loop {
        tokio::select! {
            () = &mut there => return,
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
        // The node may exit some time after its disk was full, so keep checking whether it needs a restart.
        if node.ended() {
            node.restart(&[]);
        }
    }
}

/// Makes a node's fsync fail. The node must exit with code 70, and log the reason once.
async fn failing_disk(node: &mut Process) {
    let said = |node: &Process| node.log().matches(LAST_WORDS).count();
    let before = said(node);
    node.kill();
    node.restart(&[("EVERSTEP_FAILPOINTS", "log.before_sync=eio(200)")]);
    let code = node.wait(TIMEOUT).await.expect("two hundred fsyncs do not take long under load");
    assert_eq!(code, Some(70), "{}", node.log());
    assert_eq!(said(node), before + 1, "{}", node.log());
}

/// Corrupts a node's data files. The node must fail to start.
async fn damaged(node: &mut Process) {
    let mut damaged = 0;
    for folder in ["log", "state/1", "state/2", "state/3"] {
        damaged += damage(&node.data().join(folder));
    }
    assert!(damaged > 0, "no file to damage");
    let begun = Instant::now();
    node.restart(&[]);
    let code = node.wait(FENCED).await;
    assert!(code.is_some_and(|code| code != Some(0)), "it runs with damaged files: {}", node.log());
    println!("{damaged} damaged files: ended after {:?}: {}", begun.elapsed(), node.log().lines().last().unwrap_or(""));
}

/// Corrupts the middle of every RocksDB table, blob and WAL file below a folder. Returns the number of corrupted files.
fn damage(folder: &Path) -> usize {
    let mut count = 0;
    for entry in fs_err::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            count += damage(&path);
        } else if matches!(path.extension().and_then(OsStr::to_str), Some("sst" | "blob" | "log")) {
            let mut bytes = fs_err::read(&path).expect("readable");
            let (from, to) = (bytes.len() / 8, bytes.len() * 3 / 4);
            bytes[from..to].iter_mut().for_each(|byte| *byte ^= 0x5a);
            fs_err::write(&path, bytes).expect("writable");
            count += usize::from(to > from);
        }
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_fails_does_not_block_the_cluster_and_can_be_replaced() {
    let cluster = Cluster::start().await;
    let (site, journal) = (cluster.site(), Arc::new(Journal::default()));
    let worker = Worker::start(&site, &journal).expect("an address");
    let load = Load::start(&site, LANES, &journal).expect("an address");

    let small = cluster.directory().join("node-4-data");
    let disk = SmallDisk::mount(&small);
    let mut fourth = Process::join(&cluster, 4);
    everstep(&["join", "4", "--timeout", "60"], &cluster);
    full(&cluster, &disk, &fourth).await;
    truly_full(&cluster, &disk, &mut fourth).await;
    failing_disk(&mut fourth).await;
    damaged(&mut fourth).await;
    let fifth = Process::join(&cluster, 5);
    everstep(&["join", "5", "--timeout", "60"], &cluster);
    everstep(&["replace", "4", "5", "--timeout", "60"], &cluster);

    let records = load.stop().await;
    let mut nodes = cluster.nodes();
    nodes.insert(5, fifth.api.to_string());
    let faults = verify(&records, &site, &nodes).await.expect("histories can be read");
    worker.stop();
    assert!(records.len() > 5, "too little happened to show anything");
    assert!(faults.is_empty(), "{} faults:\n{}\n{}", faults.len(), dev::lines(&faults), cluster.last_log_lines());
}

/// A node with a full disk cannot append to its Raft log, so it must learn of its removal in another way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_whose_disk_is_full_stops() {
    let cluster = Cluster::start().await;
    let small = cluster.directory().join("node-4-data");
    let disk = SmallDisk::mount(&small);
    let mut fourth = Process::join(&cluster, 4);
    everstep(&["join", "4", "--timeout", "60"], &cluster);
    disk.fill(20 << 20);
    until("its disk is full", &cluster, |status| status.nodes.iter().any(|seen| seen.node_id == 4 && seen.disk_full))
        .await;
    // The command knows only the node that stops.
    everstep_at(&fourth.peer.to_string(), &["remove", "4", "--timeout", "60"], &cluster);
    assert_eq!(fourth.wait(TIMEOUT).await, Some(Some(78)), "{}", fourth.log());
    assert!(fourth.log().contains("node 4 was removed from the cluster"), "{}", fourth.log());
}
