//! One node's process. Starts it, sends it signals, and distinguishes requested exits from unexpected exits.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::{Child, Command};

use super::Stuck;

/// Timeout for a graceful shutdown, during which the node hands over its leaderships.
const TERMINATE: Duration = Duration::from_secs(30);

pub struct Process {
    child: Option<Child>,
}

impl Process {
    pub fn new() -> Self {
        Self { child: None }
    }

    pub fn start(&mut self, command: &mut Command, folder: &Path) -> anyhow::Result<()> {
        ensure!(!self.is_running(), "it runs already");
        let log = fs_err::OpenOptions::new().create(true).append(true).open(folder.join("log"))?;
        let (log, _) = log.into_parts();
        command.stdout(Stdio::from(log.try_clone()?)).stderr(Stdio::from(log));
        self.child = Some(command.spawn().context("it does not start")?);
        Ok(())
    }

    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the exit status if the process exited without being asked to. Each exit is reported once.
    pub fn unexpected_end(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status.to_string())
    }

    pub async fn signal(&mut self, name: &str) -> anyhow::Result<()> {
        let pid = self.child.as_ref().and_then(Child::id).context("it does not run")?;
        let sent = Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).status().await?;
        ensure!(sent.success(), "kill -{name} {pid} failed");
        Ok(())
    }

    pub async fn kill(&mut self) -> anyhow::Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.kill().await.context("kill")
    }

    pub async fn terminate(&mut self) -> anyhow::Result<()> {
        if !self.is_running() {
            return Ok(());
        }
        self.signal("TERM").await?;
        let Some(mut child) = self.child.take() else { return Ok(()) };
        // `wait` would close the node's standard input. The node would take that for a second stop request and exit at
        // once.
        let _open = child.stdin.take();
        match tokio::time::timeout(TERMINATE, child.wait()).await {
            Ok(ended) => {
                let ended = ended?;
                ensure!(ended.success(), Stuck(format!("after SIGTERM it ended with {ended}")));
                Ok(())
            }
            Err(_) => {
                child.kill().await?;
                Err(Stuck(format!("it did not end within {TERMINATE:?} after SIGTERM")).into())
            }
        }
    }
}
