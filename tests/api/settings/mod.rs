//! Live settings: the effect of each key, their order, and the question before a change that ends workflows.

mod effects;
pub(crate) mod probe;

use everstep::config::live::{Key, Scope};
use everstep::node::Node;
use futures::future::join_all;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{
    ChangeSettingsRequest, ListSettingsRequest, PlanSettingsRequest, PlanSettingsResponse, SettingChange,
};
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use self::probe::{Probe, request};
use crate::support::{Client, node, until};

struct Operator(AdminClient<Channel>);

fn change(namespace: &str, key: Key, value: Option<&str>) -> SettingChange {
    SettingChange { namespace: namespace.into(), key: key.name().into(), value: value.map(Into::into) }
}

impl Operator {
    async fn of(node: &Node) -> Self {
        Self(
            AdminClient::connect(format!("http://{}", node.server().node_status().peer_address))
                .await
                .expect("it listens"),
        )
    }

    async fn plan(&mut self, changes: &[SettingChange]) -> Result<PlanSettingsResponse, Status> {
        Ok(self.0.plan_settings(PlanSettingsRequest { changes: changes.into() }).await?.into_inner())
    }

    async fn apply(&mut self, changes: &[SettingChange], version: i64) -> Result<(), Status> {
        let done = self
            .0
            .change_settings(ChangeSettingsRequest { changes: changes.into(), version, identity: "me".into() })
            .await?;
        assert_eq!(done.into_inner(), Default::default());
        Ok(())
    }

    async fn set(&mut self, changes: &[SettingChange]) {
        let version = self.plan(&[]).await.expect("a plan").version;
        self.apply(changes, version).await.expect("valid changes");
    }

    async fn shown(&mut self, namespace: &str, key: Key) -> String {
        let listed = self.0.list_settings(ListSettingsRequest { namespace: namespace.into() }).await.expect("a list");
        let found =
            listed.into_inner().settings.into_iter().find(|it| it.key == key.name()).expect("every key is listed");
        format!("{} from {}", found.value.unwrap_or_default().text, found.source)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_live_key_has_its_effect_and_only_in_its_scope() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| ()).await;
    let (mut operator, client) = (Operator::of(&node).await, Client::new(channel.clone()));
    let endpoint = json!({"spec": {"name": "shop", "target": {"worker": {"namespace": "other", "taskQueue": "q"}}}});
    OperatorServiceClient::new(channel).create_nexus_endpoint(request(&endpoint)).await.expect("an endpoint");
    let (mut changes, mut of_namespaces) = (Vec::new(), Vec::new());
    // Holding the format switch takes an upgraded cluster, so tests/formats checks it.
    for &key in Key::ALL.iter().filter(|key| !effects::SIMULATED.contains(key)) {
        let (plain, changed) =
            (Probe::new(client.clone(), key.field()).await, Probe::new(client.clone(), key.name()).await);
        let value = effects::case(key, &changed).0;
        if key.scope() == Scope::Cluster {
            operator.set(&[change("", key, Some(value))]).await;
            assert!(effects::case(key, &changed).1.await, "{key:?} has no effect");
            operator.set(&[change("", key, None)]).await;
            assert!(!effects::case(key, &plain).1.await, "{key:?} keeps its effect");
            continue;
        }
        if key == Key::NamespaceBurstRatio {
            changes
                .extend([&plain, &changed].map(|it| change(&it.namespace, Key::NamespaceRequestsPerSecond, Some("1"))));
        }
        changes.push(change(&changed.namespace, key, Some(value)));
        of_namespaces.extend([(key, plain, false), (key, changed, true)]);
    }
    operator.set(&changes).await;
    let wrong = of_namespaces
        .iter()
        .map(async |(key, probe, is_set)| (effects::case(*key, probe).1.await != *is_set).then_some((key, is_set)));
    assert_eq!(Vec::from_iter(join_all(wrong).await.into_iter().flatten()), []);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_narrowest_value_counts_also_for_timers_and_after_a_restart() {
    let (directory, key) = (testkit::tempdir(), Key::HistoryEvents);
    let (first, _) = node(directory.path(), |config| config.limits.history_events = 4).await;
    let mut operator = Operator::of(&first).await;
    assert_eq!(operator.shown("default", key).await, "4 from file");
    operator.set(&[change("", key, Some("5")), change("roomy", key, Some("100"))]).await;
    first.shutdown().await;

    let (node, channel) = node(directory.path(), |config| config.limits.history_events = 4).await;
    let mut operator = Operator::of(&node).await;
    for (name, shown, is_ended) in [("roomy", "100 from namespace", false), ("tight", "5 from cluster", true)] {
        let probe = Probe::new(Client::new(channel.clone()), name).await;
        assert_eq!(operator.shown(name, key).await, shown);
        probe
            .command("start_timer", &[json!({"timerId": "t", "startToFireTimeout": "0.01s"})])
            .await
            .expect("five events fit");
        until(|| probe.history_has("TimerFired")).await;
        assert_eq!(probe.history_has("Terminated").await, is_ended, "{name}");
    }
    OperatorServiceClient::new(channel.clone())
        .delete_namespace(request(&json!({"namespace": "roomy"})))
        .await
        .expect("it is deleted");
    Probe::new(Client::new(channel), "roomy").await;
    assert_eq!(operator.shown("roomy", key).await, "5 from cluster");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lower_limit_is_counted_and_a_wrong_change_changes_nothing() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| ()).await;
    let (mut operator, probe) = (Operator::of(&node).await, Probe::new(Client::new(channel), "shop").await);
    probe.start(json!({"workflowId": "short"})).await;
    probe.start(json!({})).await;
    probe.signal_twice().await.expect("it has four events");
    let lower = change("", Key::HistoryEvents, Some("4"));
    let plan = operator.plan(std::slice::from_ref(&lower)).await.expect("a plan");
    assert!(
        plan.dangers.concat().starts_with("limits.history_events falls to 4 for the cluster: 1 of 2 open"),
        "{plan:?}"
    );
    for wrong in [change("shop", Key::RetentionMin, Some("2h")), change("", Key::PollTimeout, Some("5"))] {
        let refused = operator.apply(&[lower.clone(), wrong.clone()], plan.version).await.expect_err("it is wrong");
        assert!(refused.message().starts_with(&wrong.key), "{refused}");
    }
    assert_eq!(operator.shown("shop", Key::HistoryEvents).await, "51200 from default");
    operator.set(&[lower.clone(), change("shop", Key::HistoryEvents, Some("9"))]).await;
    assert_eq!(operator.apply(&[lower], plan.version).await.map_err(|it| it.code()), Err(Code::Aborted));
    let plan = operator.plan(&[change("shop", Key::HistoryEvents, None)]).await.expect("a plan");
    assert!(plan.dangers.concat().contains("for the namespace \"shop\": 1 of 2"), "{plan:?}");
    node.shutdown().await;
}
