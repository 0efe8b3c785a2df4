//! How closed runs leave the cluster: by a shorter retention, when archival is disabled, and with their namespace.

use proto::everstep::archive::v1::GiveUpWaitingForArchiveRequest;
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;

use super::*;

impl Archived {
    /// Returns the namespace's new name.
    async fn delete_namespace(&self) -> String {
        let mut client =
            OperatorServiceClient::connect(format!("http://{}", self.node.api_address())).await.expect("it listens");
        let request = DeleteNamespaceRequest { namespace: "default".into(), ..Default::default() };
        client.delete_namespace(request).await.expect("it is deleted").into_inner().deleted_namespace
    }

    async fn until_gone(&self, namespace: &str) {
        until(|| async { self.node.namespaces().by_name(namespace).await.is_err() }).await;
    }

    /// Returns the number of runs that still wait.
    async fn give_up_waiting(&self, namespace: &str, dry_run: bool) -> Result<u64, Status> {
        let request = GiveUpWaitingForArchiveRequest { namespace: namespace.into(), dry_run };
        let response = self.service.clone().give_up_waiting_for_archive(request).await?;
        Ok(response.into_inner().backlog.unwrap_or_default().runs)
    }

    fn lose_the_storage(&self) {
        fs_err::rename(self.root().join("archives"), self.directory.path().join("elsewhere")).expect("it moves");
    }
}

#[tokio::test]
async fn a_shorter_retention_reaches_the_past_only_on_request() {
    let it = Archived::new(|_| {}).await;
    it.close("before").await;
    let workflow_execution_retention_ttl = Duration::from_millis(1).try_into().ok();
    it.update(NamespaceConfig { workflow_execution_retention_ttl, ..Default::default() }).await.expect("it is stored");
    it.close("after").await;
    until(|| async { it.describe("after", "").await.is_err() }).await;
    let apply = async |dry_run, retention| {
        let request = ApplyRetentionRequest { namespace: "default".into(), dry_run, retention };
        it.service.clone().apply_retention(request).await.map(tonic::Response::into_inner)
    };
    let planned = apply(true, 0).await.expect("it counts");
    assert!(refusal(apply(false, 2 * planned.retention).await).1.contains("changed meanwhile"));
    assert_eq!(refusal(apply(false, 0).await).0, Code::InvalidArgument);
    assert_eq!((planned.runs, it.closed_in_cluster().await), (1, 1));
    apply(false, planned.retention).await.expect("it is applied");
    until(|| async { it.closed_in_cluster().await == 0 }).await;
}

#[tokio::test]
async fn runs_that_wait_are_archived_although_archival_is_disabled() {
    let it = Archived::enabled().await;
    it.close("before").await;
    it.set((Disabled, Disabled), "").await.expect("it is disabled");
    it.close("after").await;
    it.shorten_retention().await;
    until(|| async { it.closed_in_cluster().await == 0 }).await;
    assert_eq!(it.list("").await.expect("a list"), "before");
    assert!(refusal(it.flush().await).1.contains("archival is disabled"));
}

#[tokio::test]
async fn a_deleted_namespace_archives_its_closed_runs_first() {
    let it = Archived::new(|_| {}).await;
    it.close("zqxjv").await;
    it.set((Enabled, Unspecified), "").await.expect("it is enabled");
    it.close("wkbyf").await;
    it.until_gone(&it.delete_namespace().await).await;
    assert!(it.has_text("ZQXJV") && it.has_text("WKBYF"));
}

#[tokio::test]
async fn runs_stay_while_the_storage_is_another_until_they_are_given_up() {
    let it = Archived::enabled().await;
    it.lose_the_storage();
    it.shorten_retention().await;
    it.close("a").await;
    assert!(refusal(it.flush().await).1.contains("must be the same folder or bucket on all nodes"));
    assert!(refusal(it.give_up_waiting("default", false).await).1.contains("disable its archival first"));
    it.set((Disabled, Disabled), "").await.expect("it is disabled");
    assert!(refusal(it.flush().await).1.contains("must be the same folder or bucket on all nodes"));
    assert_eq!((it.give_up_waiting("default", true).await.ok(), it.closed_in_cluster().await), (Some(1), 1));
    assert_eq!(it.give_up_waiting("default", false).await.ok(), Some(0));
    until(|| async { it.closed_in_cluster().await == 0 }).await;
    assert_eq!((refusal(it.describe("a", "").await).0, files_below(&it.root(), "runs").len()), (Code::NotFound, 0));
}

#[tokio::test]
async fn a_deletion_waits_for_a_lost_storage_until_its_runs_are_given_up() {
    let it = Archived::enabled().await;
    it.lose_the_storage();
    it.close("a").await;
    let name = it.delete_namespace().await;
    until(|| async { it.node.server().status().await.nodes.iter().any(|node| !node.archive_error.is_empty()) }).await;
    assert_eq!(it.give_up_waiting(&name, true).await.ok(), Some(1));
    assert_eq!(it.give_up_waiting(&name, false).await.ok(), Some(0));
    it.until_gone(&name).await;
}
