//! Hooks that call a URL, the attributes for trouble, and the explanations.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine};
use everstep::config::Config;
use hmac::{Hmac, KeyInit, Mac};
use parking_lot::Mutex;
use proto::everstep::trouble::v1::trouble_service_client::TroubleServiceClient;
use proto::everstep::trouble::v1::update_hook_request::Change;
use proto::everstep::trouble::v1::{
    DescribeTroubleRequest, Hook, ListHooksRequest, ListTroublesRequest, UpdateHookRequest, hook,
};
use proto::temporal::api::enums::v1::WorkflowExecutionStatus;
use serde_json::{Value, json};
use sha2::Sha256;

use crate::settings::probe::{Probe, call};
use crate::support::{Client, node, terminate, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_url_gets_a_signed_notice_until_it_accepts_it() {
    let (directory, received) = (testkit::tempdir(), Arc::new(Mutex::new(Vec::<(HeaderMap, String)>::new())));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, requests) = (listener.local_addr().expect("an address"), received.clone());
    let receiver = axum::Router::new().fallback(async move |headers: HeaderMap, body: String| {
        let mut all = requests.lock();
        all.push((headers, body));
        if all.len() == 1 { StatusCode::NOT_FOUND } else { StatusCode::OK }
    });
    tokio::spawn(axum::serve(listener, receiver).into_future());
    let allowed =
        Config::parse(&format!("[[callbacks.allowed_addresses]]\npattern = '{address}'\nallow_insecure = true"))
            .expect("valid");
    let (node, channel) = node(directory.path(), |config| config.callbacks = allowed.callbacks).await;
    let (probe, client) = (Probe::new(Client::new(channel.clone()), "shop").await, TroubleServiceClient::new(channel));
    let set = async |url: String| {
        let (statuses, target) = (vec![WorkflowExecutionStatus::Terminated.into()], Some(hook::Target::Url(url)));
        let change =
            Some(Change::Put(Hook { name: "ends".into(), statuses, target, per_second: 10, ..Default::default() }));
        client
            .clone()
            .update_hook(UpdateHookRequest { namespace: "shop".into(), change })
            .await
            .map(|answer| answer.into_inner().secret)
    };
    assert!(set("http://127.0.0.1:1/".into()).await.is_err_and(|it| it.message().contains("allowed_addresses")));
    let secret = set(format!("http://{address}/")).await.expect("it is set");

    probe.start(json!({"input": ["a secret"]})).await;
    terminate(&mut probe.client.clone(), "shop", "w").await;
    let backlog = async || {
        client
            .clone()
            .list_hooks(ListHooksRequest { namespace: "shop".into() })
            .await
            .expect("a list")
            .into_inner()
            .backlogs["ends"]
            .clone()
    };
    until(|| async { backlog().await.last_error.contains("404") }).await;
    until(|| async { backlog().await.count == 0 }).await;
    let [(_, first), (headers, body)] = <[_; 2]>::try_from(received.lock().clone()).expect("two requests");
    let (notice, header) =
        (serde_json::from_str::<Value>(&body).expect("JSON"), |name: &str| headers[name].to_str().expect("text"));
    assert_eq!((&notice["workflow_id"], &notice["status"], first), (&json!("w"), &json!("Terminated"), body.clone()));
    assert!(!body.contains("secret"));
    let signed = format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp"));
    let mac = Hmac::<Sha256>::new_from_slice(&secret).expect("any key").chain_update(signed).finalize();
    assert_eq!(header("webhook-signature"), format!("v1,{}", BASE64_STANDARD.encode(mac.into_bytes())));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_task_is_counted_listed_and_explained() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| ()).await;
    let (probe, mut client) =
        (Probe::new(Client::new(channel.clone()), "shop").await, TroubleServiceClient::new(channel));
    let token = BASE64_STANDARD.encode(probe.first_task().await.task_token);
    let cause = "WORKFLOW_TASK_FAILED_CAUSE_NON_DETERMINISTIC_ERROR";
    call!(probe, respond_workflow_task_failed, {"taskToken": token, "cause": cause, "failure": {"message": "a < b"}})
        .expect("it fails");
    probe.start(json!({"workflowId": "fine"})).await;

    let counted =
        call!(probe, count_workflow_executions, {"query": "EverstepTrouble = 'TaskFails' GROUP BY EverstepErrorType"})
            .expect("a count");
    assert_eq!((counted.count, &counted.groups[0].group_values[0].data[..]), (1, &b"\"NonDeterministicError\""[..]));
    let groups = client
        .list_troubles(ListTroublesRequest { namespace: "shop".into() })
        .await
        .expect("a list")
        .into_inner()
        .groups;
    assert_eq!(
        (&*groups[0].text, groups[0].count, &*groups[0].runs[0].message),
        ("The workflow task of order keeps failing", 1, "a < b")
    );
    let request = DescribeTroubleRequest { namespace: "shop".into(), workflow_id: "w".into(), ..Default::default() };
    let explained = client.describe_trouble(request).await.expect("an explanation").into_inner();
    assert_eq!(explained.sentences[0].text, "Its workflow task keeps failing (attempt 2): a < b");
    node.shutdown().await;
}
