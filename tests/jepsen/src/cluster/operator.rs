//! Runs `everstep` commands as an operator does.

use std::time::Duration;

use anyhow::{bail, ensure};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::{Cluster, Stuck};

/// How long a command is repeated.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

impl Cluster {
    /// Runs a command, and returns its output or its error.
    pub async fn everstep(&self, words: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = Command::new(&self.plan.everstep).args(words).kill_on_drop(true).output().await?;
        ensure!(
            output.status.success(),
            "everstep {}: {}",
            words.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(output.stdout)
    }

    /// Runs a command through any of the nodes, and returns its JSON output.
    pub async fn operate(&self, words: &[&str], nodes: &[u64]) -> anyhow::Result<Value> {
        let addresses: Vec<String> = nodes.iter().map(|&node| self.admin(node).to_string()).collect();
        Ok(serde_json::from_slice(
            &self.everstep(&[words, &["--json", "--address", &addresses.join(",")]].concat()).await?,
        )?)
    }

    pub async fn operate_until_done(&self, words: &[&str], nodes: &[u64]) -> anyhow::Result<Value> {
        until_done(|| self.operate(words, nodes)).await
    }
}

/// Repeats a step until it succeeds. A step that keeps failing is a violation.
pub async fn until_done<T, F: std::future::Future<Output = anyhow::Result<T>>>(
    step: impl Fn() -> F,
) -> anyhow::Result<T> {
    let end = Instant::now() + TIMEOUT;
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(error) if Instant::now() >= end => bail!(Stuck(format!("not done after {TIMEOUT:?}: {error:#}"))),
            Err(_) => sleep(PAUSE).await,
        }
    }
}
