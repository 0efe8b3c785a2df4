//! Creates single-node clusters after a run, by restoring random points in time from the backup and by recovering a
//! member's data directory. Each new cluster must have what the original had at that time, and must finish both old and
//! new workflows.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::process::Command;

use super::Store;
use crate::checker::revived;
use crate::cluster::{Cluster, Plan};
use crate::history::{History, Recorder};
use crate::observe;
use crate::shards::Shards;
use crate::verdict::Checked;
use crate::worker::{DONE, Workers};
use crate::workload::{Context, Session, Tasks, Workload};

/// Maximum points in time to try for one restore, since the faulty store may have damaged the objects they need.
const TRIES_MAX: usize = 10;

/// Restores `count` moments, and then recovers node 1.
pub async fn revive(plan: &Plan, store: &Store, original: &History, count: usize, seed: u64) -> Checked {
    let (mut checked, mut random) = (Checked::new("revived"), StdRng::seed_from_u64(seed));
    for number in 0..=count {
        let folder = plan.folder.join(format!("revived-{number}"));
        let revived = async {
            let cluster = Cluster::prepare(single_node(plan, &folder)).await?;
            let moment = match number < count {
                true => restore(plan, store, &folder, &mut random).await?,
                false => recover(plan, &cluster, &folder).await?,
            };
            cluster.start_all().await?;
            let history = finish(&cluster, &folder, original, seed).await;
            cluster.stop().await;
            anyhow::Ok(revived::check(original, &history?, moment))
        };
        match revived.await {
            Ok(wrong) if wrong.is_empty() => drop(fs_err::remove_dir_all(&folder)),
            Ok(wrong) => wrong.into_iter().for_each(|what| checked.violation(&format!("revived-{number}"), what)),
            Err(error) => checked.violation(&format!("revived-{number}"), format!("{error:#}")),
        }
        checked.compared += 1;
    }
    checked
}

pub(super) fn single_node(plan: &Plan, folder: &Path) -> Plan {
    let (folder, disk, geography) = (folder.into(), crate::disk::Kind::Folder, Default::default());
    Plan {
        folder,
        geography,
        two_sites: false,
        nodes: 1,
        spares: 0,
        netns: false,
        clocks: false,
        backup: false,
        disk,
        ..plan.clone()
    }
}

/// Runs a command, and returns its output or its error.
async fn everstep(plan: &Plan, words: &[&str], config: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    let mut command = Command::new(&plan.everstep);
    command.args(words).env("EVERSTEP_BACKUP", Store::path(&plan.folder));
    if let Some(folder) = config {
        command.arg("--config").arg(folder.join("node-1/everstep.toml"));
    }
    let output = command.output().await?;
    let failed = || anyhow!("everstep {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr));
    output.status.success().then(|| output.stdout.clone()).ok_or_else(failed)
}

/// Restores a moment that `backup list` offers. Returns it in nanoseconds since the epoch.
async fn restore(plan: &Plan, store: &Store, folder: &Path, random: &mut StdRng) -> anyhow::Result<i64> {
    let listed: Value = serde_json::from_slice(&everstep(plan, &["backup", "list", "--json"], None).await?)?;
    let millis = |time: &Value| Some(chrono::DateTime::parse_from_rfc3339(time.as_str()?).ok()?.timestamp_millis());
    let ranges = listed[0]["restorable"].as_array().into_iter().flatten();
    let ranges: Vec<_> = ranges.filter_map(|range| Some(millis(&range["from"])?..=millis(&range["to"])?)).collect();
    for _ in 0..TRIES_MAX {
        let range = ranges
            .choose_weighted(random, |range| range.end() - range.start() + 1)
            .context("nothing can be restored")?;
        let moment = chrono::DateTime::from_timestamp_millis(random.random_range(range.clone())).context("a time")?;
        match everstep(plan, &["backup", "restore", "--to", &moment.to_rfc3339()], Some(folder)).await {
            Ok(_) => return moment.timestamp_nanos_opt().context("a time"),
            Err(error) if store.explains(&error.to_string()) => {}
            Err(error) => return Err(error),
        }
    }
    bail!("none of {TRIES_MAX} moments can be restored")
}

/// Recovers the stopped node 1 as a single-node cluster, which must have all the data.
async fn recover(plan: &Plan, cluster: &Cluster, folder: &Path) -> anyhow::Result<i64> {
    let copied =
        Command::new("cp").arg("-aT").arg(plan.folder.join("node-1/data")).arg(cluster.data(1)).status().await?;
    anyhow::ensure!(copied.success(), "the data of node 1 cannot be copied");
    everstep(plan, &["cluster", "recover", "--yes"], Some(folder)).await?;
    Ok(i64::MAX)
}

/// Starts workers, lets the old workflows end, starts new ones, and reads all of them.
pub(super) async fn finish(
    cluster: &Arc<Cluster>,
    folder: &Path,
    original: &History,
    seed: u64,
) -> anyhow::Result<History> {
    let context = Context::new(cluster.clone(), Recorder::create(folder)?, Shards::of(cluster).await?, seed, 1.0);
    // If a start request never got a response, its run was not read from the original cluster.
    let starts = original.ops.iter().filter(|op| op.f == "start").map(|op| (op.key.as_str(), op.workload.as_str()));
    let workloads: BTreeMap<&str, &str> =
        starts.chain(original.runs.iter().map(|run| (run.key.as_str(), run.workload.as_str()))).collect();
    let session = Session::new(&context, "children", 1);
    for (key, run_id, is_open) in observe::listed(&context).await? {
        // Schedules go on starting workflows that the original cluster never had.
        let Some(workload) = workloads.get(key.as_str()).and_then(|name| Workload::named(name)) else { continue };
        context.remember(workload.name(), &key, &run_id);
        if is_open && (workload == Workload::Updates || key.starts_with("signals-polled")) {
            let _closed_meanwhile = session.signal(&key, DONE, &Value::Null).await;
        }
    }
    for shard in context.shards.data_shards() {
        let key = context.shards.id_in(shard, "parent-new");
        session.start("Parent", &key, Tasks::ToWorkers, &json!({ "children": 3 })).await.context("a start fails")?;
    }
    let (workers, mut history) = (Workers::start(&context), History::default());
    let read = observe::everything(&context, &mut history).await;
    workers.stop();
    read.map(|()| history)
}
