//! A node whose archive has made-up files of many days, for `scripts/bench-archive latency`, which starts it.
//!
//! The arguments are a data directory, the archive's storage, a key file, and the number of runs in a file. It prints its address.
//! Each line of its input is a number of days up to today, for which it then has the files that three busy shards write.

use std::io::stdin;
use std::time::Duration;

use everstep::archive::Archive;
use everstep::config::{Config, NamespaceSeed};
use everstep::node::Node;
use everstep_base::clock;
use futures::{StreamExt, TryStreamExt, stream};
use statemachine::archive::{day_of, start_of};
use statemachine::time::DAY;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Ok([_, directory, storage, key, runs]) = <[String; 5]>::try_from(Vec::from_iter(std::env::args())) else {
        eprintln!("This is a part of `scripts/bench-archive latency`.");
        return Ok(());
    };
    let mut config = Config { data_dir: directory.into(), ..Config::default() };
    (config.listen.api, config.listen.peer) = ("127.0.0.1:0".parse()?, "127.0.0.1:0".parse()?);
    (config.archive.storage, config.archive.key_files) = (Some(storage), vec![key.into()]);
    (config.bootstrap.namespaces, config.limits.retention_min) =
        (vec![NamespaceSeed::named("default")], Duration::ZERO);
    let (storage, delay, runs) = (Archive::open_storage(&config.archive)?, config.archive.delay, runs.parse()?);
    let node = Node::start(config).await?;
    let archive = Archive::new(node.server().clone(), storage, delay, 1 << 30);
    println!("{}", node.api_address());

    let (today, delay, mut days) = (start_of(day_of(clock::now())), clock::nanos(delay), 0);
    while let Some(line) = tokio::task::block_in_place(|| stdin().lines().next()) {
        let namespace = node.namespaces().by_name("default").await.or(Err("there is no namespace"))?;
        let wanted: i64 = line?.parse()?;
        let starts = (days..wanted).flat_map(|day| (0..DAY / delay).map(move |at| today - day * DAY + at * delay));
        let files = starts.flat_map(|start| (1..=3).map(move |shard| (shard, start..start + delay)));
        let written = files.map(|(shard, period)| archive.make_up_file(&namespace, shard, period, runs));
        stream::iter(written).buffer_unordered(16).try_collect::<()>().await?;
        days = days.max(wanted);
        println!("{}", days * (DAY / delay) * 3);
    }
    node.shutdown().await;
    Ok(())
}
