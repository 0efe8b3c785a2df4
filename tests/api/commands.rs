//! Tests the `tls`, `key` and `config` commands, and what a server process logs about certificates, logins and traces.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use everstep::tls::Folder;
use proto::temporal::api::workflowservice::v1::GetSystemInfoRequest;
use serde_json::Value;

use crate::support::{Client, until};

const PEER_TLS: &str = "[peer_tls]\ncertificate = 'certs/node-1.pem'\nkey = 'certs/node-1.key'\nca = 'certs/ca.pem'\n";

fn everstep(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_everstep"));
    command.args(line.split_whitespace()).current_dir(folder).env_clear().stdin(Stdio::null());
    command
}

/// Runs a command, and returns whether it succeeded, its stdout and its stderr.
fn run(command: &mut Command) -> (bool, String, String) {
    let done = command.output().expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (done.status.success(), text(done.stdout), text(done.stderr))
}

fn json(command: &mut Command) -> Value {
    let (is_done, output, errors) = run(command.args(["--output", "json"]));
    assert!(is_done, "{errors}");
    serde_json::from_str(&output).expect("only JSON")
}

fn certificates(folder: &Path, name: &str, days_ago: i64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() as i64;
    Folder::new(&folder.join(name), "everstep-node").at(now - days_ago * 86_400).create(2, &[]).expect("created");
}

/// A node in a process of its own.
struct Server<'f> {
    folder: &'f Path,
    id: u64,
    api: SocketAddr,
    peer: SocketAddr,
    web: SocketAddr,
    metrics: SocketAddr,
    process: Child,
}

impl<'f> Server<'f> {
    fn start(folder: &'f Path, id: u64, settings: &str) -> Self {
        let [api, peer, web, metrics] = [(); 4].map(|()| testkit::free_address());
        let listen = format!("[listen]\napi = '{api}'\npeer = '{peer}'\nweb = '{web}'\nmetrics = '{metrics}'");
        let config = format!("node_id = {id}\ndata_dir = 'data-{id}'\n{settings}\n{listen}");
        fs_err::write(folder.join(format!("{id}.toml")), config).expect("written");
        let log = fs_err::File::create(folder.join(format!("{id}.log"))).expect("created").into_parts().0;
        let process =
            everstep(folder, &format!("server --init --config {id}.toml")).stderr(log).spawn().expect("it runs");
        Self { folder, id, api, peer, web, metrics, process }
    }

    fn log(&self) -> String {
        fs_err::read_to_string(self.folder.join(format!("{}.log", self.id))).expect("readable")
    }

    fn lines(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    async fn logs(&self, text: &str) {
        until(|| async { self.lines(text) > 0 }).await;
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).ok();
        if std::thread::panicking() {
            eprintln!("the log of node {}:\n{}", self.id, self.log());
        }
    }
}

fn get(address: SocketAddr, path: &str, cookie: &str) -> String {
    let (mut connection, mut answer) = (TcpStream::connect(address).expect("it listens"), String::new());
    write!(connection, "GET {path} HTTP/1.0\r\ncookie: {cookie}\r\n\r\n").expect("sent");
    connection.read_to_string(&mut answer).expect("an answer");
    answer
}

#[test]
fn config_check_finds_what_would_stop_a_node_or_its_clients() {
    let folder = testkit::tempdir();
    let folder = folder.path();
    for (name, days_ago) in [("certs", 0), ("other", 0), ("old", 820), ("expired", 830)] {
        certificates(folder, name, days_ago);
    }
    let check = |settings: &str| {
        fs_err::write(folder.join("node.toml"), settings).expect("written");
        run(&mut everstep(folder, "config check node.toml"))
    };
    let tokens = "[auth]\nrequired = true\ntoken_keys = ['http://127.0.0.1:1/keys']\n";
    let login = "[login]\nissuer = 'http://127.0.0.1:1'\nclient_id = 'a'\nurl = 'http://127.0.0.1:2'\n";
    let mistakes = [
        (PEER_TLS.replace("node-1.pem", "gone.pem"), "gone.pem"),
        (PEER_TLS.replace("node-1.key", "node-2.key"), "cannot be used together"),
        (PEER_TLS.replace("node-1", "client"), "lacks the DNS name everstep-node"),
        (PEER_TLS.replace("certs/ca", "other/ca"), "is not from a CA in peer_tls.ca"),
        (PEER_TLS.replace("certs", "expired"), "expired at"),
        (PEER_TLS.replace("peer_tls", "tls").replace("node-1", "client"), "does not allow server authentication"),
        ("[backup]\nstorage = 'gs://bucket'".into(), "backup.storage"),
        ("[audit]\nfile = 'gone/audit.jsonl'".into(), "audit.file"),
        ("data_dir = 'certs/ca.pem/data'".into(), "data_dir"),
        ("[traces]\nendpoint = 'http://127.0.0.1: 1'".into(), "traces.endpoint"),
        (tokens.into(), "token_audience"),
        (tokens.replace("http://127.0.0.1:1/keys", "certs/ca.pem") + "token_audience = 'a'", "not a JSON Web Key Set"),
        ("[listen]\napi = ':7233'".into(), "insecure = true"),
        (format!("{tokens}{login}client_secret_file = 'gone'"), "login.client_secret_file"),
        (format!("{tokens}{login}client_secret_file = 'a'\nparameters = {{ state = 'a' }}"), "login.parameters"),
    ];
    for (settings, expected) in mistakes {
        let (is_valid, _, errors) = check(&settings);
        assert!(!is_valid && errors.contains(expected), "{settings}: {errors}");
    }
    for (settings, warning) in
        [(PEER_TLS.replace("certs", "old"), "expires soon"), (format!("insecure = true\n{tokens}"), "token_issuer")]
    {
        let (is_valid, _, errors) = check(&settings);
        assert!(is_valid && errors.starts_with("warning: ") && errors.contains(warning), "{settings}: {errors}");
    }
    let right = check(&format!("data_dir = 'data'\n{PEER_TLS}[audit]\nfile = 'data/audit.jsonl'"));
    assert_eq!(right, (true, "node.toml: valid\n".into(), String::new()));
    assert!(!folder.join("data").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_keys_are_managed_with_json_and_the_environment() {
    let folder = testkit::tempdir();
    let tls = |line: &str| json(&mut everstep(folder.path(), &format!("tls {line}")));
    assert_eq!(tls("create certs --nodes 1")["certificates"][1]["key"], "certs/node-1.key");
    assert_eq!(tls("add certs --client payments")["certificates"][0]["name"], "payments");
    assert_eq!(tls("add certs --node 4")["certificates"][0]["certificate"], "certs/node-4.pem");
    for (line, trusted_cas) in
        [("renew certs", 1), ("rotate certs", 2), ("rotate certs --finish", 1), ("list certs", 1)]
    {
        let counts = ["authorities", "certificates"].into_iter().zip([trusted_cas, 4]);
        let listed = tls(line);
        counts.for_each(|(field, count)| assert_eq!(listed[field].as_array().map(Vec::len), Some(count), "{line}"));
    }

    let server = Server::start(folder.path(), 1, PEER_TLS);
    server.logs(" serving ").await;
    let key = |line: &str| {
        let mut command = everstep(folder.path(), &format!("key {line} --address {}", server.peer));
        let files = [("CA", "ca.pem"), ("CERT", "node-4.pem"), ("KEY", "node-4.key")];
        command.envs(files.map(|(name, file)| (format!("EVERSTEP_TLS_{name}"), format!("certs/{file}"))));
        command
    };
    let created = json(&mut key("create ci -p default:write"));
    let id = created["id"].as_str().expect("an id");
    assert!(created["key"].as_str().is_some_and(|text| text.starts_with(&format!("everstep_{id}_"))));
    assert_eq!(json(&mut key("list"))[0]["id"], id);
    assert_eq!(json(&mut key(&format!("revoke {id}")))["revoked"], true);
    let (is_created, _, errors) = run(&mut key("create ci -p default:read,defualt:write,temporal-system:read"));
    assert!(is_created && errors.matches("warning").count() == 1 && errors.contains("\"defualt\""), "{errors}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_tls_variables_count_as_unset() {
    let folder = testkit::tempdir();
    let server = Server::start(folder.path(), 1, "");
    server.logs(" serving ").await;
    let mut command = everstep(folder.path(), &format!("key list --address {}", server.peer));
    command.envs(["CA", "CERT", "KEY", "NAME"].map(|name| (format!("EVERSTEP_TLS_{name}"), "")));
    assert_eq!(json(&mut command), Value::Array(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_logged_with_its_cause_and_only_once() {
    let folder = testkit::tempdir();
    certificates(folder.path(), "certs", 830);
    // A first start has a listener of its own while the node is empty, so count the lines of the second.
    Server::start(folder.path(), 1, PEER_TLS).logs(" serving ").await;
    let first = Server::start(folder.path(), 1, PEER_TLS);
    first.logs(" serving ").await;
    // Connect like two port probes, two clients that leave after the first byte of the TLS handshake, and a plain HTTP
    // client.
    for greeting in ["", "", "\x16", "\x16", "GET /"] {
        TcpStream::connect(first.peer).and_then(|mut probe| probe.write_all(greeting.as_bytes())).expect("sent");
    }
    let second = Server::start(folder.path(), 2, &format!("join = ['{}']\n{PEER_TLS}", first.peer));
    second.logs("the certificate of the server expired at").await;
    first.logs("the client refuses our certificate: it has expired").await;
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    assert_eq!(second.lines("cannot open a TLS connection"), 1);
    assert_eq!((first.lines("node-1.pem: expired at"), first.lines("expires soon")), (1, 0));
    assert_eq!((first.lines("refusing a connection"), first.lines("does not use TLS")), (2, 1));
    assert_eq!(first.lines("closed its connection during the TLS handshake"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_traces_and_refused_logins_are_logged_within_limits() {
    let folder = testkit::tempdir();
    // A trace collector that speaks HTTP but not OTLP, so every export fails.
    let collector = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("http://{}", collector.local_addr().expect("bound"));
    tokio::spawn(async move { axum::serve(collector, axum::Router::new()).await });
    let settings = format!("[auth]\nrequired = true\n[traces]\nendpoint = '{endpoint}'\none_in = 1");
    let server = Server::start(folder.path(), 1, &settings);
    server.logs(" serving ").await;
    assert!(get(server.metrics, "/metrics", "").contains("\neverstep_trace_spans_lost 0\n"));
    let mut client = Client::connect(format!("http://{}", server.api)).await.expect("it listens");
    client.get_system_info(GetSystemInfoRequest {}).await.expect("it is open to everybody");

    let begun = std::time::Instant::now();
    (0..50).for_each(|_| assert!(get(server.web, "/", "everstep-session=wrong").contains(" 303 ")));
    assert!((1..=1 + begun.elapsed().as_secs() as usize).contains(&server.lines("refusing a login")));
    server.logs("cannot send traces").await;
    assert!(!get(server.metrics, "/metrics", "").contains("\neverstep_trace_spans_lost 0\n"));
}
