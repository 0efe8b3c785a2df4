//! Tests `everstep cluster shards` as operators use it. The cluster simulation tests splits under load and faults.

use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use serde_json::Value;
use tokio::process::Command;

use crate::in_process::{TIMEOUT, configs};

#[tokio::test(flavor = "multi_thread")]
async fn splits_are_rehearsed_made_and_canceled() {
    let directory = testkit::tempdir();
    let mut configs = configs(directory.path());
    configs[2].memory_bytes = 512 << 20;
    let address = configs[1].listen.peer.to_string();
    let nodes = try_join_all(configs.into_iter().map(Node::start)).await.expect("three nodes start");
    let cluster = async |words: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_everstep"));
        command.arg("cluster").args(words.split(' ')).args(["--output", "json", "--address", &address]);
        let done = command.output().await.expect("it runs");
        let answer = serde_json::from_slice::<Value>(&done.stdout).ok().filter(|_| done.status.success());
        answer.ok_or_else(|| String::from_utf8_lossy(&done.stderr).into_owned())
    };
    let shards_at_rest = async || {
        let rests = |status: &Result<Value, String>| status.as_ref().is_ok_and(|status| status["split"].is_null());
        let status =
            testkit::until_seen("the end of the splits", TIMEOUT, async || cluster("status").await, rests).await;
        status.expect("it is healthy")["shards"].as_array().expect("a list").len() - 1
    };

    assert_eq!(shards_at_rest().await, 3);
    let rehearsed = cluster("shards 4 --dry-run").await.expect("it is possible");
    assert_eq!(shards_at_rest().await, 3);
    let (split, scrubbed) = tokio::join!(cluster("shards 4"), cluster("scrub"));
    assert_eq!(split.expect("it is done")["splits"], rehearsed["splits"]);
    assert_eq!(scrubbed.expect("a scrub follows the split")["equal"], true);
    assert_eq!(shards_at_rest().await, 4);
    assert!(cluster("shards 2").await.expect_err("it is refused").contains("cannot be merged"));

    assert!(cluster("shards 64").await.expect_err("it is refused").contains("lacks the memory"));
    cluster("shards 48 --no-wait").await.expect("it begins");
    cluster("shards --cancel").await.expect("it is canceled");
    assert!(shards_at_rest().await < 48);
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}
