//! Tests continuous backup while the backup storage fails, loses objects and recovers.

use std::time::Duration;

use everstep::backup::{Storage, StoredCluster, select};
use everstep::cluster::now;
use everstep::config::Config;
use proto::everstep::admin::v1::{BackupStatus, ReplicaStatus};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{Site, entries, files};
use crate::in_process::soon;

/// Starts a node that backs up its Raft log every second, and otherwise purges the log as early as it can.
async fn site(change: impl FnOnce(&mut Config)) -> Site {
    let site = Site::start(|config| {
        config.backup.storage = Some(config.data_dir.with_file_name("backup").to_string_lossy().into());
        config.backup.log_every = Duration::from_secs(1);
        (config.raft.log_entries_kept, config.raft.snapshot_log_bytes, config.data_shards) = (0, 4096, 1);
        change(config);
    })
    .await;
    until_current(&site).await;
    site
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    testkit::until(what, crate::in_process::TIMEOUT, async || condition()).await;
}

fn status(site: &Site) -> BackupStatus {
    site.node.server().node_status().backup.expect("it is configured")
}

fn data_shard(site: &Site) -> ReplicaStatus {
    site.node.server().node_status().replicas.remove(1)
}

/// Asserts that the time which the node reports as backed up can be restored. Reads the status first, because the next
/// backup round may finish while the storage is being listed.
async fn assert_status_is_true(site: &Site) {
    let reported = status(site).time;
    assert!(stored(site).await.can_restore(reported));
}

async fn until_current(site: &Site) {
    let begun = now();
    until("the backup has everything", || status(site).time >= begun && status(site).error.is_empty()).await;
}

async fn stored(site: &Site) -> StoredCluster {
    select(&Storage::open(&site.storage().to_string_lossy()).expect("it exists"), None).await.expect("one cluster")
}

/// Simulates a storage outage by swapping the cluster's backup folder with a plain file. During the outage, starts
/// workflows, waits for a Raft snapshot that includes them, and runs `then`.
async fn fill_during_outage(site: &Site, then: impl AsyncFnOnce()) {
    let (top, aside) = (entries(&site.storage()).remove(0), site.directory.path().join("aside"));
    let exchange = || renameat_with(CWD, &top, CWD, &aside, RenameFlags::EXCHANGE).expect("exchanged");
    fs_err::write(&aside, []).expect("written");
    exchange();
    until("the failure shows", || !status(site).error.is_empty()).await;
    let (before, begun) = (data_shard(site).applied, now());
    site.fill("meanwhile", 100).await;
    until("there is a snapshot", || data_shard(site).snapshot > before + 50).await;
    then().await;
    assert!(status(site).time < begun, "nothing was copied");
    exchange();
    until_current(site).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_whose_time_is_ahead_is_reported_until_the_others_have_caught_up() {
    const AHEAD: &str = "is ahead of the other shards";
    let site = site(|_| {}).await;
    site.set_time_ahead(1..=1).await;
    let moved = now();
    until("a later round has ended", || status(&site).time > moved).await;
    assert!(status(&site).error.contains(AHEAD));
    for command in [&["verify"][..], &["restore", "--config", &site.write_config("restored").1]] {
        let refused = site.backup(command);
        assert!(!refused.is_ok && refused.text.contains(AHEAD), "{refused:?}");
    }
    site.set_time_ahead(0..=0).await;
    until_current(&site).await;
    assert_eq!(stored(&site).await.problems(), []);
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_description_of_a_larger_cluster_leaves_no_shards_behind() {
    let site = site(|_| {}).await;
    let [path, spare] = ["cluster.json", "cluster.spare.json"].map(|name| entries(&site.storage())[0].join(name));
    let is_final = || fs_err::read_to_string(&path).is_ok_and(|text| text.contains("needs_checksum"));
    until("the description has its last field", is_final).await;
    fs_err::remove_file(spare).expect("it is written first");
    fs_err::write(&path, r#"{"format":1,"cluster_id":"other","data_shards":3,"records_gaps":true}"#).expect("written");
    until("it is replaced", || fs_err::read_to_string(&path).is_ok_and(|text| text.contains("checksum"))).await;
    until_current(&site).await;
    assert_eq!(stored(&site).await.problems(), []);
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_cluster_adds_no_objects_and_stays_restorable() {
    let site = site(|config| config.backup.snapshot_every = Duration::from_secs(1)).await;
    let mut before = Vec::new();
    // The first backup rounds still copy log entries from the cluster's bootstrap. Wait until the files stop changing.
    for _ in 0..10 {
        until_current(&site).await;
        until_current(&site).await;
        if std::mem::replace(&mut before, files(&site.storage())) == before {
            break;
        }
    }
    for _ in 0..3 {
        until_current(&site).await;
    }
    let is_finished = |file: &std::path::PathBuf| !file.to_string_lossy().contains('#');
    assert_eq!(
        files(&site.storage()).into_iter().filter(is_finished).count(),
        before.into_iter().filter(is_finished).count()
    );
    assert_status_is_true(&site).await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_not_purged_until_it_is_backed_up() {
    let site = site(|_| {}).await;
    // The log is purged once a second, so a three-second outage gives the node several chances to purge too early.
    fill_during_outage(&site, async || tokio::time::sleep(Duration::from_secs(3)).await).await;
    assert_eq!(stored(&site).await.ranges().len(), 1);
    until("the log is purged", || data_shard(&site).purged > 50).await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_beyond_the_log_limit_is_reported_as_a_gap_and_the_backup_resumes() {
    let site = site(|config| config.backup.log_bytes_max = 1000).await;
    for _ in 0..3 {
        until_current(&site).await;
    }
    let idle = status(&site).time;
    fill_during_outage(&site, async || until("the log is purged", || data_shard(&site).purged > 50).await).await;
    assert!(stored(&site).await.can_restore(idle), "the gap begins with the outage, not with the shard's last change");
    assert_eq!(stored(&site).await.gaps().len(), 1);
    let verified = site.backup(&["verify"]);
    assert!(verified.is_ok && verified.text.contains("gap: "), "{verified:?}");
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_that_was_emptied_is_filled_again() {
    let site = site(|_| {}).await;
    site.fill("before", 10).await;
    until_current(&site).await;
    fs_err::rename(entries(&site.storage()).remove(0), site.directory.path().join("gone")).expect("moved");
    // Wait for two backup rounds, because the current round may have listed the storage before it was emptied.
    until_current(&site).await;
    until_current(&site).await;
    assert_status_is_true(&site).await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_is_gone_is_not_created_again() {
    let (site, begun) = (site(|_| {}).await, now());
    let aside = site.directory.path().join("unmounted");
    fs_err::rename(site.storage(), &aside).expect("moved");
    site.fill("meanwhile", 3).await;
    until("the failure shows", || status(&site).error.contains("is gone")).await;
    renameat_with(CWD, &aside, CWD, site.storage(), RenameFlags::NOREPLACE).expect("its place is free");
    until_current(&site).await;
    assert!(stored(&site).await.can_restore(begun) && stored(&site).await.gaps().is_empty());
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_that_comes_back_from_earlier_is_noticed_in_the_next_round() {
    let site = site(|_| {}).await;
    let (top, earlier) = (entries(&site.storage()).remove(0), site.directory.path().join("earlier"));
    let blocker = site.directory.path().join("blocker");
    fs_err::write(&blocker, []).expect("written");
    let exchange = |other| renameat_with(CWD, &top, CWD, other, RenameFlags::EXCHANGE).expect("exchanged");
    fs_err::create_dir(&earlier).expect("created");
    exchange(&earlier);
    site.fill("meanwhile", 3).await;
    until_current(&site).await;
    // A round that is under way at the return would notice nothing, so an outage comes first.
    exchange(&blocker);
    until("the failure shows", || !status(&site).error.is_empty()).await;
    exchange(&earlier);
    until_current(&site).await;
    assert_status_is_true(&site).await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_is_replaced_within_a_round_is_listed_again() {
    let site = site(|_| {}).await;
    let (storage, other) = (site.storage(), site.directory.path().join("other"));
    let exchange = || renameat_with(CWD, &storage, CWD, &other, RenameFlags::EXCHANGE).expect("exchanged");
    fs_err::create_dir(&other).expect("created");
    exchange();
    site.fill("meanwhile", 3).await;
    while !files(&storage).iter().any(|file| file.to_string_lossy().contains("/log/")) {
        tokio::task::yield_now().await;
    }
    exchange();
    until_current(&site).await;
    assert_status_is_true(&site).await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_record_of_a_manifest_is_written_again_without_a_snapshot() {
    let site = site(|_| {}).await;
    let records = entries(&site.storage()).remove(0).join("expected/1");
    until("it is recorded", || records.exists() && !entries(&records).is_empty()).await;
    let record = entries(&records).remove(0);
    fs_err::remove_file(&record).expect("removed");
    until("it is back", || record.exists()).await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_replaced_although_an_older_one_can_stand_in() {
    let site = site(|_| {}).await;
    site.fill("later", 3).await;
    site.create();
    let manifests = entries(&entries(&site.storage()).remove(0).join("1/snapshots"));
    let [_, .., newest] = &manifests[..] else { panic!("there is only {manifests:?}") };
    fs_err::write(newest, []).expect("written");
    testkit::until("it is repaired", crate::in_process::TIMEOUT, async || stored(&site).await.problems().is_empty())
        .await;
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_damaged_after_its_check_is_copied_again() {
    let site = site(|config| config.backup.snapshot_every = Duration::from_secs(1)).await;
    let shard = entries(&site.storage()).remove(0).join("0");
    // The system shard is idle, so its snapshot stays the newest while later rounds check it.
    for name in ["first", "second"] {
        let before = entries(&shard.with_file_name("1/snapshots"));
        site.fill(name, 1).await;
        until("a later round", || entries(&shard.with_file_name("1/snapshots")) != before).await;
    }
    for file in entries(&shard.join("files")) {
        let size = fs_err::read(&file).expect("read").len();
        fs_err::write(file, vec![1; size]).expect("written");
    }
    let deadline = soon();
    while !site.backup(&["restore", "--config", &site.write_config(&now().to_string()).1]).is_ok {
        assert!(tokio::time::Instant::now() < deadline, "the backup stays broken");
    }
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_log_segment_is_noticed_long_before_the_next_snapshot_is_due() {
    let site = site(|_| {}).await;
    for name in ["lost", "later"] {
        site.fill(name, 3).await;
        until_current(&site).await;
    }
    let log = entries(&entries(&site.storage()).remove(0).join("1/log"));
    let lost =
        log.iter().rev().filter(|segment| !segment.to_string_lossy().contains('#')).nth(1).expect("two segments");
    fs_err::remove_file(lost).expect("removed");
    let (removed, deadline) = (now(), soon());
    while stored(&site).await.latest() < Some(removed) {
        assert!(tokio::time::Instant::now() < deadline, "the backup stays broken");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    site.node.shutdown().await;
}
