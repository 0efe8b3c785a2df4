//! Tests standby clusters of one node: planned and forced promotions, and what each of them refuses.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use everstep::backup::{RestoreOptions, Storage, Succeeded, claim_for_recovery, restore};
use everstep::cluster::{ReadOnly, Target};
use everstep::config::{Config, NamespaceSeed};
use everstep::node::Node;
use tokio::time::sleep;

use super::{Printed, config, entries, exists};
use crate::in_process::{soon, start};
use crate::members::until;
use crate::restarts;

pub(super) fn site(directory: &Path, name: &str) -> Config {
    let mut config = config(directory.join(name));
    config.backup.storage = Some(directory.join("backup").to_string_lossy().into());
    config.backup.log_every = Duration::from_secs(1);
    // A lease takes a minute to end, so the cluster simulation tests it.
    config.backup.lease = false;
    config
}

fn everstep(node: &Node, line: &str) -> Printed {
    let mut command = Command::new(env!("CARGO_BIN_EXE_everstep"));
    command.args(line.split(' ')).env("EVERSTEP_PEER_ADDRESS", node.server().node_status().peer_address);
    let output = tokio::task::block_in_place(|| command.output()).expect("the command runs");
    Printed {
        is_ok: output.status.success(),
        text: String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into(),
    }
}

#[track_caller]
pub(super) fn expect(node: &Node, line: &str, is_ok: bool, text: &str) {
    let printed = everstep(node, line);
    assert!(printed.is_ok == is_ok && printed.text.contains(text), "{line}: {printed:?}");
}

/// Returns the error if the start is refused.
pub(super) async fn start_workflow(node: &Node, workflow_id: &str) -> Result<(), String> {
    let namespace = node.namespaces().by_name("default").await.expect("it exists");
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id };
    node.router()
        .propose(target, start(&namespace, workflow_id), soon())
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

pub(super) async fn has(node: &Node, workflow_id: &str) -> bool {
    exists(node, &node.namespaces().by_name("default").await.expect("it exists").id, workflow_id).await
}

/// Fills a site's data directory from the backup of `primary`, as soon as that has one.
async fn fill(primary: &Node, config: &Config, standby: bool) {
    let can_restore = |node: &proto::everstep::admin::v1::NodeStatus| node.backup.iter().any(|backup| backup.time > 0);
    until(primary, "there is a backup", |status| status.nodes.iter().any(can_restore)).await;
    let storage = Storage::open_existing(config.backup.storage.as_deref().expect("it is set")).expect("it exists");
    restore(&storage, RestoreOptions { standby, ..RestoreOptions::default() }, config).await.expect("restored");
}

async fn standby_of(primary: &Node, config: Config) -> Node {
    fill(primary, &config, true).await;
    Node::start(config).await.expect("it starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_switch_and_the_switch_back_lose_nothing() {
    let directory = testkit::tempdir();
    let first = Node::start(site(directory.path(), "first")).await.expect("it starts");
    let second = standby_of(&first, site(directory.path(), "second")).await;
    expect(&second, "cluster scrub", true, "shard 1: equal");
    let rival = standby_of(&first, site(directory.path(), "rival")).await;
    assert!(start_workflow(&second, "early").await.is_err_and(|error| error.contains("is a standby")));
    expect(&first, "standby promote", false, "no standby");
    expect(&second, "cluster seal", false, "is a standby");
    expect(&first, "cluster seal", true, "is sealed");
    expect(&first, "cluster unseal", true, "is unsealed");
    start_workflow(&first, "one").await.expect("it is unsealed");
    expect(&first, "cluster seal", true, "is sealed");
    assert!(
        start_workflow(&first, "late").await.is_err_and(|error| error.contains("is sealed"))
            && has(&first, "one").await
    );

    expect(&second, "standby promote", true, "has all writes");
    start_workflow(&second, "two").await.expect("it is promoted");
    expect(&second, "standby promote", false, "promoted already");
    expect(&rival, "standby promote --force --yes", false, "was promoted already");
    expect(&first, "cluster unseal", false, "was promoted");
    let (copy, uuid) = (site(directory.path(), "copy"), first.router().directory.uuid());
    let storage = Storage::open_existing(copy.backup.storage.as_deref().expect("it is set")).expect("it exists");
    let verify = format!("backup verify --storage {storage} --cluster {}", uuid.as_deref().expect("it has one"));
    expect(&first, &verify, true, "note: a standby");
    expect(&first, &format!("{verify} --keep 1s"), false, "lacks all changes since a standby");
    let options = |frozen| RestoreOptions { cluster: uuid.as_deref(), frozen, ..Default::default() };
    let second_writer = restore(&storage, options(false), &copy).await;
    assert!(second_writer.is_err_and(|error| error.to_string().contains("took this cluster's place")));
    let restored = restore(&storage, options(true), &copy).await;
    assert_eq!(restored.expect("it has a backup").successor.ok(), Some(second.router().directory.uuid()));

    let third = standby_of(&second, site(directory.path(), "third")).await;
    start_workflow(&second, "three").await.expect("it is the primary");
    expect(&second, "cluster seal", true, "is sealed");
    expect(&third, "standby promote", true, "has all writes");
    for (workflow_id, is_there) in [("early", false), ("one", true), ("late", false), ("two", true), ("three", true)] {
        assert_eq!(has(&third, workflow_id).await, is_there, "{workflow_id}");
    }
    futures::future::join_all([first, second, rival, third].map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_returns_after_a_forced_promotion_is_sealed() {
    let directory = testkit::tempdir();
    let (storage, aside) = (directory.path().join("backup"), directory.path().join("aside"));
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    let mut config = site(directory.path(), "standby");
    fill(&primary, &config, true).await;
    config.backup.storage = None;
    config.bootstrap.namespaces.push(NamespaceSeed::named("own"));
    let standby = Node::start(config).await.expect("it starts");
    // A namespace that has to wait for the promotion does not keep the standby from serving reads.
    let address = standby.api_address().to_string();
    restarts::until("the standby serves", async || restarts::serves(&address).await).await;
    start_workflow(&primary, "order").await.expect("it is the primary");
    let deadline = soon();
    while !has(&standby, "order").await {
        assert!(tokio::time::Instant::now() < deadline, "the standby does not follow");
        sleep(Duration::from_millis(50)).await;
    }
    primary.shutdown().await;
    fs_err::rename(&storage, &aside).expect("the storage is lost too");
    expect(&standby, "standby promote --force --fenced --yes", true, "could NOT be told");
    start_workflow(&standby, "next").await.expect("it is promoted");
    let rows = standby.router().read(Target::Shard(1), soon()).await.expect("it leads");
    assert!(statemachine::tables::shard_row(&rows).is_ok_and(|row| row.lost_at > 0), "workers' caches are distrusted");
    drop(rows);
    until(&standby, "it tries the storage again", |status| status.nodes[0].standby_error.contains("told")).await;
    expect(&standby, "cluster status", false, "the old primary cannot be told");

    fs_err::rename(&aside, &storage).expect("the storage is back");
    until(&standby, "it tells the primary", |status| {
        status.standby.iter().flat_map(|it| &it.row).any(|row| row.is_fenced)
    })
    .await;
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    assert_eq!(primary.router().directory.read_only(), Some(ReadOnly::Sealed));
    futures::future::join_all([primary, standby].map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_stops_a_standby_and_a_restore_of_a_sealed_cluster_accepts_writes() {
    let directory = testkit::tempdir();
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    let (standby, restored) = (site(directory.path(), "standby"), site(directory.path(), "restored"));
    fill(&primary, &standby, true).await;
    expect(&primary, "cluster seal", true, "is sealed");
    let sealed = everstep::cluster::now();
    until(&primary, "the seal is copied", |status| status.nodes[0].backup.iter().any(|backup| backup.time > sealed))
        .await;
    fill(&primary, &restored, false).await;
    primary.shutdown().await;
    let log = entries(&directory.path().join("backup"))[0].join("1/log");
    entries(&log).iter().for_each(|segment| fs_err::remove_file(segment).expect("it is lost"));

    let standby = Node::start(standby).await.expect("it starts");
    until(&standby, "it finds the gap", |status| status.nodes[0].standby_error.contains("lacks log entry")).await;
    expect(&standby, "standby status", false, "shard 1: the primary's backup lacks log entry");
    let restored = Node::start(restored).await.expect("it starts");
    start_workflow(&restored, "order").await.expect("the seal was that of the original");
    futures::future::join_all([standby, restored].map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_announced_when_no_rollback_can_end_it() {
    let directory = testkit::tempdir();
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/formats/format-3.tar.xz");
    assert!(
        Command::new("tar").args(["-xf", released]).current_dir(directory.path()).status().expect("it runs").success()
    );
    let mut config = site(directory.path(), "data/node-1");
    (config.cluster_id, config.backup.lease) = ("dev-b07b6d9b-4b30-4603-8232-043f3551887b".into(), true);
    let primary = Node::start(config.clone()).await.expect("it starts");
    let standby = standby_of(&primary, site(directory.path(), "standby")).await;
    let lease = entries(&directory.path().join("backup"))[0].join("claims/lease");
    until(&primary, "it has a lease", |status| status.nodes[0].fencing.iter().any(|its| its.lease_left.is_some()))
        .await;
    assert_eq!(primary.server().do_all_need_the_lease(), None);
    expect(&primary, "cluster upgrade", true, "format");
    restarts::until("the lease is announced", async || lease.exists()).await;
    standby.shutdown().await;
    expect(&primary, "standby remove", true, "the standby is removed");
    assert!(!lease.exists() && primary.server().fencing().lease_left.is_none());
    primary.shutdown().await;
}

/// Makes the storage's path lead to another directory, as mounting or unmounting a share does.
fn mount(directory: &Path, name: &str) {
    fs_err::create_dir_all(directory.join(name)).expect("a directory");
    std::os::unix::fs::symlink(name, directory.join("next")).expect("a link");
    fs_err::rename(directory.join("next"), directory.join("backup")).expect("it is replaced");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_remembers_its_successor_until_it_is_unsealed_by_force() {
    let directory = testkit::tempdir();
    mount(directory.path(), "share");
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    let standby = standby_of(&primary, site(directory.path(), "standby")).await;
    until(&primary, "it knows of the standby", |status| status.nodes[0].fencing.iter().any(|its| its.has_standby))
        .await;
    standby.shutdown().await;
    expect(&primary, "cluster seal", true, "is sealed");
    primary.shutdown().await;
    mount(directory.path(), "empty");
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    expect(&primary, "cluster unseal", false, "lacks the record of this seal");
    expect(&primary, "cluster unseal --force", false, "not the storage that the standbys follow");
    primary.shutdown().await;

    mount(directory.path(), "share");
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    let standby = Node::start(site(directory.path(), "standby")).await.expect("it starts");
    expect(&standby, "standby promote", true, "has all writes");
    until(&primary, "it learns of the promotion", |status| !status.successor.is_empty()).await;
    futures::future::join_all([primary, standby].map(Node::shutdown)).await;

    mount(directory.path(), "empty");
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    expect(&primary, "cluster unseal", false, "was promoted");
    expect(&primary, "cluster unseal --force", true, "if that cluster serves, it runs the same workflows");
    primary.shutdown().await;

    mount(directory.path(), "share");
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    assert_eq!(primary.router().directory.read_only(), Some(ReadOnly::Sealed), "the claim is back");
    expect(&primary, "cluster unseal --force", true, "if that cluster serves, it runs the same workflows");
    primary.shutdown().await;
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    start_workflow(&primary, "order").await.expect("the claim is erased");
    primary.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_and_a_promotion_exclude_each_other() {
    let directory = testkit::tempdir();
    let storage = directory.path().join("backup");
    let primary = Node::start(site(directory.path(), "primary")).await.expect("it starts");
    let standby = standby_of(&primary, site(directory.path(), "standby")).await;
    let uuid = primary.router().directory.uuid().expect("it has one");
    primary.shutdown().await;
    let own = proto::everstep::admin::v1::Survey { node_id: 1, uuid: uuid.clone(), ..Default::default() };
    let recover = async || claim_for_recovery(&storage.to_string_lossy(), &own, &[1], 0).await;
    for _ in 0..2 {
        recover().await.expect("no standby was promoted");
    }
    let (copy, stored) = (site(directory.path(), "copy"), Storage::open_existing(&storage.to_string_lossy()));
    let second_writer = restore(&stored.expect("it exists"), RestoreOptions::default(), &copy).await;
    assert!(second_writer.is_err_and(|error| error.to_string().contains("a recovered cluster took")));
    until(&standby, "it learns of it", |status| status.nodes[0].standby_error.contains("was recovered")).await;
    expect(&standby, "standby promote --force --yes", false, "was recovered");
    fs_err::remove_file(storage.join(&uuid).join("claims/0000000001")).expect("the recovered cluster is lost");
    expect(&standby, "standby promote --force --fenced --yes", true, "seals itself");
    assert!(recover().await.is_err_and(|error| error.is::<Succeeded>()));
    standby.shutdown().await;
}
