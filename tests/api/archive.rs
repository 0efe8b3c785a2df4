//! Archival through Temporal's API, and the upkeep of an archive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use everstep::config::Config;
use everstep::node::Node;
use proto::Message;
use proto::everstep::archive::v1::archive_service_client::ArchiveServiceClient;
use proto::everstep::archive::v1::{
    ApplyRetentionRequest, EraseFromArchiveRequest, FlushArchiveRequest, PruneArchiveRequest, VerifyArchiveRequest,
    VerifyArchiveResponse,
};
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowExecution};
use proto::temporal::api::enums::v1::ArchivalState::{self, Disabled, Enabled, Unspecified};
use proto::temporal::api::namespace::v1::NamespaceConfig;
use proto::temporal::api::workflowservice::v1 as service;
use testkit::TempDir;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::support::{Client, node, start_request, terminate, until};

mod days;
mod leaving;

struct Archived {
    node: Node,
    directory: TempDir,
    client: Client,
    service: ArchiveServiceClient<Channel>,
}

fn execution(workflow_id: &str, run_id: &str) -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() })
}

fn files_below(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs_err::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let found = paths.flat_map(|path| if path.is_dir() { files_below(&path, extension) } else { vec![path] });
    found.filter(|path| path.extension().is_some_and(|own| own == extension)).collect()
}

impl Archived {
    /// Starts a node with one shard, which archives only when it is told to.
    async fn new(change: impl FnOnce(&mut Config)) -> Self {
        let directory = testkit::tempdir();
        let (node, channel) = node(&directory.path().join("data"), |config| {
            config.archive.storage = Some(directory.path().join("archive").display().to_string());
            (config.data_shards, config.limits.retention_min) = (1, Duration::ZERO);
            change(config);
        })
        .await;
        Self { node, directory, client: Client::new(channel.clone()), service: ArchiveServiceClient::new(channel) }
    }

    async fn enabled() -> Self {
        let this = Self::new(|_| {}).await;
        this.set((Enabled, Unspecified), "").await.expect("it is enabled");
        this
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("archive")
    }

    async fn update(&self, config: NamespaceConfig) -> Result<NamespaceConfig, Status> {
        let request =
            service::UpdateNamespaceRequest { namespace: "default".into(), config: Some(config), ..Default::default() };
        Ok(self.client.clone().update_namespace(request).await?.into_inner().config.unwrap_or_default())
    }

    async fn set(
        &self,
        (history, visibility): (ArchivalState, ArchivalState),
        uri: &str,
    ) -> Result<NamespaceConfig, Status> {
        let (history_archival_state, visibility_archival_state, history_archival_uri) =
            (history.into(), visibility.into(), uri.into());
        self.update(NamespaceConfig {
            history_archival_state,
            visibility_archival_state,
            history_archival_uri,
            ..Default::default()
        })
        .await
    }

    /// Starts and ends a run whose input is its id in upper case. Returns the run id.
    async fn close(&self, id: &str) -> String {
        let input = Payloads { payloads: vec![Payload { data: id.to_uppercase().into(), ..Default::default() }] };
        let request_id = rand::random::<u64>().to_string();
        let request =
            service::StartWorkflowExecutionRequest { input: Some(input), request_id, ..start_request("default", id) };
        let started = self.client.clone().start_workflow_execution(request).await.expect("it starts");
        terminate(&mut self.client.clone(), "default", id).await;
        started.into_inner().run_id
    }

    async fn flush(&self) -> Result<(), Status> {
        let mut request = FlushArchiveRequest { namespace: "default".into(), cursor: None };
        while let Some(cursor) = self.service.clone().flush_archive(request.clone()).await?.into_inner().cursor {
            request.cursor = Some(cursor);
        }
        Ok(())
    }

    async fn shorten_retention(&self) {
        let workflow_execution_retention_ttl = Duration::from_millis(1).try_into().ok();
        self.update(NamespaceConfig { workflow_execution_retention_ttl, ..Default::default() })
            .await
            .expect("it is stored");
        let request = ApplyRetentionRequest { namespace: "default".into(), dry_run: false, retention: 1_000_000 };
        self.service.clone().apply_retention(request).await.expect("it is applied to the past");
    }

    async fn closed_in_cluster(&self) -> i64 {
        let request = service::CountWorkflowExecutionsRequest {
            namespace: "default".into(),
            query: "CloseTime IS NOT NULL".into(),
        };
        self.client.clone().count_workflow_executions(request).await.expect("it counts").into_inner().count
    }

    async fn expire(&self) {
        self.flush().await.expect("they are uploaded");
        self.shorten_retention().await;
        until(|| async { self.closed_in_cluster().await == 0 }).await;
    }

    async fn history(&self, id: &str, run_id: &str) -> Result<Vec<u8>, Status> {
        let (namespace, execution, mut events) = ("default".into(), execution(id, run_id), Vec::new());
        let mut request = service::GetWorkflowExecutionHistoryRequest {
            namespace,
            execution,
            maximum_page_size: 1,
            ..Default::default()
        };
        loop {
            let page = self.client.clone().get_workflow_execution_history(request.clone()).await?.into_inner();
            events.extend(page.history.unwrap_or_default().encode_to_vec());
            request.next_page_token = page.next_page_token;
            if request.next_page_token.is_empty() {
                return Ok(events);
            }
        }
    }

    async fn describe(&self, id: &str, run_id: &str) -> Result<service::DescribeWorkflowExecutionResponse, Status> {
        let request =
            service::DescribeWorkflowExecutionRequest { namespace: "default".into(), execution: execution(id, run_id) };
        Ok(self.client.clone().describe_workflow_execution(request).await?.into_inner())
    }

    async fn list(&self, query: &str) -> Result<String, Status> {
        let (namespace, query, mut ids) = ("default".into(), query.into(), Vec::new());
        let mut request =
            service::ListArchivedWorkflowExecutionsRequest { namespace, query, page_size: 2, ..Default::default() };
        loop {
            let page = self.client.clone().list_archived_workflow_executions(request.clone()).await?.into_inner();
            ids.extend(page.executions.into_iter().filter_map(|run| Some(run.execution?.workflow_id)));
            request.next_page_token = page.next_page_token;
            if request.next_page_token.is_empty() {
                return Ok(ids.join(" "));
            }
        }
    }

    /// Returns the last response, with the problems of all.
    async fn verify(&self, request: VerifyArchiveRequest) -> VerifyArchiveResponse {
        let (mut request, mut problems) = (VerifyArchiveRequest { namespace: "default".into(), ..request }, Vec::new());
        loop {
            let response = self.service.clone().verify_archive(request.clone()).await.expect("it is read").into_inner();
            problems.extend(response.problems.clone());
            let Some(cursor) = response.cursor else { return VerifyArchiveResponse { problems, ..response } };
            request.cursor = Some(cursor);
        }
    }

    async fn problems(&self, repair: bool) -> String {
        self.verify(VerifyArchiveRequest { repair, ..Default::default() }).await.problems.join("\n")
    }

    /// Returns the problems.
    async fn give_up(&self, file: &Path) -> String {
        let give_up = vec![file.display().to_string()];
        self.verify(VerifyArchiveRequest { give_up, ..Default::default() }).await.problems.concat()
    }

    /// Returns the number of erased runs.
    async fn erase(&self, id: &str) -> usize {
        let mut request = EraseFromArchiveRequest {
            namespace: "default".into(),
            workflow_ids: vec![id.into()],
            ..Default::default()
        };
        let mut erased = 0;
        loop {
            let response =
                self.service.clone().erase_from_archive(request.clone()).await.expect("it is erased").into_inner();
            assert_eq!(response.problems, [""; 0]);
            erased += response.erased.len();
            let Some(cursor) = response.cursor else { return erased };
            request.cursor = Some(cursor);
        }
    }

    fn has_text(&self, text: &str) -> bool {
        let files = ["runs", "parquet"].into_iter().flat_map(|extension| files_below(&self.root(), extension));
        files
            .map(|file| fs_err::read(file).expect("a file"))
            .any(|data| data.windows(text.len()).any(|part| part == text.as_bytes()))
    }
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Status>) -> (Code, String) {
    let status = result.expect_err("it is refused");
    (status.code(), status.message().into())
}

#[tokio::test]
async fn archived_runs_are_read_and_listed_like_the_others() {
    let it = Archived::new(|_| {}).await;
    let first = it.close("a").await;
    it.set((Enabled, Enabled), "").await.expect("it is enabled");
    it.close("b").await;
    it.flush().await.expect("they are uploaded");
    let second = it.close("a").await;
    it.close("c").await;
    let read = async |run_id: &str| {
        (it.history("a", run_id).await.expect("a history"), it.describe("a", run_id).await.expect("a run"))
    };
    let before = [read(&first).await, read(&second).await];
    it.shorten_retention().await;
    until(|| async { it.flush().await.is_ok() && it.closed_in_cluster().await == 0 }).await;

    assert_eq!([read(&first).await, read(&second).await], before);
    assert_eq!(read("").await, before[1]);
    assert_eq!(refusal(it.describe("b", &first).await).0, Code::NotFound);
    let mut request = service::GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: execution("a", ""),
        ..Default::default()
    };
    assert!(
        it.client.clone().get_workflow_execution_history(request.clone()).await.expect("a page").get_ref().archived
    );
    request.skip_archival = true;
    assert_eq!(refusal(it.client.clone().get_workflow_execution_history(request.clone()).await).0, Code::NotFound);
    request.wait_new_event = true;
    it.client.clone().get_workflow_execution_history(request).await.expect("SDKs get the result");
    let request =
        service::DeleteWorkflowExecutionRequest { namespace: "default".into(), workflow_execution: execution("a", "") };
    assert!(refusal(it.client.clone().delete_workflow_execution(request).await).1.contains("only in the archive"));

    for (query, ids) in [
        ("", "c a b a"),
        ("WorkflowId = 'a' AND ExecutionStatus = 'Terminated'", "a a"),
        ("WorkflowId != 'c' ORDER BY WorkflowId DESC", "b a a"),
        ("CloseTime < '2020-01-01T00:00:00Z' OR ExecutionStatus = 'Running'", ""),
    ] {
        assert_eq!(it.list(query).await.expect("a list"), ids, "{query}");
    }
    assert_eq!(refusal(it.list("Unknown = 1").await).0, Code::InvalidArgument);
    assert_eq!(it.problems(false).await, "");
}

#[tokio::test]
async fn settings_that_cannot_work_are_refused() {
    let without = Archived::new(|config| config.archive.storage = None).await;
    assert!(refusal(without.set((Enabled, Enabled), "").await).1.contains("no `archive.storage`"));
    assert_eq!(refusal(without.list("").await).1, "Cluster is not configured for visibility archival.");

    let it = Archived::new(|_| {}).await;
    let root = format!("file://{}", it.root().display());
    for uri in ["s3://bucket".to_owned(), format!("{root}/../data"), format!("{root}-2")] {
        assert!(refusal(it.set((Enabled, Enabled), &uri).await).1.contains(&root), "{uri}");
    }
    assert!(refusal(it.set((Unspecified, Enabled), "").await).1.contains("enable both"));
    assert_eq!(refusal(it.list("").await).1, "Namespace is not configured for visibility archival.");
    let uri = format!("{root}/shop");
    let config = it.set((Enabled, Unspecified), &uri).await.expect("it is enabled");
    assert_eq!(
        (config.history_archival_state(), &config.history_archival_uri, &config.visibility_archival_uri),
        (Enabled, &uri, &uri)
    );
    assert_eq!(refusal(it.set((Enabled, Enabled), &root).await).1, "Cannot update existing archival URI");
}

#[tokio::test]
async fn a_changed_cut_swapped_or_missing_object_is_named_and_never_served() {
    let it = Archived::enabled().await;
    it.close("a").await;
    it.flush().await.expect("it is uploaded");
    let file = files_below(&it.root(), "runs").remove(0);
    it.close("b").await;
    it.expire().await;
    let other = files_below(&it.root(), "runs").into_iter().find(|other| *other != file).expect("a second file");
    let (name, sound) = (file.display().to_string(), fs_err::read(&file).expect("a file"));
    let flipped = |at: usize| [&sound[..at], &[!sound[at]], &sound[at + 1..]].concat();
    let swapped = fs_err::read(&other).expect("a file");
    for damaged in [Some(flipped(sound.len() - 9)), Some(sound[..sound.len() - 1].to_vec()), Some(swapped), None] {
        damaged.map_or_else(|| fs_err::remove_file(&file), |data| fs_err::write(&file, data)).expect("it is damaged");
        let (code, message) = refusal(it.history("a", "").await);
        assert!(code == Code::DataLoss && message.contains(&name), "{message}");
        assert!(it.problems(true).await.contains(&name));
    }
    for at in [0, 9, 42, 46, 60] {
        fs_err::write(&file, flipped(at)).expect("it is damaged");
        assert!(refusal(it.list("").await).1.contains(&name) && it.problems(false).await.contains(&name), "{at}");
    }
    fs_err::write(&file, [&sound[..], b"more"].concat()).expect("it is extended");
    assert!(it.problems(false).await.contains(&name));

    fs_err::write(&file, &sound).expect("it is put back");
    fs_err::copy(other.with_extension("parquet"), file.with_extension("parquet")).expect("it is swapped");
    fs_err::remove_file(other.with_extension("parquet")).expect("it is removed");
    assert_eq!(it.problems(false).await.matches(".parquet").count(), 2);
    assert_eq!([it.problems(true).await, it.problems(false).await], [""; 2]);
}

#[tokio::test]
async fn an_erasure_leaves_nothing_of_its_workflow_and_all_of_the_others() {
    let it = Archived::enabled().await;
    it.close("kept-1").await;
    it.close("zqxjv").await;
    it.close("kept-2").await;
    let kept = it.history("kept-2", "").await.expect("a history");
    it.expire().await;
    let file = files_below(&it.root(), "runs").remove(0);
    let before = fs_err::read(&file).expect("a file");
    fs_err::write(format!("{}#1", file.display()), &before).expect("an interrupted write");
    let request = EraseFromArchiveRequest {
        namespace: "default".into(),
        workflow_ids: vec!["other".into()],
        ..Default::default()
    };
    let problems = it.service.clone().erase_from_archive(request).await.expect("it is searched").into_inner().problems;
    assert!(problems.concat().contains(".runs#1"), "its writer may still be there: {problems:?}");
    let part = fs_err::File::open(format!("{}#1", file.display())).expect("it has stayed");
    part.file().set_modified(std::time::SystemTime::now() - Duration::from_secs(3600)).expect("it ages");
    assert!(it.has_text("zqxjv") && it.has_text("ZQXJV"));
    it.close("zqxjv").await;

    assert_eq!(it.erase("zqxjv").await, 2, "also the run that was still waiting");
    assert!(!it.has_text("zqxjv") && !it.has_text("ZQXJV") && files_below(&it.root(), "runs#1").is_empty());
    until(|| async { it.describe("zqxjv", "").await.is_err_and(|error| error.code() == Code::NotFound) }).await;
    assert_eq!(it.history("kept-2", "").await.expect("a history"), kept);
    assert_eq!([it.list("").await.expect("a list"), it.problems(false).await], ["kept-2 kept-1", ""]);

    fs_err::write(&file, before).expect("an older version comes back");
    fs_err::remove_dir_all(file.with_file_name("erased")).expect("with its whole folder");
    assert_eq!(it.list("").await.expect("a list"), "kept-2 kept-1");
    assert!(it.problems(false).await.contains("still has a run that was erased"));
    assert_eq!(it.problems(true).await, "");
    assert!(!it.has_text("ZQXJV") && file.with_file_name("erased").exists());
    let request = PruneArchiveRequest { namespace: "default".into(), before_day: u32::MAX, ..Default::default() };
    assert!(refusal(it.service.clone().prune_archive(request).await).1.contains("only days that are over"));
}

#[tokio::test]
async fn a_lost_file_can_be_given_up() {
    let it = Archived::enabled().await;
    it.close("lost").await;
    it.flush().await.expect("it is uploaded");
    let file = files_below(&it.root(), "runs").remove(0);
    it.close("kept").await;
    it.expire().await;
    assert!(it.give_up(&file).await.contains("is not missing"));
    let away = it.directory.path().join("away");
    fs_err::rename(&file, &away).expect("it is lost");
    let (name, dry_run) = (file.display().to_string(), true);
    let planned = it.verify(VerifyArchiveRequest { give_up: vec![name.clone()], dry_run, ..Default::default() }).await;
    assert_eq!(planned.given_up, [(name, 1)].into());
    assert_eq!(refusal(it.list("").await).0, Code::DataLoss);
    assert_eq!(
        [it.give_up(&file).await, it.problems(false).await, it.list("").await.expect("a list")],
        ["", "", "kept"]
    );
    assert_eq!((it.erase("kept").await, it.has_text("lost")), (1, false));
    assert_eq!(it.verify(Default::default()).await.given_up, planned.given_up);
    it.erase("lost").await;
    fs_err::rename(&away, &file).expect("it is found");
    assert!(it.problems(false).await.contains("is back") && it.has_text("LOST"));
    assert_eq!([it.problems(true).await, it.problems(false).await], [""; 2]);
    assert!(!it.has_text("LOST"));
}

#[tokio::test]
async fn a_pruned_day_that_comes_back_is_a_problem() {
    let it = Archived::enabled().await;
    it.close("a").await;
    let request = PruneArchiveRequest { namespace: "default".into(), before_day: 10, ..Default::default() };
    it.service.clone().prune_archive(request).await.expect("it is pruned");
    let today = files_below(&it.root(), "runs").remove(0).with_file_name("");
    fs_err::rename(&today, today.with_file_name("day=1970-01-10")).expect("it moves");
    assert!(it.problems(false).await.contains("a day that was pruned"));
}

#[tokio::test]
async fn the_runs_of_a_lost_file_are_uploaded_again_unless_they_were_erased() {
    for repairs in [true, false] {
        let it = Archived::enabled().await;
        for id in ["first", "zqxjv", "last"] {
            it.close(id).await;
        }
        let histories = async || [it.history("first", "").await.ok(), it.history("last", "").await.ok()];
        let before = histories().await;
        assert_eq!(it.erase("zqxjv").await, 1);
        let file = files_below(&it.root(), "runs").remove(0);
        fs_err::remove_file(&file).expect("it is lost");
        if repairs {
            assert!(it.problems(true).await.contains("is missing (runs: 3,"));
            it.expire().await;
        }
        assert_eq!(it.give_up(&file).await, "");
        it.expire().await;
        assert_eq!((histories().await, it.has_text("zqxjv")), (before, false));
        assert_eq!([it.list("").await.expect("a list"), it.problems(false).await], ["last first", ""]);
    }
}

#[tokio::test]
async fn sound_records_are_saved_from_a_damaged_file_and_from_a_second_copy() {
    let it = Archived::enabled().await;
    it.close("sound").await;
    it.close("hit").await;
    let history = it.history("sound", "").await.expect("a history");
    it.expire().await;
    let first = files_below(&it.root(), "runs").remove(0);
    let whole = fs_err::read(&first).expect("a file");
    fs_err::write(&first, &whole[..whole.len() - 1]).expect("it is cut");
    assert!(it.problems(true).await.contains("cut short"));
    let second = files_below(&it.root(), "runs").into_iter().find(|file| *file != first).expect("a new file");
    fs_err::write(&first, &whole).expect("it is put back");
    for file in [second, first] {
        fs_err::remove_file(&file).expect("it is lost");
        assert_eq!(it.give_up(&file).await, "");
    }
    assert_eq!(it.history("sound", "").await.expect("a history"), history);
    assert_eq!(refusal(it.history("hit", "").await).0, Code::DataLoss);
    assert_eq!([it.list("").await.expect("a list"), it.problems(false).await], ["sound", ""]);
}

#[tokio::test]
async fn records_are_saved_without_their_table_of_contents_and_index() {
    let it = Archived::enabled().await;
    it.close("sound").await;
    let history = it.history("sound", "").await.expect("a history");
    it.expire().await;
    let file = files_below(&it.root(), "runs").remove(0);
    let mut data = fs_err::read(&file).expect("a file");
    data[60] ^= 1;
    fs_err::remove_file(file.with_extension("parquet")).expect("it is lost");
    fs_err::write(&file, data).expect("it is damaged");
    assert!(it.problems(true).await.contains("table of contents"));
    fs_err::remove_file(&file).expect("it is moved away");
    assert_eq!([it.give_up(&file).await, it.list("").await.expect("a list")], ["", "sound"]);
    assert_eq!(it.history("sound", "").await.expect("a history"), history);
}

#[tokio::test]
async fn a_run_that_the_archive_has_erased_is_not_uploaded() {
    let it = Archived::enabled().await;
    it.close("kept").await;
    it.flush().await.expect("it is uploaded");
    let (erased, run_id) =
        (files_below(&it.root(), "runs").remove(0).with_file_name("erased"), it.close("zqxjv").await);
    fs_err::create_dir(&erased).and_then(|()| fs_err::write(erased.join(run_id), "")).expect("as before a restore");
    it.expire().await;
    assert_eq!((refusal(it.history("zqxjv", "").await).0, it.has_text("ZQXJV")), (Code::NotFound, false));
    assert_eq!([it.problems(false).await, it.problems(true).await], [""; 2]);
    fs_err::remove_dir_all(&erased).expect("an older copy comes back");
    assert!(it.problems(false).await.contains("lacks records of erasures"), "the repair has told the shard");
}

#[tokio::test]
async fn a_lost_key_object_is_no_damage_and_is_written_again() {
    let key = tempfile::NamedTempFile::new().expect("a file");
    fs_err::write(key.path(), "0123456789abcdef".repeat(4)).expect("a key");
    let it = Archived::new(|config| config.archive.key_files = vec![key.path().into()]).await;
    it.set((Enabled, Enabled), &format!("file://{}/shop", it.root().display())).await.expect("it is enabled");
    it.close("a").await;
    it.flush().await.expect("it is uploaded");
    // These plain objects come first in a listing.
    (0..20).for_each(|number| fs_err::write(it.root().join(format!("archives/{number}")), "").expect("a marker"));
    fs_err::remove_dir_all(it.root().join("everstep-keys")).expect("it is lost");
    let request = VerifyArchiveRequest { namespace: "default".into(), ..Default::default() };
    assert!(refusal(it.service.clone().verify_archive(request).await).1.contains("put a copy back"));
    assert!(it.verify(VerifyArchiveRequest { repair: true, ..Default::default() }).await.has_new_key_object);
    assert_eq!(it.problems(false).await, "");
}

#[tokio::test]
async fn a_repair_completes_an_erasure_that_has_only_recorded_its_run() {
    let it = Archived::enabled().await;
    let run_id = it.close("zqxjv").await;
    it.expire().await;
    it.history("zqxjv", "").await.expect("it is read, and cached");
    let erased = files_below(&it.root(), "runs").remove(0).with_file_name("erased");
    fs_err::create_dir(&erased).and_then(|()| fs_err::write(erased.join(run_id), "")).expect("it is recorded");
    assert!(it.problems(false).await.contains("still has a run that was erased"));
    assert_eq!(it.problems(true).await, "");
    assert_eq!((refusal(it.history("zqxjv", "").await).0, it.has_text("ZQXJV")), (Code::NotFound, false));
}

#[tokio::test]
async fn an_erasure_is_refused_while_a_run_could_be_archived_later() {
    let it = Archived::enabled().await;
    it.set((Disabled, Disabled), "").await.expect("it is disabled");
    it.close("a").await;
    let request =
        EraseFromArchiveRequest { namespace: "default".into(), workflow_ids: vec!["a".into()], ..Default::default() };
    assert!(refusal(it.service.clone().erase_from_archive(request).await).1.contains("enable archival first"));
}

#[tokio::test]
async fn a_repair_goes_on_after_many_lost_files() {
    let it = Archived::enabled().await;
    for number in 0..52 {
        it.close(&number.to_string()).await;
        it.flush().await.expect("it is uploaded");
    }
    files_below(&it.root(), "runs").into_iter().try_for_each(fs_err::remove_file).expect("they are lost");
    assert_eq!(it.problems(true).await.matches("lost without a copy: 0").count(), 52);
    it.expire().await;
    for number in 0..52 {
        it.history(&number.to_string(), "").await.expect("it is saved");
    }
}
