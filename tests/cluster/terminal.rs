//! Tests that a node started in a terminal keeps running after the terminal is closed.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use everstep::config::Config;
use rustix::process::{Pid, Signal, kill_process};
use testkit::free_address;

#[test]
fn a_node_outlives_its_terminal() {
    let directory = testkit::tempdir();
    let mut config = Config { data_dir: directory.path().join("data"), ..Config::default() };
    config.listen.api.set_port(free_address().port());
    config.listen.peer.set_port(free_address().port());
    let file = directory.path().join("everstep.toml");
    fs_err::write(&file, config.to_toml().expect("it can be written")).expect("written");
    let mut node = Command::new(env!("CARGO_BIN_EXE_everstep"))
        .args(["server", "--init", "--config"])
        .arg(&file)
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the server was built for this test");
    let log = BufReader::new(node.stderr.take().expect("it is a pipe"));
    // This consumes and closes the pipe, so the node's later writes to stderr fail, as with a closed terminal.
    assert!(log.lines().any(|line| line.expect("text").contains("serving")));
    let pid = Pid::from_child(&node);
    for signal in [Signal::HUP, Signal::TERM] {
        kill_process(pid, signal).expect("it is ours");
    }
    assert_eq!(node.wait().expect("it is ours").code(), Some(0), "it ends by SIGTERM, and in order");
}
