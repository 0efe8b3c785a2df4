//! Tests the HTTP API. Expected statuses and bodies are those of Temporal 1.31, unless docs/http-api.md says otherwise.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use everstep::api::http::bindings::{BINDINGS, find};
use everstep::client::TlsFlags;
use everstep::config::{Config, Permission, Tls};
use everstep::node::Node;
use everstep::tls::Folder;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use proto::temporal::api::workflowservice::v1::PollWorkflowTaskQueueRequest;
use serde_json::{Value, json};
use testkit::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tower::ServiceExt;

use crate::permissions::create_key;
use crate::support::{Client, node, queue, until};

const WORKFLOWS: &str = "/api/v1/namespaces/default/workflows";
const ORDER: &str = r#""workflowType": {"name": "order"}, "taskQueue": {"name": "orders"}"#;

struct Server {
    node: Node,
    client: Client,
    address: SocketAddr,
    _directory: TempDir,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) text: String,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    #[track_caller]
    fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text);
        self.json()
    }

    #[track_caller]
    fn assert_refused(&self, status: u16, code: i32, message: &str) {
        let body = self.json();
        let has_message = body["message"].as_str().is_some_and(|text| text.contains(message));
        assert!(self.status == status && body["code"] == code && has_message, "not {message:?}: {self:?}");
    }
}

async fn server(change: impl FnOnce(&mut Config)) -> Server {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        config.listen.http = Some("127.0.0.1:0".parse().expect("an address"));
        change(config);
    })
    .await;
    let address = node.http_address().expect("it is configured");
    Server { node, client: Client::new(channel), address, _directory: directory }
}

/// Sends one request with HTTP/1.1.
pub(crate) async fn send(address: SocketAddr, verb: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
    let stream = TcpStream::connect(address).await.expect("it listens");
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
    tokio::spawn(connection);
    let request = headers.iter().fold(Request::builder(), |request, (name, value)| request.header(*name, *value));
    let mut request = request.method(verb).uri(path).body(Full::new(Bytes::from(body.to_owned()))).expect("a request");
    request.headers_mut().entry("host").or_insert("localhost:7243".parse().expect("a header"));
    let response = sender.send_request(request).await.expect("a response");
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    Answer { status, text: String::from_utf8(body.to_vec()).expect("UTF-8") }
}

/// Sends the head of a POST that announces a body, and returns the response that comes without that body.
async fn announce(address: SocketAddr, path: &str, bytes: usize) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {bytes}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.expect("sent");
    let mut response = String::new();
    timeout(Duration::from_secs(20), stream.read_to_string(&mut response)).await.expect("no wait").expect("text");
    response
}

impl Server {
    async fn get(&self, path: &str) -> Answer {
        send(self.address, "GET", path, &[], "").await
    }

    async fn post(&self, path: &str, body: &str) -> Answer {
        send(self.address, "POST", path, &[], body).await
    }

    /// Starts a workflow. `fields` is empty, or further fields after a comma.
    async fn start(&self, id: &str, fields: &str) -> Answer {
        self.post(&format!("{WORKFLOWS}/{id}"), &format!("{{{ORDER}{fields}}}")).await
    }

    async fn started(&self, id: &str, query: &str) -> Value {
        let mut history = self.get(&format!("{WORKFLOWS}/{id}/history{query}")).await.ok();
        history["history"]["events"][0]["workflowExecutionStartedEventAttributes"].take()
    }

    async fn stop(self) {
        drop(self.client);
        self.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_is_started_signalled_listed_and_terminated() {
    let server = server(|_| {}).await;
    let run_id = server.start("a%2Fb%20c", r#", "workflowId": "overridden""#).await.ok()["runId"].take();
    let again = server.start("a%2Fb%20c", "").await;
    again.assert_refused(409, 6, "already running");
    let detail = &again.json()["details"][0];
    assert_eq!(
        detail["@type"],
        "type.googleapis.com/temporal.api.errordetails.v1.WorkflowExecutionAlreadyStartedFailure"
    );
    assert_eq!(detail["runId"], run_id);

    let path = format!("{WORKFLOWS}/a%2Fb%20c");
    server.post(&format!("{path}/signal/pay"), r#"{"input": [5]}"#).await.ok();
    let described = server.get(&format!("{path}?unknown=1&execution.workflowId=overridden")).await.ok();
    assert_eq!(described["workflowExecutionInfo"]["execution"], json!({"workflowId": "a/b c", "runId": run_id}));
    assert_eq!(described["workflowExecutionInfo"]["historyLength"], "3");
    let listed = server.get("/namespaces/default/workflows?query=WorkflowType+%3D+'order'&page_size=5").await.ok();
    assert_eq!(listed["executions"][0]["status"], "WORKFLOW_EXECUTION_STATUS_RUNNING");

    let (closed, terminate) = ("historyEventFilterType=2&waitNewEvent=true", format!("{path}/terminate"));
    let result = format!("{path}/history?{closed}");
    let (result, terminated) = tokio::join!(server.get(&result), server.post(&terminate, ""));
    assert_eq!(terminated.ok(), json!({}));
    assert_eq!(result.ok()["history"]["events"][0]["eventType"], "EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_in_shorthand_reach_the_worker_digit_for_digit() {
    let mut server = server(|_| {}).await;
    let input = r#"[{"z": 1.10, "a": [], "s": " \" "}, 123456789012345678901234567890, {"_protoMessageType": "a.B", "c": 1}, null]"#;
    server.start("w", &format!(r#", "input": {input}"#)).await.ok();
    let poll =
        PollWorkflowTaskQueueRequest { namespace: "default".into(), task_queue: queue("orders"), ..Default::default() };
    let task = server.client.poll_workflow_task_queue(poll).await.expect("a task").into_inner();
    let history = prost::Message::encode_to_vec(&task.history.expect("a history"));
    for data in [r#"{"z":1.10,"a":[],"s":" \" "}"#, "123456789012345678901234567890", r#"{"c":1}"#, "binary/null"] {
        assert!(String::from_utf8_lossy(&history).contains(data), "{data}");
    }
    let shown = r#""input":[{"z":1.10,"a":[],"s":" \" "},123456789012345678901234567890,{"_protoMessageType":"a.B","c":1},{"metadata":{"encoding":"YmluYXJ5L251bGw="}}]"#;
    let history = server.get(&format!("{WORKFLOWS}/w/history")).await;
    assert!(history.text.contains(shown), "{history:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_long_form_of_payloads_and_indentation_can_be_chosen() {
    let server = server(|_| {}).await;
    let binary = json!({"metadata": {"encoding": "YmluYXJ5L3BsYWlu"}, "data": "AAE="});
    let one = json!({"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "MQ=="});
    let lookalike = json!({"metadata": {"encoding": "utf-8 text"}, "data": "x"});
    let fields = format!(r#", "input": [{binary}, 1], "memo": {{"fields": {{"k": {lookalike}}}}}"#);
    server.start("w", &fields).await.ok();
    let started = server.started("w", "").await;
    assert_eq!(started["input"], json!({"payloads": [binary, 1]}));
    assert_eq!(started["memo"]["fields"]["k"], lookalike);
    assert_eq!(server.started("w", "?noPayloadShorthand").await["input"], json!({"payloads": [binary, one]}));

    let (signal, long) =
        (format!("{WORKFLOWS}/w/signal/s"), [("content-type", "application/json+no-payload-shorthand")]);
    send(server.address, "POST", &signal, &long, r#"{"input": [1]}"#).await.assert_refused(
        400,
        3,
        "expected an object",
    );
    send(server.address, "POST", &signal, &long, &json!({"input": {"payloads": [one]}}).to_string()).await.ok();

    assert!(!server.get("/system-info").await.text.contains('\n'));
    assert_eq!(server.get("/nothing?pretty").await.text, "{\n  \"code\": 5,\n  \"message\": \"Not Found\"\n}\n");
    let indented = send(server.address, "GET", "/system-info", &[("accept", "application/json+pretty")], "").await;
    assert!(indented.text.contains("\n  \"") && indented.ok() == server.get("/system-info").await.ok());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_temporals_status() {
    let server = server(|_| {}).await;
    server
        .start("w", r#", "workflow_id_reuse_policy": "AllowDuplicate", "workflowIdConflictPolicy": 1, "memo": null"#)
        .await
        .ok();
    for (fields, message) in [
        (r#", "nope": 1"#, r#"unknown field "nope""#),
        (r#", "task_queue": {}"#, r#"duplicate field "task_queue""#),
        (",\n\"identity\": 1", "(line 2:13): invalid value for string type: 1"),
        (r#", "workflowIdReusePolicy": "NOPE""#, r#"invalid value for enum type: "NOPE""#),
        (r#", "workflowRunTimeout": "1h""#, r#"google.protobuf.Duration type: "1h""#),
        (r#", "links": [{"batchJob": {}, "workflowEvent": {}}]"#, "is already set"),
        (r#", "links": [null]"#, "expected an object"),
        (",", "invalid JSON"),
    ] {
        server.start("other", fields).await.assert_refused(400, 3, message);
    }
    for (query, message) in [
        ("historyEventFilterType=NOPE", r#"parsing field "history_event_filter_type": "NOPE" is not a valid value"#),
        ("historyEventFilterType=9", "is not a valid value"),
        ("waitNewEvent=yes", "is not a valid value"),
        ("execution=1", "is not a valid value"),
        ("maximumPageSize=1&maximum_page_size=2", r#"too many values for field "maximum_page_size""#),
        ("execution.runId.x=1", r#"invalid path: "runId" is not a message"#),
    ] {
        server.get(&format!("{WORKFLOWS}/w/history?{query}")).await.assert_refused(400, 3, message);
    }
    server.get(&format!("{WORKFLOWS}/%ff")).await.assert_refused(400, 3, "not UTF-8");
    server.get(&format!("{WORKFLOWS}/other")).await.assert_refused(404, 5, "not found");
    server.get("/namespaces/nope/workflows").await.assert_refused(404, 5, "Namespace nope is not found.");
    server.post("/cluster/nexus/endpoints", "[]").await.assert_refused(400, 3, "expected an object");
    server.post("/system-info", "").await.assert_refused(501, 12, "Method Not Allowed");
    let soon = send(server.address, "GET", "/system-info", &[("grpc-timeout", "soon")], "").await;
    soon.assert_refused(400, 3, "invalid grpc-timeout: soon");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_and_nesting_past_the_limits_are_refused() {
    let server = server(|config| config.frontend.message_bytes_max = 1 << 20).await;
    let refused = announce(server.address, &format!("{WORKFLOWS}/w"), (1 << 20) + 1).await;
    assert!(refused.starts_with("HTTP/1.1 400") && refused.contains("http: request body too large"), "{refused}");
    let many = format!(r#", "input": [{}0]"#, "0,".repeat(100_000));
    server.start("w", &many).await.assert_refused(400, 3, "too large once it is converted");

    let nested = |depth: usize| format!(r#", "input": {}{}"#, "[".repeat(depth), "]".repeat(depth));
    server.start("w", &nested(10_000)).await.assert_refused(400, 3, "exceeded max depth");
    server.start("deep", &nested(9_999)).await.ok();
    let history = server.get(&format!("{WORKFLOWS}/deep/history?pretty")).await;
    assert!(history.status == 200 && history.text.len() < 30_000, "{} bytes", history.text.len());
    let causes = format!(r#"{{"failure": {}{{}}{}"#, r#"{"cause":"#.repeat(5000), "}".repeat(5001));
    server.post("/namespaces/default/activity-fail", &causes).await.assert_refused(400, 3, "max depth of 100");

    let large = "a".repeat(900_000);
    server.start("large", &format!(r#", "input": ["{large}"]"#)).await.ok();
    assert!(server.started("large", "").await["input"][0] == large);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_binding_reaches_its_rpc_and_is_in_the_openapi_documents() {
    let server = server(|_| {}).await;
    let (swagger, yaml) = (server.get("/swagger.json").await.ok(), server.get("/openapi.yaml").await);
    assert!(yaml.status == 200 && yaml.text.contains("openapi: 3."));
    let paths = swagger["paths"].as_object().expect("an object").values();
    let operations: usize = paths.map(|verbs| verbs.as_object().expect("an object").len()).sum();
    assert!(BINDINGS.len() > 200 && BINDINGS.len() == operations, "{} and {operations}", BINDINGS.len());
    for binding in BINDINGS.iter() {
        let segments = binding.template.split('/').map(|segment| if segment.starts_with('{') { "x" } else { segment });
        let path = segments.collect::<Vec<_>>().join("/");
        assert_eq!(find(&binding.verb, &path).expect("it fits").rpc, binding.rpc, "{path}");
        let answer = send(server.address, binding.verb.as_str(), &path, &[], "").await;
        let message = answer.json()["message"].take();
        assert!(
            answer.status != 500 && message != "Not Found" && message != "Method Not Allowed",
            "{path}: {answer:?}"
        );
    }
    let attributes = server.get("/cluster/namespaces/default/search-attributes").await.ok();
    assert_eq!(attributes["systemAttributes"]["WorkflowId"], "INDEXED_VALUE_TYPE_KEYWORD");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_and_the_audit_log_apply() {
    let audit = tempfile::NamedTempFile::new().expect("a temporary file");
    let server = server(|config| {
        config.auth.required = true;
        config.audit.file = Some(audit.path().into());
    })
    .await;
    let reader = format!("Bearer {}", create_key(&server.node, &["default:read"]).await.text);
    let writer = format!("Bearer {}", create_key(&server.node, &["default:write"]).await.text);
    let (address, order) = (server.address, format!("{{{ORDER}}}"));
    let call = async |key: &str, verb: &str, path: &str| {
        send(address, verb, path, &[("authorization", key), ("host", "flows.example.com")], &order).await
    };
    let path = format!("{WORKFLOWS}/w");
    let unread = announce(server.address, &path, 1 << 20).await;
    assert!(unread.starts_with("HTTP/1.1 403") && unread.contains("Request unauthorized."), "{unread}");
    call(&reader, "POST", &path).await.assert_refused(403, 7, "Request unauthorized.");
    call(&writer, "POST", "/namespaces/other/workflows/w").await.assert_refused(403, 7, "Request unauthorized.");
    call(&writer, "POST", &path).await.ok();
    call(&reader, "GET", &path).await.ok();
    server.get("/system-info").await.ok();
    server.get("/swagger.json").await.assert_refused(403, 7, "Request unauthorized.");
    send(address, "GET", "/swagger.json", &[("authorization", &reader)], "").await.ok();

    let written = || fs_err::read_to_string(audit.path()).expect("the audit log");
    until(|| async { written().matches('\n').count() == 3 }).await;
    let expected =
        [("read", "default", "PermissionDenied"), ("write", "other", "PermissionDenied"), ("write", "default", "Ok")];
    for (line, (role, namespace, result)) in written().lines().zip(expected) {
        let entry: Value = serde_json::from_str(line).expect("JSON");
        assert!(entry["call"] == "StartWorkflowExecution" && entry["workflow_id"] == "w", "{line}");
        assert!(entry["namespace"] == namespace && entry["result"] == result, "{line}");
        assert!(line.contains(&format!("default:{role}")) && line.contains(r#""from":"127.0.0.1:"#), "{line}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_gives_its_role_over_http2() {
    let directory = testkit::tempdir();
    let files = Folder::new(&directory.path().join("tls"), "everstep-node").create_again(1, &[]).expect("certificates");
    let (certificate, key) = files.nodes.first().cloned().unzip();
    let server = server(|config| {
        // The helper that starts the node connects without TLS.
        config.tls = Tls { certificate, key, ca: Some(files.ca.clone()), required: false, ..Tls::default() };
        config.auth.required = true;
        let permission: Permission = serde_json::from_value(json!("default:read")).expect("a permission");
        config.auth.certificates.insert("client".into(), vec![permission]);
    })
    .await;
    let (tls_cert, tls_key) = Some(files.client.clone()).unzip();
    let flags = TlsFlags { tls_ca: Some(files.ca.clone()), tls_cert, tls_key, ..TlsFlags::default() };
    let endpoint = Endpoint::from_shared(format!("http://{}", server.address)).expect("an address");
    let channel = flags.connector(None).expect("the files are valid").connect(&endpoint).await.expect("it connects");
    for (namespace, status) in [("default", 200), ("other", 403)] {
        let request = Request::get(format!("/namespaces/{namespace}/workflows")).body(Default::default());
        let response = channel.clone().oneshot(request.expect("a request")).await.expect("a response");
        assert_eq!(response.status(), status);
    }
    drop(channel);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_apply() {
    let server = server(|config| config.frontend.namespace_requests_per_second = 1).await;
    until(|| async { server.get(WORKFLOWS).await.status == 429 }).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_pages_cannot_use_the_port() {
    let server = server(|_| {}).await;
    server.start("w", "").await.ok();
    let signal = format!("{WORKFLOWS}/w/signal/s");
    for header in [("origin", "https://other.example.com"), ("origin", "null"), ("sec-fetch-site", "same-site")] {
        send(server.address, "POST", &signal, &[header], "").await.assert_refused(403, 7, "another site");
        send(server.address, "GET", WORKFLOWS, &[header], "").await.ok();
        send(server.address, "POST", &signal, &[header, ("authorization", "Bearer a")], "").await.ok();
    }
    send(server.address, "POST", &signal, &[("origin", "http://localhost:7243")], "").await.ok();
    let rebound = send(server.address, "GET", WORKFLOWS, &[("host", "other.example.com:7243")], "").await;
    rebound.assert_refused(403, 7, "frontend.http_allowed_hosts");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_configured_hosts_are_answered() {
    let server = server(|config| config.frontend.http_allowed_hosts = vec!["*.Example.com".into(), "a:1".into()]).await;
    for (host, status) in [("flows.example.COM:7243", 200), ("a:1", 200), ("a:2", 403), ("localhost", 403)] {
        assert_eq!(send(server.address, "GET", "/system-info", &[("host", host)], "").await.status, status, "{host}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_ends_at_its_timeout_and_every_request_at_shutdown() {
    let server = server(|config| config.frontend.shutdown_drain = Duration::from_secs(3)).await;
    server.start("w", "").await.ok();
    let (address, path) = (server.address, format!("{WORKFLOWS}/w/history?historyEventFilterType=2&waitNewEvent=true"));
    let short = timeout(Duration::from_secs(15), send(address, "GET", &path, &[("grpc-timeout", "2S")], ""));
    // The other two requests have been waiting for a while when the short poll ends.
    let stop = async {
        assert!(short.await.expect("it ends before the server's own timeout").ok()["nextPageToken"].is_string());
        server.stop().await;
    };
    let ((), poll, stalled) =
        tokio::join!(stop, send(address, "GET", &path, &[], ""), announce(address, "/cluster/namespaces", 10));
    assert!(poll.ok()["nextPageToken"].is_string(), "{poll:?}");
    assert!(stalled.starts_with("HTTP/1.1 503") && stalled.contains("shutting down"), "{stalled}");
}
