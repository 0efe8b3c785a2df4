//! Tests backups whose snapshots come from a version before 0.4.0, which may have hashed a damaged file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use everstep::backup::{Copies, Source, Storage, select};
use everstep::node::Node;
use everstep::tls::Connector;
use everstep_storage::FileHash;
use proto::Message;
use proto::everstep::peer::v1::SnapshotManifest;

use super::{Site, entries, exists};

fn manifests(site: &Site, shard: u32) -> Vec<PathBuf> {
    let all = entries(&site.storage()).into_iter().flat_map(|top| entries(&top.join(format!("{shard}/snapshots"))));
    all.filter(|path| !path.to_string_lossy().contains('#')).collect()
}

fn read(path: &Path) -> SnapshotManifest {
    SnapshotManifest::decode(fs_err::read(path).expect("read").as_slice()).expect("a manifest")
}

fn make_unchecked(site: &Site) {
    for path in (0..=1).flat_map(|shard| manifests(site, shard)) {
        fs_err::write(&path, SnapshotManifest { is_checked: false, ..read(&path) }.encode_to_vec()).expect("written");
    }
}

fn newest_are_checked(site: &Site) -> bool {
    (0..=1).all(|shard| manifests(site, shard).last().is_some_and(|path| read(path).is_checked))
}

/// Gives a snapshot a damaged table with a matching hash.
fn damage(path: &Path) {
    let (mut manifest, files) = (read(path), path.ancestors().nth(2).expect("the shard's folder").join("files"));
    let table = manifest.files.iter_mut().rfind(|file| file.name.ends_with(".sst")).expect("it has rows");
    let mut data = fs_err::read(files.join(hex::encode(&table.hash))).expect("read");
    data[10] ^= 1;
    let mut hash = FileHash::new(table.hash_function());
    hash.update(&data);
    table.hash = hash.finish().to_vec().into();
    fs_err::write(files.join(hex::encode(&table.hash)), data).expect("written");
    fs_err::write(path, manifest.encode_to_vec()).expect("written");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_behind_a_matching_hash_is_reported_and_justifies_no_pruning() {
    let site = Site::start(|config| config.data_shards = 1).await;
    for round in ["first", "second", "third"] {
        site.fill(round, 5).await;
        site.create();
    }
    make_unchecked(&site);
    assert!(site.backup(&["verify"]).is_ok);

    let snapshots = manifests(&site, 1);
    snapshots[1..].iter().for_each(|path| damage(path));
    let verified = site.backup(&["verify"]);
    assert!(!verified.is_ok && verified.text.matches("LOST: ").count() == 2, "{verified:?}");
    let storage = Arc::new(Storage::open(&site.storage().to_string_lossy()).expect("it exists"));
    let source = Source::new(Connector::default(), vec![site.node.server().node_status().peer_address]);
    let copies = Copies::open(&storage, &source, u64::MAX).await.expect("the cluster answers");
    let latest = select(&storage, None).await.expect("it has one cluster").latest().expect("it has snapshots");
    let checked = copies.check_old_snapshots(latest, site.directory.path()).await;
    assert!(
        checked.is_err_and(|error| error.to_string().contains("has copied a damaged file")),
        "`create` would succeed"
    );
    assert!(site.backup(&["prune", "--keep", "1ms"]).is_ok && snapshots[0].exists());
    let (config, path) = site.write_config("restored");
    let restored = site.backup(&["restore", "--config", &path]);
    assert!(restored.is_ok && restored.text.contains("is damaged"), "{restored:?}");
    let node = Node::start(config).await.expect("it starts");
    assert!(exists(&node, &site.namespace.id, "third-4").await);

    site.create();
    assert!(newest_are_checked(&site), "although nothing has changed");
    assert!(site.backup(&["prune", "--keep", "1ms"]).is_ok && site.backup(&["verify"]).is_ok);
    tokio::join!(node.shutdown(), site.node.shutdown());
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_a_manifest_without_a_checksum_is_blamed_on_it_and_passed_over() {
    let site = Site::start(|config| config.data_shards = 1).await;
    for name in ["first", "second"] {
        site.fill(name, 3).await;
        site.create();
    }
    make_unchecked(&site);
    let path = manifests(&site, 1).pop().expect("there are two");
    let (whole, name) = (read(&path), path.file_name().expect("it has one").to_string_lossy());
    for field in ["name", "size", "hash function"] {
        let mut manifest = whole.clone();
        let file = manifest.files.iter_mut().find(|file| file.name == "CURRENT").expect("RocksDB has it");
        match field {
            "name" => file.name = "CTRRENT".into(),
            "size" => file.size += 1,
            _ => file.hash_function ^= 1,
        }
        fs_err::write(&path, manifest.encode_to_vec()).expect("written");
        let verified = site.backup(&["verify"]);
        assert!(
            verified.text.contains(&format!("{name} is damaged")) && !verified.text.contains("files/"),
            "{verified:?}"
        );
        let restored = site.backup(&["restore", "--config", &site.write_config(field).1]);
        assert!(restored.is_ok, "{restored:?}");
    }

    let (membership, terms) = ("damaged".into(), "damaged".into());
    fs_err::write(&path, SnapshotManifest { membership, terms, ..whole }.encode_to_vec()).expect("written");
    let (config, path) = site.write_config("unused");
    let restored = site.backup(&["restore", "--config", &path]);
    assert!(
        restored.is_ok && !restored.text.contains("is damaged"),
        "a restore reads both from the rows: {restored:?}"
    );
    let node = Node::start(config).await.expect("it starts");
    assert!(exists(&node, &site.namespace.id, "second-2").await);
    tokio::join!(node.shutdown(), site.node.shutdown());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchecked_snapshot_does_not_stand_in_for_an_incomplete_one() {
    let site = Site::start(|config| config.data_shards = 1).await;
    for name in ["first", "second"] {
        site.fill(name, 3).await;
        site.create();
    }
    make_unchecked(&site);
    let snapshots = manifests(&site, 1);
    damage(&snapshots[0]);
    fs_err::write(&snapshots[1], []).expect("written");
    site.create();
    assert!(snapshots[1].exists());
    site.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continuous_backup_replaces_them_long_before_the_next_snapshot_is_due() {
    let site = Site::start(|config| {
        config.backup.storage = Some(config.data_dir.with_file_name("backup").to_string_lossy().into());
        (config.backup.log_every, config.data_shards) = (Duration::from_secs(1), 1);
    })
    .await;
    let copied = || testkit::until("new snapshots", crate::in_process::TIMEOUT, async || newest_are_checked(&site));
    copied().await;
    make_unchecked(&site);
    copied().await;
    site.node.shutdown().await;
}
