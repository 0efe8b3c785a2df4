//! Tests an encrypted backup through its life, with the operator's commands as real processes.

use std::path::Path;

use everstep::config::Config;
use everstep::node::Node;

use super::standby::{expect, has, site, start_workflow};
use super::{entries, files};
use crate::members::until;
use crate::restarts;

const WORKFLOW_ID: &str = "the-secret-order";

async fn until_copied(node: &Node) {
    let begun = everstep::cluster::now();
    until(node, "it is copied", |status| status.nodes[0].backup.iter().any(|backup| backup.time > begun)).await;
}

/// Returns whether a file shows any of the secrets. Log segments are compressed, so gzip's magic number counts too.
fn reveals(storage: &Path, secrets: &[&[u8]]) -> bool {
    files(storage).iter().flat_map(fs_err::read).any(|data| {
        data.starts_with(&[0x1f, 0x8b])
            || secrets.iter().any(|secret| data.windows(secret.len()).any(|part| part == *secret))
    })
}

/// Saves a configuration, and returns the flag that names it.
fn saved(config: &Config) -> String {
    let path = config.data_dir.with_extension("toml");
    fs_err::write(&path, config.to_toml().expect("it can be written")).expect("written");
    format!("--config {}", path.display())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_hides_its_data_and_serves_restores_and_a_standby_across_a_rotation() {
    let directory = testkit::tempdir();
    let [storage, plain, old, new] = ["backup", "plain", "old.key", "new.key"].map(|name| directory.path().join(name));
    let keyed = |name, key: &Path| {
        let mut config = site(directory.path(), name);
        (config.data_shards, config.backup.key_files) = (1, vec![key.into()]);
        config
    };
    let at = format!("--storage {}", storage.display());
    let [with_old, with_new] = [&old, &new].map(|key| format!("{at} --key-file {}", key.display()));
    fs_err::write(&old, "0123456789abcdef".repeat(4)).expect("written");
    let primary = Node::start(keyed("primary", &old)).await.expect("it starts");
    let run = |line: String, is_ok, text| expect(&primary, &line, is_ok, text);
    start_workflow(&primary, WORKFLOW_ID).await.expect("it is the primary");
    until_copied(&primary).await;
    run(format!("backup create --storage {}", plain.display()), true, "can be restored");
    let token_key = primary.router().directory.cluster().expect("it has started").token_key.clone();
    assert!(reveals(&plain, &[]) && !reveals(&storage, &[WORKFLOW_ID.as_bytes(), &token_key, b"rocksdb."]));

    run(format!("encryption new-key {}", new.display()), true, "has the new key");
    for command in ["list", "verify", "prune --keep 1ms", "create"] {
        run(format!("backup {command} {at}"), false, "no key file was given");
        run(format!("backup {command} {with_new}"), false, "wrong key");
    }
    run(format!("backup create --storage {} --key-file {}", plain.display(), new.display()), false, "unencrypted data");
    let follower = keyed("standby", &new);
    run(format!("standby create {with_old} {}", saved(&follower)), false, "backup.key_files");
    run(format!("encryption add-key {} {with_old}", new.display()), true, "is added");
    run(format!("encryption remove-key {} {with_old}", old.display()), false, "give one that stays");
    run(format!("encryption remove-key {} {with_new}", old.display()), true, "is removed");
    run(format!("backup verify {with_old}"), false, "wrong key");
    run(format!("backup verify --restore {with_new}"), true, "");

    // A node that will encrypt its own backup starts from a plain one.
    let mut copy = keyed("copy", &new);
    copy.backup.source_key_files = Some(Vec::new());
    run(format!("backup restore --frozen --storage {} {}", plain.display(), saved(&copy)), true, "was restored");
    let restored = super::config(directory.path().join("restored"));
    run(format!("backup restore --frozen {with_new} {}", saved(&restored)), true, "was restored");
    let restored = Node::start(restored).await.expect("it starts");
    assert!(has(&restored, WORKFLOW_ID).await);

    run(format!("standby create {at} {}", saved(&follower)), true, "The standby has");
    let standby = Node::start(follower).await.expect("it starts");
    start_workflow(&primary, "later").await.expect("it is the primary");
    restarts::until("the standby follows", async || has(&standby, "later").await).await;
    run("cluster seal".into(), true, "is sealed");
    expect(&standby, "standby promote", true, "has all writes");
    let uuid = primary.router().directory.uuid().expect("it has started");
    primary.shutdown().await;

    let segment = entries(&storage.join(&uuid).join("1/log")).remove(0);
    let mut data = fs_err::read(&segment).expect("it exists");
    *data.last_mut().expect("it has a tag") ^= 1;
    fs_err::write(&segment, data).expect("written");
    let named = format!("{} is damaged", segment.file_name().expect("a file").display());
    expect(&standby, &format!("backup verify --cluster {uuid} {with_new}"), false, &named);
    futures::future::join_all([restored, standby].map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_another_data_key_fails_the_backup_until_it_is_deleted() {
    let directory = testkit::tempdir();
    let [storage, other, key] = ["backup", "other", "key"].map(|name| directory.path().join(name));
    fs_err::write(&key, "0123456789abcdef".repeat(4)).expect("written");
    let mut config = site(directory.path(), "primary");
    (config.data_shards, config.backup.key_files) = (1, vec![key.clone()]);
    let node = Node::start(config.clone()).await.expect("it starts");
    until_copied(&node).await;
    expect(&node, &format!("backup create --storage {} --key-file {}", other.display(), key.display()), true, "");
    let folder = format!("{}/1/files", node.router().directory.uuid().expect("it has started"));
    node.shutdown().await;

    let foreign = storage.join(&folder).join("00");
    fs_err::copy(entries(&other.join(&folder)).remove(0), &foreign).expect("copied");
    let node = Node::start(config).await.expect("it starts");
    let status = || node.server().node_status().backup.unwrap_or_default();
    restarts::until("the failure shows", async || status().error.contains("was encrypted with the data key")).await;
    assert_eq!(status().time, 0);
    fs_err::remove_file(foreign).expect("removed");
    restarts::until("the backup works again", async || status().error.is_empty() && status().time > 0).await;
    node.shutdown().await;
}
