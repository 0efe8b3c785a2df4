//! ORDER BY and LIKE, over several shards and pages.

use std::collections::BTreeSet;

use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::workflowservice::v1::ListWorkflowExecutionsRequest;
use serde_json::json;
use tonic::Status;

use crate::settings::probe::{Probe, request};
use crate::support::{Client, node, terminate};

async fn ids(probe: &Probe, query: &str) -> Result<String, Status> {
    let mut request: ListWorkflowExecutionsRequest = probe.request(json!({"query": query, "pageSize": 2})).into_inner();
    let mut ids = Vec::new();
    loop {
        let page = probe.client.clone().list_workflow_executions(request.clone()).await?.into_inner();
        ids.extend(page.executions.into_iter().filter_map(|info| info.execution).map(|run| run.workflow_id));
        if page.next_page_token.is_empty() {
            return Ok(ids.join(" "));
        }
        request.next_page_token = page.next_page_token;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_follow_the_order_and_the_pattern() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| ()).await;
    let probe = Probe::new(Client::new(channel.clone()), "shop").await;
    let attributes = json!({"namespace": "shop", "searchAttributes": {"Price": 4}});
    OperatorServiceClient::new(channel).add_search_attributes(request(&attributes)).await.expect("it is added");
    probe.start(json!({"workflowId": "none"})).await;
    for (id, price) in [("a", 2.5), ("a_b", -7.0), ("Axb", 10.0), ("é", 2.5), ("b", -0.5)] {
        probe.start(json!({"workflowId": id, "searchAttributes": {"indexedFields": {"Price": price}}})).await;
    }
    for (query, expected) in [
        ("ORDER BY Price", "a_b b é a Axb none"),
        ("StartTime <= now() order by Price desc, WorkflowId", "Axb a é b a_b none"),
        ("ORDER BY WorkflowId DESC", "é none b a_b a Axb"),
        ("WorkflowId LIKE 'a_b' ORDER BY StartTime", "a_b Axb"),
        (r"WorkflowId LIKE 'a\_%'", "a_b"),
        ("WorkflowId NOT LIKE '%b' ORDER BY ExecutionStatus", "é a none"),
    ] {
        assert_eq!(ids(&probe, query).await.expect(query), expected, "{query}");
    }
    for (query, reason) in [
        ("ORDER BY BuildIds", "unable to sort"),
        ("ORDER BY Nope", "'Nope'"),
        ("Price LIKE '1%'", "not supported"),
        ("WorkflowId LIKE 'a' ESCAPE '!'", "ESCAPE"),
    ] {
        assert!(ids(&probe, query).await.is_err_and(|it| it.message().contains(reason)), "{query}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_closes_between_two_pages_is_listed_once() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| ()).await;
    for (number, query) in
        ["", "ORDER BY CloseTime DESC", "ORDER BY ExecutionStatus", "ORDER BY WorkflowId"].into_iter().enumerate()
    {
        let probe = Probe::new(Client::new(channel.clone()), &format!("shop-{number}")).await;
        let (all, mut listed) = (["a", "b", "c", "d", "e"], Vec::new());
        for id in all {
            probe.start(json!({"workflowId": id})).await;
        }
        let mut request: ListWorkflowExecutionsRequest =
            probe.request(json!({"query": query, "pageSize": 2})).into_inner();
        for closing in [["a", "e"], ["b", "d"], ["c", "c"]] {
            let page = probe.client.clone().list_workflow_executions(request.clone()).await.expect(query).into_inner();
            listed.extend(page.executions.into_iter().filter_map(|info| info.execution).map(|run| run.workflow_id));
            request.next_page_token = page.next_page_token;
            for id in BTreeSet::from(closing) {
                terminate(&mut probe.client.clone(), &probe.namespace, id).await;
            }
        }
        listed.sort();
        assert_eq!((listed, request.next_page_token.len()), (all.map(String::from).to_vec(), 0), "{query}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn far_dates_and_large_numbers_compare_as_they_were_written() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| ()).await;
    let probe = Probe::new(Client::new(channel.clone()), "shop").await;
    let attributes = json!({"namespace": "shop", "searchAttributes": {"Due": 6, "Serial": 3}});
    OperatorServiceClient::new(channel).add_search_attributes(request(&attributes)).await.expect("they are added");
    for (id, year, serial) in [("a", 9999, (1_i64 << 53) + 1), ("b", 2500, 1 << 53), ("c", 1200, 0)] {
        let fields = json!({"Due": format!("{year}-01-01T00:00:00Z"), "Serial": serial});
        probe.start(json!({"workflowId": id, "searchAttributes": {"indexedFields": fields}})).await;
    }
    for (query, expected) in [
        ("ORDER BY Due", "c b a"),
        ("Due > '3000-01-01T00:00:00Z'", "a"),
        ("Due < '1300-01-01T00:00:00Z'", "c"),
        ("Serial > 9007199254740992.0", "a"),
    ] {
        assert_eq!(ids(&probe, query).await.expect(query), expected, "{query}");
    }
    node.shutdown().await;
}
