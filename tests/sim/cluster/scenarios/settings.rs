//! An operator changes a live setting while faults, moves and splits go on.

use proto::everstep::admin::v1::{ChangeSettingsRequest, ListSettingsRequest, PlanSettingsRequest, SettingChange};
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::workflowservice::v1::{DescribeWorkflowExecutionRequest, StartWorkflowExecutionRequest};
use tonic::Status;

use super::growth::{begin_splits, come_to_rest};
use super::mishaps::episode;
use crate::load::Load;
use crate::operator::{admin, bring_up, eventually, seconds, within};
use crate::site::Site;
use crate::workers::{NAMESPACE, client, queue};
use crate::world::{self, percent, pick, require};
use crate::{checks, faults};

/// The shards apply this setting, and every new workflow shows it.
const KEY: &str = "defaults.workflow_task_timeout";

/// Returns whether the cluster says that the change has arrived everywhere.
pub(super) async fn change(node: u64, namespace: &str, key: &str, value: String) -> Result<bool, Status> {
    let changes = vec![SettingChange { namespace: namespace.into(), key: key.into(), value: Some(value) }];
    let version =
        within(20, admin(node).plan_settings(PlanSettingsRequest { changes: changes.clone() })).await?.version;
    let request = ChangeSettingsRequest { changes, version, identity: "operator".into() };
    Ok(within(20, admin(node).change_settings(request)).await?.behind.is_empty())
}

async fn value_in_new_workflow(node: u64) -> Result<String, Status> {
    let workflow_id = format!("probe-{}", world::random(|random| random.below(1 << 40)));
    within(
        10,
        client(node).start_workflow_execution(StartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_id: workflow_id.clone(),
            workflow_type: Some(WorkflowType { name: "probe".into() }),
            task_queue: queue("probes"),
            ..Default::default()
        }),
    )
    .await?;
    let execution = Some(WorkflowExecution { workflow_id, run_id: String::new() });
    let request = DescribeWorkflowExecutionRequest { namespace: NAMESPACE.into(), execution };
    let config =
        within(10, client(node).describe_workflow_execution(request)).await?.execution_config.unwrap_or_default();
    Ok(format!("{}s", config.default_workflow_task_timeout.unwrap_or_default().seconds))
}

async fn new_workflows_have(site: &Site, value: &str) {
    for found in
        futures::future::join_all((0..12).map(|_| value_in_new_workflow(pick(&site.nodes)))).await.into_iter().flatten()
    {
        world::count("probes");
        require(found == value, "safety", || format!("{KEY} is {value}, but a new workflow has {found}"));
    }
}

pub async fn under_faults() {
    let (site, namespace) = (Site::new(1..=pick(&[3, 5]), None), pick(&["", NAMESPACE]));
    bring_up(&site).await;
    let load = Load::start(&site.nodes, 1000);
    for value in ["7s", "8s"] {
        if percent(50) {
            begin_splits(&site).await;
        }
        let operator = async {
            tokio::time::sleep(world::up_to(3000)).await;
            if change(pick(&site.nodes), namespace, KEY, value.into()).await.unwrap_or_default() {
                world::count("changes of settings");
                new_workflows_have(&site, value).await;
            }
        };
        futures::join!(episode(&site, &load, pick(&[1, 4, 25])), operator);
        faults::heal();
        come_to_rest(&site).await;
        seconds(1).await;
        let stored = eventually(30, "progress", async || {
            let listed =
                within(20, admin(pick(&site.nodes)).list_settings(ListSettingsRequest { namespace: NAMESPACE.into() }))
                    .await;
            let listed = listed.map_err(|error| error.to_string())?;
            let setting = listed.settings.into_iter().find(|setting| setting.key == KEY && listed.notes.is_empty());
            setting.and_then(|setting| setting.value).ok_or_else(|| listed.notes.join("; "))
        });
        new_workflows_have(&site, &stored.await.text).await;
    }
    checks::safety(&site, &load).await;
}
