//! Runs a node as a child process of the test, for example to join a cluster of `everstep dev`. Also runs
//! `everstep cluster` commands.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use everstep::config::Config;

use super::dev::{self, Cluster};

pub struct Process {
    pub id: u64,
    pub api: SocketAddr,
    pub peer: SocketAddr,
    config: PathBuf,
    data: PathBuf,
    child: Child,
}

impl Process {
    /// Starts a new node that joins `cluster`.
    pub fn join(cluster: &Cluster, id: u64) -> Self {
        let mut config = Config::parse(&cluster.configuration(1)).expect("the supervisor's own");
        config.node_id = id;
        config.data_dir = cluster.directory().join(format!("node-{id}-data"));
        config.advertise = None;
        config.join = cluster.peers().iter().map(ToString::to_string).collect();
        config.peers.clear();
        (config.listen.web, config.listen.http, config.listen.metrics) = (None, None, None);
        Self::start(config, cluster.directory(), &[])
    }

    /// Starts a single-node cluster.
    pub fn alone(directory: &Path, environment: &[(&str, &str)]) -> Self {
        let config = Config { data_dir: directory.join("node-1-data"), ..Config::default() };
        Self::start(config, directory, environment)
    }

    fn start(mut config: Config, directory: &Path, environment: &[(&str, &str)]) -> Self {
        config.listen.peer = testkit::free_address();
        Self::with_peer_port(config, directory, environment)
    }

    /// Starts a node on the peer address in `config`, with a free API port.
    pub fn with_peer_port(mut config: Config, directory: &Path, environment: &[(&str, &str)]) -> Self {
        config.listen.api = testkit::free_address();
        let path = directory.join(format!("node-{}.toml", config.node_id));
        fs_err::write(&path, config.to_toml().expect("it can be written")).expect("written");
        let child = spawn(&path, environment);
        Self {
            id: config.node_id,
            api: config.listen.api,
            peer: config.listen.peer,
            config: path,
            data: config.data_dir,
            child,
        }
    }

    pub fn kill(&mut self) {
        dev::kill(self.child.id());
        self.child.wait().expect("it was ours");
    }

    /// Sends a signal by its name, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").arg(format!("-{name}")).arg(self.child.id().to_string()).status();
        assert!(sent.expect("there is a kill command").success());
    }

    pub fn restart(&mut self, environment: &[(&str, &str)]) {
        self.child = spawn(&self.config, environment);
    }

    pub fn ended(&mut self) -> bool {
        self.child.try_wait().expect("it is ours").is_some()
    }

    /// Waits for the process to exit. Returns `None` if it is still running after `patience`, and `Some(None)` if a
    /// signal killed it.
    pub async fn wait(&mut self, patience: Duration) -> Option<Option<i32>> {
        let end = Instant::now() + patience;
        loop {
            if let Some(status) = self.child.try_wait().expect("it is ours") {
                return Some(status.code());
            }
            if Instant::now() > end {
                return None;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub fn data(&self) -> &Path {
        &self.data
    }

    pub fn log(&self) -> String {
        fs_err::read_to_string(self.config.with_extension("log")).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _gone_already = self.child.kill();
        let _reaped = self.child.wait();
    }
}

fn spawn(config: &Path, environment: &[(&str, &str)]) -> Child {
    let log = fs_err::File::options().create(true).append(true).open(config.with_extension("log"));
    Command::new(env!("CARGO_BIN_EXE_everstep"))
        .args(["server", "--init", "--config"])
        .arg(config)
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log.expect("a log file").into_parts().0)
        .spawn()
        .expect("the server was built for this test")
}

/// Runs an `everstep cluster` command and returns its output. Panics if the command fails.
pub fn everstep(arguments: &[&str], cluster: &Cluster) -> String {
    let peers: Vec<String> = cluster.peers().iter().map(ToString::to_string).collect();
    everstep_at(&peers.join(","), arguments, cluster)
}

pub fn everstep_at(address: &str, arguments: &[&str], cluster: &Cluster) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_everstep"))
        .args(["cluster"])
        .args(arguments)
        .args(["--address", address])
        .output()
        .expect("the command runs");
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("$ everstep cluster {}\n{text}", arguments.join(" "));
    assert!(output.status.success(), "{text}\n{}", cluster.last_log_lines());
    text
}
