//! Tests backups: what they restore, and that the backup commands and status report any damage.

mod continuous;
mod deployments;
mod encryption;
mod losses;
mod moments;
mod standby;
mod unchecked;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use everstep::cluster::Target;
use everstep::config::{Config, NamespaceSeed};
use everstep::node::Node;
use statemachine::op::op::Kind;
use statemachine::op::{Op, Proposal, Tick, TimeAndSeed};
use statemachine::time::MINUTE;
use statemachine::{state, tables};

use crate::in_process::{soon, start};

/// A single-node cluster in this process, with a temporary directory for its data and backups.
struct Site {
    node: Node,
    namespace: Arc<state::Namespace>,
    directory: testkit::TempDir,
}

/// Whether a command succeeded, and its combined stderr and stdout.
#[derive(Debug)]
struct Printed {
    is_ok: bool,
    text: String,
}

fn config(data_dir: PathBuf) -> Config {
    let mut config = Config { data_dir, ..Config::default() };
    let any_port = "127.0.0.1:0".parse().expect("an address");
    (config.listen.api, config.listen.peer) = (any_port, any_port);
    config.bootstrap.namespaces = vec![NamespaceSeed::named("default")];
    config
}

impl Site {
    async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let directory = testkit::tempdir();
        let mut config = config(directory.path().join("data"));
        change(&mut config);
        let node = Node::start(config).await.expect("it starts");
        let namespace = node.namespaces().by_name("default").await.expect("it was bootstrapped");
        Self { node, namespace, directory }
    }

    fn storage(&self) -> PathBuf {
        self.directory.path().join("backup")
    }

    /// Starts `count` workflows whose ids begin with `name`.
    async fn fill(&self, name: &str, count: u32) {
        for workflow_id in (0..count).map(|number| format!("{name}-{number}")) {
            let target = Target::Workflow { namespace_id: &self.namespace.id, workflow_id: &workflow_id };
            self.node.router().propose(target, start(&self.namespace, &workflow_id), soon()).await.expect("committed");
        }
    }

    fn backup(&self, words: &[&str]) -> Printed {
        self.backup_in(&self.storage(), words)
    }

    fn backup_in(&self, storage: &Path, words: &[&str]) -> Printed {
        let mut command = Command::new(env!("CARGO_BIN_EXE_everstep"));
        command.arg("backup").args(words).env("EVERSTEP_BACKUP", storage);
        command.env("EVERSTEP_PEER_ADDRESS", self.node.server().node_status().peer_address);
        let output = tokio::task::block_in_place(|| command.output()).expect("the command runs");
        Printed {
            is_ok: output.status.success(),
            text: String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into(),
        }
    }

    fn create(&self) {
        let created = self.backup(&["create"]);
        assert!(created.is_ok, "{created:?}");
    }

    /// Puts the time of some shards three hours ahead, as a leader with a wrong clock would.
    async fn set_time_ahead(&self, shards: RangeInclusive<u32>) {
        for shard in shards {
            let time_and_seed =
                Some(TimeAndSeed { now: everstep::cluster::now() + 180 * MINUTE, seed: vec![1; 16].into() });
            let op = Some(Op { kind: Some(Kind::Tick(Tick { max: 1 })) });
            let proposal = prost::Message::encode_to_vec(&Proposal { time_and_seed, op, ..Proposal::default() });
            let group = self.node.server().groups.group(shard).expect("the node has every shard");
            group.propose(proposal.into()).await.expect("it is committed");
        }
    }

    /// Writes a configuration file for a new node with an empty data directory. Returns the configuration and the
    /// file's path.
    fn write_config(&self, name: &str) -> (Config, String) {
        let (config, path) =
            (config(self.directory.path().join(name)), self.directory.path().join(format!("{name}.toml")));
        fs_err::write(&path, config.to_toml().expect("it can be written")).expect("written");
        (config, path.to_string_lossy().into())
    }
}

/// Returns the entries of a folder, in the order of their names.
fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs_err::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns all files below a folder.
fn files(folder: &Path) -> Vec<PathBuf> {
    entries(folder).into_iter().flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

async fn exists(node: &Node, namespace_id: &str, workflow_id: &str) -> bool {
    let rows = node.router().read(Target::Workflow { namespace_id, workflow_id }, soon()).await.expect("a leader");
    tables::current(&rows, namespace_id, workflow_id).expect("readable").is_some()
}
