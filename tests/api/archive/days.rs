//! An archive of several days. Files are removed to show that a request does not need them.

use everstep::archive::Archive;
use everstep::config;
use futures::future::try_join_all;
use statemachine::archive::{day_of, start_of};
use statemachine::time::{DAY, HOUR};

use super::*;

const DAYS: i64 = 5;
/// A day has two files, which overlap.
const RUNS_IN_A_FILE: u32 = 3;

/// Returns an archive with made-up files on the days before today, and the beginning of the first of them.
async fn with_past_days() -> (Archived, i64) {
    let it = Archived::enabled().await;
    let settings = config::Archive { storage: Some(it.root().display().to_string()), ..Default::default() };
    let storage = Archive::open_storage(&settings).expect("it exists");
    let archive = Archive::new(it.node.server().clone(), storage, settings.delay, 1 << 30);
    let namespace = it.node.namespaces().by_name("default").await.expect("it exists");
    let first = start_of(day_of(everstep_base::clock::now())) - DAYS * DAY;
    let starts = (0..DAYS).flat_map(|day| [1, 2].map(|hour| first + day * DAY + hour * HOUR));
    let files = starts.map(|start| archive.make_up_file(&namespace, 1, start..start + 6 * HOUR, RUNS_IN_A_FILE));
    try_join_all(files).await.expect("they are written");
    (it, first)
}

/// Removes the files of histories of all past days but the `kept` one.
fn remove_past_files(it: &Archived, kept: Option<usize>) {
    let mut files = files_below(&it.root(), "runs");
    files.sort();
    let removed = files.chunks(2).take(DAYS as usize).enumerate().filter(|(day, _)| Some(*day) != kept);
    removed.flat_map(|(_, files)| files).try_for_each(fs_err::remove_file).expect("they are removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_each_run_once_in_every_order_and_a_day_needs_only_its_files() {
    let (it, first) = with_past_days().await;
    let list = async |query: &str| Vec::from_iter(it.list(query).await.expect("a list").split(' ').map(String::from));
    let newest_first = list("").await;
    assert!(newest_first.len() == 30 && newest_first.is_sorted_by(|one, other| one > other), "{newest_first:?}");
    for field in ["CloseTime", "StartTime", "WorkflowId"] {
        assert_eq!(list(&format!("ORDER BY {field} DESC")).await, newest_first, "{field}");
        assert!(list(&format!("ORDER BY {field}")).await.iter().rev().eq(&newest_first), "{field}");
    }
    remove_past_files(&it, Some(1));
    for field in ["CloseTime", "StartTime"] {
        assert_eq!(list(&format!("{field} = {} AND SearchPrecision = 'Day'", first + DAY)).await, newest_first[18..24]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn later_pages_do_not_read_the_files_again() {
    let (it, _) = with_past_days().await;
    let (namespace, query) = ("default".into(), "ORDER BY StartTime".into());
    let mut request =
        service::ListArchivedWorkflowExecutionsRequest { namespace, query, page_size: 10, ..Default::default() };
    for number in 0..3 {
        let page =
            it.client.clone().list_archived_workflow_executions(request.clone()).await.expect("a page").into_inner();
        assert_eq!((page.executions.len(), page.next_page_token.is_empty()), (10, number == 2));
        request.next_page_token = page.next_page_token;
        remove_past_files(&it, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_searches_the_days_of_its_workflow_and_the_files_that_no_shard_knows() {
    let (it, _) = with_past_days().await;
    it.close("zqxjv").await;
    it.expire().await;
    let today = files_below(&it.root(), "runs").into_iter().max().expect("a file");
    let before = fs_err::read(&today).expect("a file");
    remove_past_files(&it, None);
    assert_eq!((it.erase("zqxjv").await, it.has_text("ZQXJV")), (1, false));
    fs_err::write(&today, &before).expect("as after an erasure that has only removed the stubs");
    assert_eq!((it.erase("zqxjv").await, it.has_text("ZQXJV")), (1, false));

    let index = files_below(&it.root(), "parquet").into_iter().min().expect("a file");
    let unknown = index.with_file_name("0000000000000001.runs");
    fs_err::write(&unknown, before).expect("it is written");
    let request = EraseFromArchiveRequest {
        namespace: "default".into(),
        workflow_ids: vec!["zqxjv".into()],
        ..Default::default()
    };
    let problems = it.service.clone().erase_from_archive(request).await.expect("it is searched").into_inner().problems;
    assert!(problems.len() == 1 && problems[0].contains(&unknown.display().to_string()), "{problems:?}");
}
