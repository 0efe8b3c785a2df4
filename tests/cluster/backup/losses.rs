//! Tests the backup commands on a storage that has lost or corrupted objects.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use everstep::node::Node;

use super::{Printed, Site, config, entries, exists, files};

/// Returns a test cluster with three backups, and new workflows before each backup.
async fn copied() -> Site {
    let site = Site::start(|_| {}).await;
    for round in ["first", "second", "third"] {
        site.fill(round, 20).await;
        site.create();
    }
    site
}

/// Copies a test cluster's backup storage. Returns the copy's path, and the cluster's folder inside the copy.
fn duplicate(site: &Site, name: &str) -> (PathBuf, PathBuf) {
    let copy = site.directory.path().join(name);
    for file in files(&site.storage()) {
        let target = copy.join(file.strip_prefix(site.storage()).expect("it is below"));
        fs_err::create_dir_all(target.parent().expect("it has one")).expect("created");
        fs_err::copy(file, target).expect("copied");
    }
    (copy.clone(), entries(&copy).remove(0))
}

fn remove(path: &Path) {
    if path.is_dir() { fs_err::remove_dir_all(path) } else { fs_err::remove_file(path) }.expect("removed");
}

fn flip(path: &Path) {
    let mut data = fs_err::read(path).expect("read");
    let middle = data.len() / 2;
    data[middle] ^= 1;
    fs_err::write(path, data).expect("written");
}

fn last(folder: &Path) -> PathBuf {
    entries(folder).pop().expect("it is not empty")
}

/// Returns the largest backup file of shard 2 that only its newest snapshot refers to.
fn newest_file(top: &Path) -> PathBuf {
    let size = |path: &PathBuf| fs_err::metadata(path).expect("it exists").len();
    let manifests: Vec<_> =
        entries(&top.join("2/snapshots")).iter().map(|path| fs_err::read(path).expect("read")).collect();
    let is_in = |manifest: &Vec<u8>, file: &PathBuf| {
        let name = file.file_name().expect("it has one").to_string_lossy();
        hex::encode(manifest).contains(name.as_ref())
    };
    let (newest, older) = manifests.split_last().expect("there are some");
    let own = entries(&top.join("2/files")).into_iter();
    let own = own.filter(|file| is_in(newest, file) && !older.iter().any(|manifest| is_in(manifest, file)));
    own.max_by_key(size).expect("the shard has changed")
}

/// Returns the first moment that can be restored, if `verify` passes.
fn beginning(site: &Site) -> Option<String> {
    let verified = site.backup(&["verify"]);
    let ranges = verified.text.split_once("can be restored: ").map(|(_, ranges)| ranges);
    ranges.filter(|_| verified.is_ok).and_then(|it| it.split(" to ").next()).map(String::from)
}

const DESCRIPTIONS: [&str; 2] = ["cluster.json", "cluster.spare.json"];

type Loss = (&'static str, fn(&Path));

const LOSSES: [Loss; 13] = [
    ("everything", remove),
    ("the description", |top| remove(&top.join("cluster.json"))),
    ("the description and its spare", |top| DESCRIPTIONS.iter().for_each(|name| remove(&top.join(name)))),
    ("a digit of the description", |top| {
        let text = fs_err::read_to_string(top.join("cluster.json")).expect("read");
        fs_err::write(top.join("cluster.json"), text.replace("\"data_shards\":3", "\"data_shards\":2"))
            .expect("written");
    }),
    ("a bit of the progress", |top| flip(&top.join("progress.json"))),
    ("a shard and its records", |top| ["2", "expected/2"].iter().for_each(|folder| remove(&top.join(folder)))),
    ("the newest manifest", |top| remove(&last(&top.join("2/snapshots")))),
    ("the end of a manifest", |top| fs_err::write(last(&top.join("2/snapshots")), []).expect("written")),
    ("a file", |top| remove(&newest_file(top))),
    ("a bit of a file", |top| flip(&newest_file(top))),
    ("log in the middle", |top| remove(&entries(&top.join("2/log"))[2])),
    ("the end of the log", |top| remove(&last(&top.join("2/log")))),
    ("a bit of the log", |top| flip(&last(&top.join("2/log")))),
];

#[tokio::test(flavor = "multi_thread")]
async fn verify_fails_for_each_loss_until_the_next_backup_repairs_it() {
    let site = copied().await;
    let whole = site.backup(&["verify", "--restore"]);
    assert!(whole.is_ok && whole.text.contains("two snapshots give the same rows"), "{whole:?}");
    assert!(!site.backup_in(&site.storage().join("mistyped"), &["verify"]).is_ok);
    for (number, (what, lose)) in LOSSES.into_iter().enumerate() {
        let (storage, top) = duplicate(&site, &format!("copy-{number}"));
        lose(&top);
        let broken = site.backup_in(&storage, &["verify"]);
        assert!(!broken.is_ok, "without {what}: {broken:?}");
        let created = site.backup_in(&storage, &["create"]);
        assert!(created.is_ok, "without {what}: {created:?}");
        // No node has the snapshots of earlier one-off backups any more.
        let mended = site.backup_in(&storage, &["verify", "--restore"]);
        let is_promise = |line: &str| line.contains("LOST: the one-off backup of");
        let mut lost = mended.text.lines().filter(|line| line.contains("LOST"));
        let has_only_lost_moments = lost.clone().next().is_some() && lost.all(is_promise);
        assert!(mended.is_ok || has_only_lost_moments, "without {what}: {mended:?}");
        assert!(mended.text.contains("shard 2 was restored"), "without {what}, the restore is not tested: {mended:?}");
    }
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moments_are_reported_as_lost_until_their_files_are_put_back() {
    let site = copied().await;
    let (before, (_, copy)) = (beginning(&site).expect("it is whole"), duplicate(&site, "copy"));
    let folder = entries(&site.storage()).remove(0).join("2/files");
    remove(&folder);
    site.fill("later", 20).await;
    site.create();
    assert!(site.backup(&["prune", "--keep", "1h"]).is_ok);
    assert_eq!(beginning(&site), None);
    for file in entries(&copy.join("2/files")) {
        fs_err::copy(&file, folder.join(file.file_name().expect("it has one"))).expect("copied");
    }
    assert_eq!(beginning(&site), Some(before));
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_manifests_are_reported_until_they_are_put_back_or_given_up() {
    let site = copied().await;
    let (before, (_, copy)) = (beginning(&site).expect("it is whole"), duplicate(&site, "copy"));
    let shard = entries(&site.storage()).remove(0).join("2");
    let (manifests, records) = (entries(&shard.join("snapshots")), entries(&shard.with_file_name("expected/2")));
    remove(&manifests[0]);
    assert_eq!(beginning(&site), None);

    remove(&shard.join("snapshots"));
    let long_ago = std::time::SystemTime::UNIX_EPOCH;
    let age = |file: &PathBuf| fs_err::File::open(file).and_then(|it| it.file().set_modified(long_ago)).expect("ours");
    entries(&shard.join("files")).iter().for_each(age);
    site.fill("later", 20).await;
    site.create();
    assert!(site.backup(&["prune", "--keep", "1h"]).is_ok);
    assert_eq!(beginning(&site), None);
    for (kept, manifest) in entries(&copy.join("2/snapshots")).iter().zip(&manifests) {
        fs_err::copy(kept, manifest).expect("copied");
    }
    assert_eq!(beginning(&site).as_ref(), Some(&before));

    remove(&manifests[0]);
    remove(&records[0]);
    assert_eq!(beginning(&site), None, "the first one-off backup is lost");
    remove(&shard.with_file_name("kept"));
    assert!(beginning(&site) > Some(before));

    remove(&shard);
    site.create();
    assert_eq!(beginning(&site), None, "the shard's earlier moments are lost");
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_without_a_trace_is_found_by_the_period_that_must_be_kept() {
    let site = Site::start(|_| {}).await;
    site.create();
    let began = std::time::Instant::now();
    let verify = || site.backup(&["verify", "--keep", &format!("{}ms", began.elapsed().as_millis())]);
    site.fill("later", 20).await;
    // The period begins as much later as the command takes, and must still begin before the second backup.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    site.create();
    let whole = verify();
    assert!(whole.is_ok && !whole.text.contains("more moments"), "{}", whole.text);

    let top = entries(&site.storage()).remove(0);
    ["2/snapshots", "expected/2"].iter().for_each(|folder| remove(&entries(&top.join(folder))[0]));
    let promised = site.backup(&["verify"]);
    assert!(!promised.is_ok && promised.text.contains("LOST: the one-off backup of"), "{}", promised.text);
    remove(&top.join("kept"));
    let (plain, kept) = (site.backup(&["verify"]), verify());
    assert!(
        plain.is_ok && plain.text.contains("not checked: whether the backup should have more moments"),
        "{}",
        plain.text
    );
    assert!(!kept.is_ok && kept.text.contains("LOST: the moments from"), "{}", kept.text);
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_age_of_a_backup_is_measured_by_the_time_of_its_own_cluster() {
    let (site, other) = tokio::join!(Site::start(|_| {}), Site::start(|_| {}));
    site.create();
    let began = std::time::Instant::now();
    let verify = |asked: &Site, words: &[&str]| {
        let keep = format!("{}ms", began.elapsed().as_millis());
        asked.backup_in(&site.storage(), &[&["verify", "--keep", &keep], words].concat())
    };
    let assert_fails =
        |printed: Printed, why: &str| assert!(!printed.is_ok && printed.text.contains(why), "{printed:?}");
    // The period begins as much later as the command takes, and must still begin before the second backup.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    site.create();
    let whole = verify(&site, &[]);
    assert!(whole.is_ok && !whole.text.contains("not checked"), "{whole:?}");

    site.set_time_ahead(0..=3).await;
    let trusted = verify(&site, &["--trust-clocks"]);
    assert!(trusted.is_ok && trusted.text.contains("not checked: whether the cluster's time"), "{trusted:?}");
    assert_fails(verify(&site, &[]), "the backup has stopped");
    assert_fails(verify(&other, &[]), "this is not the backup of the cluster at --address");
    let address = other.node.server().node_status().peer_address;
    other.node.shutdown().await;
    assert_fails(verify(&site, &["--address", &address]), "--keep needs the cluster's time");

    site.create();
    assert_fails(verify(&site, &["--trust-clocks"]), "is later than now");
    let whole = verify(&site, &[]);
    assert!(whole.is_ok, "{whole:?}");
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_another_cluster_are_found_even_without_a_checksum() {
    let (site, other) = tokio::join!(Site::start(|_| {}), Site::start(|config| config.cluster_id = "other".into()));
    [&site, &other].into_iter().for_each(Site::create);
    let of_other = entries(&other.storage()).remove(0);
    for name in ["cluster.json", "progress.json"] {
        let (storage, top) = duplicate(&site, name);
        remove(&top.join("cluster.spare.json"));
        fs_err::copy(of_other.join(name), top.join(name)).expect("copied");
        let refused = site.backup_in(&storage, &["verify"]);
        assert!(
            !refused.is_ok && refused.text.contains(&format!("{name} is missing, damaged or another")),
            "{refused:?}"
        );
    }

    let (storage, top) = duplicate(&site, "of-0.3.0");
    let mut old: serde_json::Value =
        serde_json::from_slice(&fs_err::read(of_other.join("progress.json")).expect("read")).expect("JSON");
    old.as_object_mut().and_then(|fields| fields.remove("checksum")).expect("it has one");
    fs_err::write(top.join("progress.json"), old.to_string()).expect("written");
    let refused = site.backup_in(&storage, &["verify"]);
    assert!(!refused.is_ok && refused.text.contains("progress.json is missing, damaged or another"), "{refused:?}");

    let [description, spare] = DESCRIPTIONS.map(|name| entries(&site.storage())[0].join(name));
    remove(&spare);
    let write_as_0_3_0 = |name: &str| {
        let json = serde_json::json!({ "format": 1, "cluster_id": name, "data_shards": 3, "records_gaps": true });
        fs_err::write(&description, json.to_string()).expect("written");
    };
    write_as_0_3_0(&site.node.server().status().await.cluster_id);
    assert!(site.backup(&["verify"]).is_ok);
    write_as_0_3_0("other");
    for command in [&["verify"][..], &["restore", "--config", &site.write_config("restored").1]] {
        let refused = site.backup(&[command, &["--cluster", "other"]].concat());
        assert!(!refused.is_ok && refused.text.contains("the data is that of"), "{refused:?}");
    }
    site.create();
    assert!(site.backup(&["verify"]).is_ok && fs_err::read_to_string(&description).expect("read").contains("checksum"));
    tokio::join!(site.node.shutdown(), other.node.shutdown());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manifest_is_expected_again_after_its_record_is_lost_and_until_it_is_pruned() {
    let site = copied().await;
    let top = entries(&site.storage()).remove(0);
    let names = |folder| Vec::from_iter(entries(&top.join(folder)).iter().map(|it| it.file_name().map(OsString::from)));
    remove(&top.join("expected/2"));
    site.fill("later", 20).await;
    site.create();
    assert_eq!((names("expected/2").len(), names("expected/2")), (4, names("2/snapshots")));
    assert!(site.backup(&["prune", "--keep", "1ms"]).is_ok);
    assert_eq!((names("expected/2").len(), names("expected/2")), (1, names("2/snapshots")));
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_that_no_manifest_names_is_not_reused() {
    let site = copied().await;
    let shard = entries(&site.storage()).remove(0).join("2");
    let objects = [entries(&shard.join("snapshots")), entries(&shard.join("files"))].concat();
    objects.iter().filter(|path| fs_err::metadata(path).is_ok_and(|it| it.len() > 0)).for_each(|path| flip(path));
    site.create();
    let restored = site.backup(&["restore", "--config", &site.write_config("restored").1]);
    assert!(restored.is_ok, "{restored:?}");
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_does_not_stand_in_for_a_snapshot() {
    let site = copied().await;
    let shard = entries(&site.storage()).remove(0).join("2");
    let second = entries(&shard.join("snapshots")).remove(1);
    fs_err::write(&second, []).expect("written");
    entries(&shard.join("log")).iter().for_each(|segment| flip(segment));
    site.create();
    assert!(second.exists());
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_skips_a_damaged_snapshot_but_never_silently_picks_an_earlier_time() {
    let site = copied().await;
    let (storage, top) = duplicate(&site, "damaged");
    flip(&newest_file(&top));
    let (config, path) = site.write_config("restored");
    let restored = site.backup_in(&storage, &["restore", "--config", &path]);
    assert!(restored.is_ok && restored.text.contains("is damaged"), "{restored:?}");
    let node = Node::start(config).await.expect("it starts");
    for number in 0..20 {
        assert!(exists(&node, &site.namespace.id, &format!("third-{number}")).await);
    }
    node.shutdown().await;

    let (storage, top) = duplicate(&site, "cut");
    remove(&last(&top.join("2/log")));
    let path = site.write_config("earlier").1;
    let refused = site.backup_in(&storage, &["restore", "--config", &path]);
    assert!(!refused.is_ok && refused.text.contains("has lost the entries"), "{refused:?}");
    let latest = refused.text.split_whitespace().last().expect("it names the moments that are left");
    assert!(site.backup_in(&storage, &["restore", "--config", &path, "--to", latest]).is_ok);

    remove(&top.join("progress.json"));
    let refused = site.backup_in(&storage, &["restore", "--config", &site.write_config("unknown").1]);
    assert!(!refused.is_ok && refused.text.contains("--to can be"), "{refused:?}");
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_warns_of_the_changes_that_an_interrupted_copy_has_left() {
    let site = Site::start(|_| {}).await;
    site.create();
    let (_, early) = duplicate(&site, "early");
    site.fill("later", 20).await;
    site.create();
    let warns = |name| {
        let restored = site.backup(&["restore", "--config", &site.write_config(name).1]);
        assert!(restored.is_ok, "{restored:?}");
        restored.text.contains("some shards have later changes")
    };
    assert!(!warns("whole"));
    let top = entries(&site.storage()).remove(0);
    fs_err::copy(early.join("progress.json"), top.join("progress.json")).expect("copied");
    let copied_before = entries(&early.join("2/log")).len();
    entries(&top.join("2/log"))[copied_before..].iter().for_each(|segment| remove(segment));
    assert!(warns("interrupted"));
    let json: serde_json::Value = serde_json::from_str(&site.backup(&["verify", "--json"]).text).expect("JSON");
    assert!(json[0]["later_changes_until"].is_string() && json[0]["latest_moment_checked"] == true, "{json}");
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_after_a_split_is_reported_and_keeps_the_earlier_backup_from_being_pruned() {
    let site = Site::start(|config| config.data_shards = 1).await;
    site.fill("before", 5).await;
    site.create();
    let description = || fs_err::read_to_string(entries(&site.storage())[0].join("cluster.json")).expect("read");
    let (_, early) = duplicate(&site, "early");
    let mut split = Command::new(env!("CARGO_BIN_EXE_everstep"));
    split.args(["cluster", "shards", "2", "--address", &site.node.server().node_status().peer_address]);
    assert!(tokio::task::block_in_place(|| split.output()).expect("it runs").status.success());
    let is_dropped = async || site.node.server().groups.group(1).is_none();
    testkit::until("the parent is dropped", crate::in_process::TIMEOUT, is_dropped).await;
    site.fill("after", 5).await;
    site.create();
    assert!(description().contains("\"data_shards\":3"), "version 0.3.0 would overwrite {}", description());

    // New shards have no snapshots at first.
    let (storage, top) = duplicate(&site, "old-description");
    ["2/snapshots", "cluster.spare.json"].iter().for_each(|path| remove(&top.join(path)));
    for name in ["cluster.json", "progress.json"] {
        fs_err::copy(early.join(name), top.join(name)).expect("copied");
        for command in [&["verify"][..], &["restore", "--config", &site.write_config("restored").1]] {
            let refused = site.backup_in(&storage, command);
            assert!(!refused.is_ok && refused.text.contains("is from before a split"), "{name}: {refused:?}");
        }
    }
    for name in DESCRIPTIONS {
        let (storage, top) = duplicate(&site, name);
        fs_err::write(top.join(name), r#"{"format":1,"cluster_id":"by 0.2.0","data_shards":2}"#).expect("written");
        let refused = site.backup_in(&storage, &["verify"]);
        assert!(
            !refused.is_ok && refused.text.contains(&format!("{name} is missing, damaged or outdated")),
            "{refused:?}"
        );
        for command in
            [&["restore", "--config", &site.write_config(&name.replace('.', "-")).1][..], &["create"], &["verify"]]
        {
            let printed = site.backup_in(&storage, command);
            assert!(printed.is_ok, "{printed:?}");
        }
    }

    let losses: [fn(&Path); 2] = [|top| flip(&newest_file(top)), |top| flip(&last(&top.join("2/log")))];
    for (number, lose) in losses.into_iter().enumerate() {
        let (storage, top) = duplicate(&site, &format!("copy-{number}"));
        lose(&top);
        let pruned = site.backup_in(&storage, &["prune", "--keep", "1ms"]);
        assert!(pruned.is_ok && pruned.text.contains("is damaged"), "{pruned:?}");
        let verified = site.backup_in(&storage, &["verify"]);
        assert!(verified.text.contains("can be restored: "), "{verified:?}");
    }
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_commands_keep_two_clusters_in_one_storage_apart() {
    let (site, other) = (copied().await, Site::start(|_| {}).await);
    let own = entries(&site.storage()).remove(0);
    let uuid = own.file_name().expect("it has one").to_string_lossy().into_owned();
    assert!(other.backup_in(&site.storage(), &["create"]).is_ok);
    let before = files(&site.storage());
    for words in [&["--keep", "1ms"][..], &["--keep", "30", "--cluster", &uuid]] {
        assert!(!site.backup(&[&["prune"], words].concat()).is_ok, "{words:?}");
    }
    assert!(
        site.backup(&["prune", "--keep", "1ms", "--cluster", &uuid, "--dry-run"]).text.contains("would be removed")
    );
    assert_eq!(files(&site.storage()), before);
    assert!(site.backup(&["prune", "--keep", "1ms", "--cluster", &uuid]).is_ok);
    let removed: Vec<_> = before.iter().filter(|file| !file.exists()).collect();
    assert!(!removed.is_empty() && removed.iter().all(|file| file.starts_with(&own)), "{removed:?}");
    assert!(site.backup(&["verify", "--restore"]).is_ok);

    DESCRIPTIONS.iter().for_each(|name| remove(&own.join(name)));
    let refused = site.backup(&["restore", "--config", &site.write_config("restored").1]);
    assert!(!refused.is_ok && refused.text.contains("several clusters"), "{refused:?}");
    assert!(site.backup(&["delete", "--cluster", &uuid, "--yes"]).is_ok && !own.exists());
    assert!(site.backup(&["verify"]).is_ok);
    tokio::join!(site.node.shutdown(), other.node.shutdown());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_not_continued_after_a_node_is_rolled_back_to_a_disk_copy() {
    let Site { node, namespace, directory } = copied().await;
    node.shutdown().await;
    let (data, copy) = (directory.path().join("data"), directory.path().join("copy"));
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().expect("it runs").success());
    let mut site = Site { node: Node::start(config(data)).await.expect("it starts"), namespace, directory };
    site.fill("undone", 20).await;
    site.create();
    site.node.shutdown().await;

    site.node = Node::start(config(copy)).await.expect("it starts");
    for (name, count) in [("fewer", 1), ("more", 200)] {
        site.fill(name, count).await;
        let refused = site.backup(&["create"]);
        assert!(!refused.is_ok && refused.text.contains("has gone back to earlier data"), "{refused:?}");
    }
    assert!(site.backup(&["verify", "--restore"]).is_ok);
    site.node.shutdown().await;
}
