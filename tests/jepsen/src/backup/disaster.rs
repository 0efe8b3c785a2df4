//! The loss of a whole cluster under load, and the forced promotion of its standby.
//!
//! The lost cluster is started again afterwards. It must have sealed itself; it is then unsealed by force, so that the
//! final reads show what it had. The standby must have all of that up to the moment that the promotion has named.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, sleep};

use super::revive::{finish, single_node};
use crate::checker::revived;
use crate::client;
use crate::cluster::{Cluster, Plan};
use crate::history::{History, Recorder};
use crate::nemesis::{Fault, Kind};
use crate::verdict::Checked;
use crate::workload::{Tasks, sdk, start_request};

/// Errors of the primary's clocks, by node, in milliseconds. Nodes correct larger ones.
const SKEWS: [i64; 3] = [0, 300, -300];
/// Error of the standby's clocks in milliseconds. The seed decides its sign.
const STANDBY_SKEW: i64 = 2000;
const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Disaster {
    standby: Arc<Cluster>,
    folder: PathBuf,
    /// The moment that the promotion has named, in nanoseconds since the epoch.
    moment: Option<i64>,
}

impl Disaster {
    pub async fn prepare(plan: &Plan, primary: &Cluster, seed: u64) -> anyhow::Result<Self> {
        let folder = plan.folder.join("standby");
        fs_err::create_dir_all(&folder)?;
        let standby = Cluster::prepare(Plan { nodes: plan.nodes, clocks: true, ..single_node(plan, &folder) }).await?;
        for (node, skew) in primary.ids().into_iter().zip(SKEWS.into_iter().cycle()) {
            primary.set_clock(node, skew)?;
            standby.set_clock(node, if seed.is_multiple_of(2) { STANDBY_SKEW } else { -STANDBY_SKEW })?;
        }
        standby.create_standby(&standby.ids(), &plan.folder).await?;
        Ok(Self { standby, folder, moment: None })
    }

    /// Kills the primary and promotes the standby. `epoch` is the time at which the recorder's clock was 0.
    pub async fn strike(&mut self, primary: &Cluster, recorder: &Recorder, epoch: i64) -> anyhow::Result<Fault> {
        let (nodes, led) = (primary.ids(), primary.leaders().await.into_keys().filter(|shard| *shard > 0).collect());
        futures::future::try_join_all(nodes.iter().map(|&node| primary.kill(node))).await?;
        let (begin, begun) = (recorder.now(), Instant::now());
        let promoted =
            self.standby.operate(&["standby", "promote", "--force", "--fenced", "--yes"], &self.standby.ids()).await?;
        self.write().await?;
        let (serves, moment) = (begun.elapsed(), promoted["moment"].as_str().unwrap_or_default());
        self.moment = chrono::DateTime::parse_from_rfc3339(moment)?.timestamp_nanos_opt();
        let lost = (epoch + i64::try_from(begin)? - self.moment.context("a time")?) as f64 / 1e9;
        primary.start_all().await?;
        sleep(Duration::from_secs(2)).await;
        if !primary.status().await.is_some_and(|status| status.sealed) {
            primary.complain(nodes[0], "it is not sealed after the promotion of its standby".into());
        }
        primary.operate_until_done(&["cluster", "unseal", "--force"], &nodes).await?;
        let what =
            format!("disaster: the standby serves {serves:.1?} after the command, and lacks the last {lost:.1} s");
        println!("{what}");
        let end = recorder.now();
        Ok(Fault { kind: Kind::KillAll, what, nodes, led, begin, end, whole: end, combined: false })
    }

    async fn write(&self) -> anyhow::Result<()> {
        let client = client::connect(&self.standby, 1, TIMEOUT);
        let mut request = start_request("Probe", "probe", Tasks::ToNobody, &serde_json::Value::Null, "probe");
        request.namespace = sdk::NAMESPACE.into();
        let start = |_| {
            let (mut client, request) = (client.clone(), request.clone());
            async move { client.start_workflow_execution(request).await }
        };
        client::persist(TIMEOUT, start).await.map(drop).context("the promoted standby accepts no write")
    }

    /// Lets the standby finish its workflows, and compares it with the primary.
    pub async fn check(self, original: &History, seed: u64) -> Checked {
        let mut checked = Checked::new("standby");
        if let Some(moment) = self.moment {
            match finish(&self.standby, &self.folder, original, seed).await {
                Ok(history) => {
                    checked.compared = history.runs.len() as u64;
                    // The printed moment is rounded down to a millisecond.
                    let wrong = revived::check_within(original, &history, moment..=moment + 999_999);
                    wrong.into_iter().for_each(|what| checked.violation("standby", what));
                }
                Err(error) => checked.violation("standby", format!("{error:#}")),
            }
        }
        for (node, how) in self.standby.unexpected_ends().await {
            checked.violation("standby", format!("node {node} ended by itself: {how}"));
        }
        self.standby.stop().await;
        checked
    }
}
