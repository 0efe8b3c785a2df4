//! One run from the start of the cluster to the report.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::backup::{self, Disaster, Store};
use crate::checker::{self, Outages, failover};
use crate::cluster::{self, Cluster};
use crate::history::{self, History, Recorder};
use crate::nemesis::plan::Step;
use crate::nemesis::{self, Broken, Fault, Kind};
use crate::options::{NetMode, Run};
use crate::report::stats::{self, Counts, Writes};
use crate::report::{self, Leaders, Struck, Summary, others};
use crate::shards::Shards;
use crate::verdict::{Checked, Verdict, Violation};
use crate::worker::Workers;
use crate::workload::sdk::{self, Sdk};
use crate::workload::{Context, Workload};
use crate::{disk, observe};

/// Time that clients get to finish their current operations after the load ends.
const FINISH: Duration = Duration::from_secs(60);
const SAMPLE: Duration = Duration::from_millis(250);

/// The recorded results of the load and the faults.
struct Outcome {
    history: History,
    faults: Vec<Fault>,
    leaders: Vec<Leaders>,
    shards: Shards,
    broken: Option<Broken>,
    revived: Option<Checked>,
    /// Nanoseconds since the epoch when the run's clock was 0.
    epoch: i64,
    seconds: f64,
}

impl Outcome {
    fn outages(&self) -> Outages {
        let excuse = |fault: &Fault| (self.epoch + fault.begin as i64, self.epoch + fault.whole.max(fault.end) as i64);
        self.faults.iter().map(excuse).collect()
    }

    /// Saves the final reads for `jep check`. This happens before the checkers run, because they may take long.
    fn keep(&mut self, folder: &Path) -> anyhow::Result<()> {
        let outages = serde_json::json!(self.outages());
        self.history.finals.insert("outages".into(), outages);
        history::write_lines(&folder.join("runs.jsonl"), &self.history.runs)?;
        Ok(fs_err::write(folder.join("finals.json"), serde_json::to_string(&self.history.finals)?)?)
    }
}

pub async fn run(options: &Run) -> anyhow::Result<Verdict> {
    let folder = folder(options)?;
    let plan = plan_of(options, &folder)?;
    let cluster = Cluster::start(plan.clone()).await?;
    println!("{} nodes are up; files in {}", options.nodes, folder.display());
    let calm = CancellationToken::new();
    let mut disaster = match options.disaster {
        true => Some(Disaster::prepare(&plan, &cluster, options.seed).await?),
        false => None,
    };
    let store = options.restores.map(|_| tokio::spawn(Store::disturb(folder.clone(), options.seed, calm.clone())));
    let outcome = load(options, &cluster, disaster.as_mut(), &folder).await;
    calm.cancel();
    let mut wrong = cluster.complaints();
    let ended = |(node, how): (u64, String)| (node, format!("it ended by itself: {how}"));
    wrong.extend(cluster.unexpected_ends().await.into_iter().map(ended));
    let log_lines = cluster.bad_log_lines();
    cluster.stop().await;
    let mut outcome = outcome?;
    outcome.keep(&folder)?;
    if let (Some(store), Some(count), None) = (store, options.restores, &outcome.broken) {
        let store = store.await??;
        println!(
            "the store had {} outages, lost {} objects and damaged {}",
            store.outages,
            store.lost.len(),
            store.damaged.len()
        );
        outcome.revived = Some(backup::revive(&plan, &store, &outcome.history, count, options.seed).await);
    }
    if let Some(disaster) = disaster {
        outcome.revived = Some(disaster.check(&outcome.history, options.seed).await);
    }
    let (summary, history, leaders) = judge(options, outcome, wrong, log_lines);
    report::write(&folder, &summary, &history.ops, &leaders)?;
    tell(&summary, &folder);
    if summary.verdict == Verdict::Pass && !options.keep {
        for node in cluster.everybody() {
            fs_err::remove_dir_all(folder.join(format!("node-{node}/data"))).ok();
        }
    }
    Ok(summary.verdict)
}

fn folder(options: &Run) -> anyhow::Result<PathBuf> {
    let name = format!("seed-{}-{}", options.seed, uuid::Uuid::new_v4().simple());
    let folder = std::path::absolute(&options.out)?.join(&name[..name.len() - 24]);
    fs_err::create_dir_all(&folder)?;
    Ok(folder)
}

fn plan_of(options: &Run, folder: &Path) -> anyhow::Result<cluster::Plan> {
    let everstep = std::path::absolute(&options.everstep)?;
    ensure!(everstep.is_file(), "there is no program {}", everstep.display());
    let kinds = options.kinds();
    let clocks = options.disaster || kinds.iter().any(|kind| kind.moves_clocks());
    let steps = options.steps();
    let spares =
        steps.iter().map(Step::newcomers).sum::<u64>() + options.grow_from.as_ref().map_or(0, |_| 2 * options.nodes);
    let around = options.net == NetMode::Proxy && kinds.iter().any(|kind| kind.is_of_network());
    ensure!(spares == 0 || !around, "nodes that join are not behind proxies: with faults of the network, --net netns");
    ensure!(
        spares == 0 || options.sdks().is_empty() || options.balanced,
        "an SDK worker has one node: with faults that replace nodes --sdk and --sdk-go need --balanced"
    );
    ensure!(!options.balanced || !options.sdks().is_empty(), "--balanced is for workers of --sdk or --sdk-go");
    let moves = kinds.contains(&Kind::People) && options.net == NetMode::Netns;
    ensure!(!moves, "people needs --net proxy: nodes in namespaces have no other addresses");
    ensure!(!options.tls || !kinds.contains(&Kind::People), "people does not work with --tls");
    let delays = kinds.contains(&Kind::Slow) && options.net == NetMode::Netns;
    ensure!(!delays, "slow needs --net proxy: this kernel cannot delay packets");
    let keeps_node_one = spares == 0 && options.nodes > 1;
    ensure!(options.restores.is_none() || keeps_node_one, "--restores needs several nodes, none of which is replaced");
    let has_own_workers = options.workload.iter().any(|it| matches!(it, Workload::Rollout | Workload::Limits));
    ensure!(
        options.restores.is_none() || !has_own_workers,
        "--restores does not start the workers of rollout and limits"
    );
    let (geography, two_sites) = (options.geography.clone(), kinds.contains(&Kind::Switch));
    check_sites(options, spares)?;
    Ok(cluster::Plan {
        everstep: options.grow_from.as_ref().map_or(Ok(everstep), |released| cluster::install(released, folder))?,
        folder: folder.to_owned(),
        nodes: options.nodes,
        spares: if two_sites { options.nodes } else { spares },
        two_sites,
        geography,
        netns: options.net == NetMode::Netns,
        clocks,
        disk: if kinds.iter().any(|kind| kind.is_of_disk()) { disk::Kind::Volume } else { disk::Kind::Folder },
        small_logs: options.small_logs,
        backup: options.restores.is_some() || options.disaster || two_sites,
        tls: options.tls,
        drains_versions: options.workload.contains(&Workload::Rollout),
    })
}

/// Refuses options that do not work with locations or with a standby.
fn check_sites(options: &Run, spares: u64) -> anyhow::Result<()> {
    let (kinds, located) = (options.kinds(), options.geography.locations.len() as u64);
    let needs_locations = kinds.iter().any(|kind| matches!(kind, Kind::KillArea | Kind::CutArea));
    ensure!(
        located == options.nodes || located == 0 && !needs_locations,
        "--locations must name one for each of --nodes"
    );
    let switches = kinds.contains(&Kind::Switch);
    let is_plain = spares == 0 && options.net == NetMode::Proxy && !options.tls;
    let is_used = switches || options.disaster || located > 0 || options.geography.survive.is_some();
    ensure!(is_plain || !is_used, "locations, goals and standbys need --net proxy, no --tls and no replaced nodes");
    let has_other_backup = options.restores.is_some() || options.disaster;
    ensure!(!switches || !has_other_backup && located == 0, "switch excludes --restores, --disaster and --locations");
    ensure!(
        !switches || options.sdks().is_empty() || options.balanced,
        "with switch, --sdk and --sdk-go need --balanced"
    );
    Ok(())
}

async fn load(
    options: &Run,
    cluster: &Arc<Cluster>,
    disaster: Option<&mut Disaster>,
    folder: &Path,
) -> anyhow::Result<Outcome> {
    let shards = Shards::of(cluster).await?;
    let recorder = Recorder::create(folder)?;
    let epoch = now() - i64::try_from(recorder.now()).unwrap_or_default();
    let context = Context::new(cluster.clone(), recorder.clone(), shards.clone(), options.seed, options.pace);
    let workers = Workers::start(&context);
    let mut sdks = Vec::new();
    for (language, program) in options.sdks() {
        sdks.push(Sdk::start(&context, language, program, options.balanced, folder).await?);
    }
    let mut clients = JoinSet::new();
    options.workload.iter().for_each(|workload| workload.start(&context, &mut clients));
    let stop = CancellationToken::new();
    let sampling = tokio::spawn(sample(cluster.clone(), recorder.clone(), stop.clone()));

    let steps = options.steps();
    let length = Duration::from_secs(options.time);
    let growth = async {
        match options.grow_from {
            Some(_) => cluster.grow_and_shrink(&options.everstep).await,
            None => Ok(()),
        }
    };
    let ((), grown, (mut faults, broken)) =
        tokio::join!(tokio::time::sleep(length), growth, nemesis::run(cluster, &recorder, &steps));
    let mut broken = broken.or(grown.err().map(|error| Broken::by("while growing", &error)));
    if options.failover_limits {
        // The last fault is measured by the writes that follow it.
        tokio::time::sleep(failover::KILL_PAUSE_MAX).await;
    }
    if let Some(disaster) = disaster.filter(|_| broken.is_none()) {
        match disaster.strike(cluster, &recorder, epoch).await {
            Ok(fault) => faults.push(fault),
            Err(error) => broken = Some(Broken::Everstep(format!("in the disaster: {error:#}"))),
        }
    }
    context.stop.cancel();
    if let Err(error) = finish(&mut clients).await {
        broken.get_or_insert(Broken::Harness(format!("a client has failed: {error}")));
    }
    let leaders = ended(sampling, &stop).await?;
    let seconds = recorder.now() as f64 / 1e9;
    let mut history = History { ops: recorder.take()?, ..History::default() };
    history.finals.insert("required".into(), options.required_checkers().into());
    history.finals.insert("epoch".into(), epoch.into());
    history.finals.insert("sleeps".into(), serde_json::to_value(recorder.sleeps())?);
    sdks.iter_mut().for_each(Sdk::stop);
    for sdk in sdks {
        history.finals.insert(sdk.language().checker().into(), sdk.finish(folder).await?);
    }
    if broken.is_none() {
        // A healthy cluster must respond. If the final reads fail, that is a violation, and the partial reads are
        // useless.
        let read = observe::everything(&context, &mut history).await;
        broken = read.err().map(|error| Broken::Everstep(format!("with everything healed: {error:#}")));
    }
    history.finals.insert("read".into(), (epoch + i64::try_from(recorder.now()).unwrap_or_default()).into());
    workers.stop();
    // Nexus handlers go on answering after the clients have ended.
    history.ops.extend(recorder.take()?.into_iter().filter(|op| op.workload == crate::workload::nexus::NAME));
    Ok(Outcome { history, faults, leaders, shards, broken, revived: None, epoch, seconds })
}

fn now() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX)
}

/// Waits for the clients. Fails if one has panicked, because a part of the load was then missing.
async fn finish(clients: &mut JoinSet<()>) -> Result<(), JoinError> {
    let all = async {
        while clients.join_next().await.transpose()?.is_some() {}
        Ok(())
    };
    let ended = tokio::time::timeout(FINISH, all).await;
    clients.abort_all();
    ended.unwrap_or(Ok(()))
}

/// Samples the leader of each shard periodically.
async fn sample(cluster: Arc<Cluster>, recorder: Arc<Recorder>, stop: CancellationToken) -> Vec<Leaders> {
    let mut leaders = Vec::new();
    while !stop.is_cancelled() {
        let shards = cluster.leaders().await;
        leaders.push(Leaders { at: recorder.now(), shards });
        tokio::time::sleep(SAMPLE).await;
    }
    leaders
}

async fn ended(sampling: JoinHandle<Vec<Leaders>>, stop: &CancellationToken) -> anyhow::Result<Vec<Leaders>> {
    stop.cancel();
    sampling.await.context("the sampler of leaders")
}

fn judge(
    options: &Run,
    outcome: Outcome,
    wrong: Vec<(u64, String)>,
    log_lines: Vec<String>,
) -> (Summary, History, Vec<Leaders>) {
    let outages = outcome.outages();
    let Outcome { history, faults, leaders, shards, broken, revived, seconds, .. } = outcome;
    // If the run was aborted, there are no final reads for the checkers to compare with.
    let mut checked = if broken.is_none() { checker::all(&history, &outages) } else { Vec::new() };
    checked.extend(revived);
    checked.push(processes(&broken, wrong, &log_lines));
    checked.extend(broken.is_none().then(|| checker::progress::check(&faults, &history)));
    let writes = Writes::of(&history.ops, &shards);
    let faults = stats::strike(faults, &history.ops, &writes);
    checked.extend((options.failover_limits && broken.is_none()).then(|| failover::check(&faults, &history)));
    let failures = match &broken {
        Some(Broken::Harness(why)) => {
            println!("the faults could not be gone on with: {why}");
            vec![why.clone()]
        }
        _ => empty(options, &faults, &checked),
    };
    let violated = checked.iter().any(|checked| !checked.violations.is_empty());
    let summary = Summary {
        verdict: Verdict::of(violated, failures),
        command: std::env::args().collect::<Vec<_>>().join(" "),
        net: format!("{:?}", options.net).to_lowercase(),
        seed: options.seed,
        seconds,
        operations: Counts::of(history.ops.iter()),
        pauses: writes.longest_pauses(),
        failovers: stats::failovers(&faults),
        sdk: sdk::summaries(&history.finals),
        others: others::others(&faults, &history.ops, &shards),
        faults,
        checked,
        log_lines,
    };
    (summary, history, leaders)
}

/// Reports nodes that exited unexpectedly, panicked or failed to fence themselves, and a cluster that never recovered.
fn processes(broken: &Option<Broken>, wrong: Vec<(u64, String)>, log_lines: &[String]) -> Checked {
    let mut checked = Checked::new("processes");
    checked.compared = 1;
    for (node, what) in wrong {
        checked.violation(&format!("node {node}"), what);
    }
    if let Some(Broken::Everstep(why)) = broken {
        checked.violation("cluster", why.clone());
    }
    for line in log_lines.iter().filter(|line| line.contains("panicked at")) {
        checked.violations.push(Violation::new("processes", "cluster", line.clone()));
    }
    checked
}

/// Returns the reasons why a run without violations still proves nothing, such as a checker that compared nothing.
fn empty(options: &Run, faults: &[Struck], checked: &[Checked]) -> Vec<String> {
    let mut reasons = Vec::new();
    if faults.is_empty() && !options.calm {
        reasons.push("no fault was made".into());
    }
    for struck in faults.iter().filter(|struck| struck.operations.all() == 0) {
        reasons.push(format!("no operation was under way during: {}", struck.fault.what));
    }
    let led = faults.iter().any(|struck| !struck.fault.led.is_empty());
    if !faults.is_empty() && !led {
        reasons.push("no fault hit a leader".into());
    }
    let mut required = options.required_checkers();
    required.extend(options.disaster.then_some("standby"));
    required.extend(options.failover_limits.then_some(failover::NAME));
    reasons.extend(checker::unproven(checked, &required));
    reasons
}

fn tell(summary: &Summary, folder: &Path) {
    const SHOWN: usize = 10;
    let counts = summary.operations;
    println!(
        "\n{} operations: {} acknowledged, {} refused, {} unknown; {} faults",
        counts.all(),
        counts.ok,
        counts.failed,
        counts.unknown,
        summary.faults.len()
    );
    for (kind, one) in &summary.failovers {
        println!(
            "{kind}: {} faults, next write of {} shards: median {:.0} ms, p99 {:.0} ms, worst {:.0} ms",
            one.faults, one.shards, one.median_ms, one.p99_ms, one.worst_ms
        );
    }
    if !summary.sdk.is_null() {
        println!("SDKs: {}", summary.sdk);
    }
    if let Some(others) = &summary.others {
        println!(
            "shards that kept their leader: p99 {:.1} ms of {} writes in the 2 s after; quiet times {:.1} ms of {}",
            others.p99_ms, others.writes, others.quiet_p99_ms, others.quiet_writes
        );
    }
    for checked in &summary.checked {
        println!("{:<10} compared {:>7}  violations {}", checked.checker, checked.compared, checked.violations.len());
        for violation in checked.violations.iter().take(SHOWN) {
            println!("  {}: {}", violation.key, violation.what);
            violation.example.iter().for_each(|line| println!("      {line}"));
        }
    }
    if let Verdict::HarnessFailure(reasons) = &summary.verdict {
        reasons.iter().for_each(|reason| println!("harness failure: {reason}"));
    }
    println!("{}: {}", summary.verdict.word(), folder.join("report.html").display());
}

/// Runs only the checkers, on the files of a finished run.
pub fn check_again(folder: &Path) -> anyhow::Result<Verdict> {
    let history = History::load(folder)?;
    let outages = history.finals.get("outages").cloned().unwrap_or_default();
    let outages: Outages = serde_json::from_value(outages).unwrap_or_default();
    let required = history.finals.get("required").context("finals.json does not name the required checkers")?;
    let required = Vec::<&str>::deserialize(required)?;
    let checked = checker::all(&history, &outages);
    let mut violated = false;
    for checked in &checked {
        println!("{:<10} compared {:>7}  violations {}", checked.checker, checked.compared, checked.violations.len());
        for violation in &checked.violations {
            violated = true;
            println!("  {}: {}", violation.key, violation.what);
            violation.example.iter().for_each(|line| println!("      {line}"));
        }
    }
    let reasons = checker::unproven(&checked, &required);
    reasons.iter().for_each(|reason| println!("harness failure: {reason}"));
    Ok(Verdict::of(violated, reasons))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, run};
    use crate::history::Op;

    fn check_files(ops: &[Op], runs: &[history::Run], finals: &Value) -> anyhow::Result<Verdict> {
        let folder = tempfile::tempdir()?;
        history::write_lines(&folder.path().join("operations.jsonl"), ops)?;
        history::write_lines(&folder.path().join("runs.jsonl"), runs)?;
        fs_err::write(folder.path().join("finals.json"), finals.to_string())?;
        check_again(folder.path())
    }

    #[test]
    fn checking_empty_files_is_a_harness_failure() {
        let verdict = check_files(&[], &[], &json!({ "required": ["reads"] })).unwrap();
        assert_eq!(verdict, Verdict::HarnessFailure(vec!["the checker `reads` compared nothing".into()]));
        assert!(check_files(&[], &[], &json!({})).is_err());
    }

    #[test]
    fn files_are_checked_in_the_order_of_invocation() {
        let read = |at, events: u32| done("signals", "describe", at, Value::Null, json!({ "events": events }));
        let ops = [read(20, 2), read(30, 2), Op { complete: 40, ..read(10, 1) }];
        let events = [("WorkflowExecutionStarted", Value::Null), ("WorkflowTaskScheduled", Value::Null)];
        let verdict = check_files(&ops, &[run("signals", "Running", &events)], &json!({ "required": ["reads"] }));
        assert_eq!(verdict.unwrap(), Verdict::Pass);
    }

    #[tokio::test]
    async fn a_client_that_panics_is_noticed() {
        let mut clients = JoinSet::new();
        clients.spawn(async { panic!("planted") });
        assert!(finish(&mut clients).await.is_err());
    }
}
