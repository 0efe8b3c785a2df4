//! Processes that an operator might start by mistake: a second cluster with the same name, or a second copy of a node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use super::process::Process;
use super::{Cluster, layout, logs};

/// A node id that no member ever has.
pub const STRANGER: u64 = 99;

pub struct Another {
    everstep: PathBuf,
    folder: PathBuf,
    /// The process's configuration with the cluster's nodes as peers. `alone` is the same without peers.
    with_peers: String,
    alone: String,
    process: Process,
}

impl Cluster {
    /// Prepares a new machine whose configuration is a copy of the member `model`'s.
    pub async fn stranger(&self, model: u64) -> anyhow::Result<Another> {
        let text =
            self.configuration(model)?.replace(&format!("node_id = {model}\n"), &format!("node_id = {STRANGER}\n"));
        let own = |address: SocketAddr| format!("peers = [\n  {{ id = {STRANGER}, address = \"{address}\" }},\n");
        self.another(model, "stranger", |peer| text.replace("peers = [\n", &own(peer))).await
    }

    /// Prepares a second machine with a copy of a stopped member's data directory and configuration.
    pub async fn copy(&self, node: u64) -> anyhow::Result<Another> {
        let text = self.configuration(node)?;
        let copy = self.another(node, "copy", |_| text.clone()).await?;
        copy_directory(&self.data(node), &copy.folder.join("data"))?;
        Ok(copy)
    }

    /// Prepares an extra process. `text` returns its configuration, given its peer address. The data directory and
    /// listen addresses of node `model` in that text are replaced with new ones.
    async fn another(
        &self,
        model: u64,
        name: &str,
        text: impl FnOnce(SocketAddr) -> String,
    ) -> anyhow::Result<Another> {
        let folder = self.plan.folder.join(format!("{name}-{}", uuid::Uuid::new_v4().simple()));
        fs_err::create_dir_all(folder.join("data"))?;
        let (api, peer) = (layout::free_address().await?, layout::free_address().await?);
        let own = &self.nodes[&model].addresses;
        // Replaces only the listen addresses, so that node `model` stays in the `peers` list.
        let listens = |text: &str, key: &str, from: SocketAddr, to: SocketAddr| {
            text.replace(&format!("{key} = \"{from}\""), &format!("{key} = \"{to}\""))
        };
        let text = text(peer).replace(&*self.data(model).to_string_lossy(), &folder.join("data").to_string_lossy());
        let text = listens(&text, "advertise", own.peer, peer);
        let text = listens(&text, "peer", own.peer, peer);
        let with_peers = listens(&text, "api", own.api, api);
        let names_nodes = |line: &&str| ["{ id = ", "join = "].iter().any(|entry| line.trim_start().starts_with(entry));
        let alone = with_peers.lines().filter(|line| !names_nodes(line));
        let alone = alone.map(|line| format!("{line}\n")).collect();
        let everstep = self.plan.everstep.clone();
        Ok(Another { everstep, folder, with_peers, alone, process: Process::new() })
    }
}

impl Another {
    pub async fn start_alone(&mut self) -> anyhow::Result<()> {
        let text = self.alone.clone();
        self.start(&text).await
    }

    pub async fn start_with_peers(&mut self) -> anyhow::Result<()> {
        let text = self.with_peers.clone();
        self.start(&text).await
    }

    async fn start(&mut self, text: &str) -> anyhow::Result<()> {
        self.process.terminate().await?;
        fs_err::write(self.folder.join("everstep.toml"), text)?;
        let mut command = layout::server(&self.everstep, &self.folder);
        self.process.start(&mut command, &self.folder)
    }

    /// Returns the reason that the process logs if it exits in time or ignores its `peers`. The process is stopped
    /// afterwards in any case.
    pub async fn refusal(&mut self, patience: Duration) -> anyhow::Result<Option<String>> {
        let began = Instant::now();
        while began.elapsed() < patience {
            if let Some(how) = self.process.unexpected_end() {
                let said = logs::since(&self.folder.join("log"), 0);
                return Ok(Some(said.into_iter().rfind(|line| !line.contains(" INFO ")).unwrap_or(how)));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.process.kill().await?;
        let said = logs::since(&self.folder.join("log"), 0);
        Ok(said.into_iter().find(|line| line.contains("ignoring nodes of another cluster")))
    }
}

fn copy_directory(from: &std::path::Path, to: &std::path::Path) -> anyhow::Result<()> {
    fs_err::create_dir_all(to)?;
    for entry in fs_err::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type().with_context(|| format!("{}", entry.path().display()))?.is_dir() {
            true => copy_directory(&entry.path(), &target)?,
            false => {
                fs_err::copy(entry.path(), &target)?;
            }
        }
    }
    Ok(())
}
