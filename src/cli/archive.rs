//! `everstep archive`: the upkeep of a namespace's archive, through the API of any node.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, NaiveDate};
use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use everstep_backup::format_time;
use everstep_base::client::ApiChannel;
use everstep_base::output::Output;
use everstep_objectstore::PATIENCE;
use serde_json::json;
use statemachine::archive::archive_service_client::ArchiveServiceClient;
use statemachine::archive::{
    Backlog, EraseFromArchiveRequest, FlushArchiveRequest, GiveUpWaitingForArchiveRequest, PruneArchiveRequest,
    VerifyArchiveRequest, VerifyArchiveResponse, day_of, start_of,
};

use super::confirm::Confirm;
use super::connection::Connection;
use super::nodes::refusal;

/// A call may read and write a whole file, and the storage gets five minutes for each request.
const CALL_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// A command prints at most this many problems.
const PROBLEMS_MAX: usize = 10_000;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Archive the closed workflows that still wait, and return once they are in the storage.
    Flush {
        #[command(flatten)]
        connection: Connection,
    },
    /// Read the whole archive, and name each object that is missing, changed, cut short or misplaced. Exit code 1: there is one.
    Verify {
        #[command(flatten)]
        since: Since,
        /// Write missing or changed Parquet files again, complete interrupted erasures, and upload again those runs of a
        /// missing or damaged file that the storage or the cluster still has.
        #[arg(long)]
        repair: bool,
        /// Give up a missing file, by the name that this command prints: lists and the index go on without those of its runs
        /// that cannot be saved. Counts them, and asks first. Run --repair before you move a damaged file away.
        #[arg(long, value_name = "FILE", conflicts_with_all = ["repair", "since"])]
        give_up: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        connection: Connection,
    },
    /// Erase workflows from the archive's histories and index, for good.
    Erase {
        /// Id of a workflow to erase. Can be repeated.
        #[arg(long, short, value_name = "ID", required = true, value_parser = NonEmptyStringValueParser::new())]
        workflow_id: Vec<String>,
        /// Erase only this run. Default: all runs of the workflow that have closed.
        #[arg(long, short, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
        run_id: Option<String>,
        #[command(flatten)]
        since: Since,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        connection: Connection,
    },
    /// Give up the closed workflows that wait for a storage which is gone for good. Counts them, and asks first.
    ///
    /// Disable the namespace's archival before. Retention, or the namespace's deletion, then deletes them.
    GiveUp {
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        connection: Connection,
    },
    /// Delete the archived workflows that closed before a day, for good.
    Prune {
        /// The first day to keep, in UTC, such as 2026-03-01.
        #[arg(long, value_name = "DAY", value_parser = day)]
        before: u32,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(clap::Args)]
struct Since {
    /// Look only at the runs that closed on this day or later, in UTC, such as 2026-03-01.
    #[arg(long, value_name = "DAY", value_parser = day)]
    since: Option<u32>,
}

fn day(text: &str) -> Result<u32, &'static str> {
    let date =
        text.parse::<NaiveDate>().ok().and_then(|date| date.and_hms_opt(0, 0, 0)?.and_utc().timestamp_nanos_opt());
    date.filter(|time| *time >= 0).map(day_of).ok_or("write a day as 2026-03-01")
}

fn day_text(day: u32) -> String {
    DateTime::from_timestamp_nanos(start_of(day)).date_naive().to_string()
}

impl Since {
    fn text(&self) -> String {
        self.since.map(|day| format!(" since {}", day_text(day))).unwrap_or_default()
    }
}

struct Client {
    service: ArchiveServiceClient<ApiChannel>,
    namespace: String,
    output: Output,
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<ExitCode> {
    let (Command::Flush { connection }
    | Command::Verify { connection, .. }
    | Command::Erase { connection, .. }
    | Command::GiveUp { connection, .. }
    | Command::Prune { connection, .. }) = &command;
    let service = ArchiveServiceClient::new(connection.open(CALL_TIMEOUT).await?).max_decoding_message_size(usize::MAX);
    let mut client = Client { service, namespace: connection.namespace.clone(), output };
    let is_sound = match command {
        Command::Flush { .. } => client
            .flush(false)
            .await
            .and_then(|()| output.result("No closed workflow waits for the archive."))
            .map(|()| true),
        Command::Verify { give_up, confirm, .. } if !give_up.is_empty() => client.give_up(give_up, &confirm).await,
        Command::Verify { since, repair, .. } => client.verify(&since, repair).await,
        Command::Erase { workflow_id, run_id, since, confirm, .. } => {
            client.erase(workflow_id, run_id.unwrap_or_default(), &since, &confirm).await
        }
        Command::GiveUp { confirm, .. } => client.give_up_waiting(&confirm).await.map(|()| true),
        Command::Prune { before, confirm, .. } => client.prune(before, &confirm).await.map(|()| true),
    };
    Ok(if is_sound? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn problem_list(problems: &[String]) -> String {
    String::from_iter(problems.iter().map(|problem| format!("  {problem}\n")))
}

fn given_up_list(files: &BTreeMap<String, u64>) -> String {
    String::from_iter(files.iter().map(|(file, runs)| format!("  {file}: {} lost\n", counted(*runs, "run"))))
}

fn backlog_text(backlog: &Backlog) -> String {
    match backlog.runs {
        0 => String::new(),
        runs => format!(
            "Not archived yet: {}{}, since {}.\n",
            if backlog.is_partial { "at least " } else { "" },
            counted(runs, "closed run"),
            format_time(backlog.oldest)
        ),
    }
}

impl Client {
    /// Waits for the uploads. If they are `optional`, the namespace's archival may be disabled.
    async fn flush(&mut self, optional: bool) -> anyhow::Result<()> {
        let mut request = FlushArchiveRequest { namespace: self.namespace.clone(), cursor: None };
        let (mut before, mut progress) = ((u64::MAX, 0), Instant::now());
        loop {
            let response = match self.service.flush_archive(request.clone()).await {
                Err(status) if optional && status.code() == tonic::Code::FailedPrecondition => return Ok(()),
                response => response.map_err(refusal)?.into_inner(),
            };
            let Backlog { runs, oldest, is_partial } = response.backlog.unwrap_or_default();
            if response.cursor.is_none() {
                return Ok(());
            } else if (runs, oldest) != before {
                (before, progress) = ((runs, oldest), Instant::now());
            }
            let waiting = format!("{}{}", if is_partial { "at least " } else { "" }, counted(runs, "closed run"));
            ensure!(progress.elapsed() < PATIENCE, "{waiting} cannot be archived; `everstep cluster status` says why");
            eprintln!("Waiting for {waiting}. If that lasts, `everstep cluster status` says why.");
            request.cursor = response.cursor;
        }
    }

    /// Returns the sum of all responses, once the runs of lost files are uploaded again.
    async fn verify_pages(&mut self, mut request: VerifyArchiveRequest) -> anyhow::Result<VerifyArchiveResponse> {
        let mut all = VerifyArchiveResponse::default();
        request.namespace.clone_from(&self.namespace);
        loop {
            let page = self.service.verify_archive(request.clone()).await.map_err(refusal)?.into_inner();
            (all.files, all.runs, all.backlog) = (all.files + page.files, all.runs + page.runs, page.backlog);
            (all.repaired, all.requeued) = (all.repaired + page.repaired, all.requeued + page.requeued);
            all.has_new_key_object |= page.has_new_key_object;
            all.given_up.extend(page.given_up);
            all.problems.extend(page.problems.into_iter().take(PROBLEMS_MAX - all.problems.len()));
            match &page.cursor {
                None => break,
                Some(cursor) if cursor.next_stub.is_some() => eprintln!("Looking for the runs of lost files."),
                Some(_) => eprintln!("Checked {}.", counted(all.files, "file")),
            }
            request.cursor = page.cursor;
        }
        if all.requeued > 0 {
            self.flush(true)
                .await
                .context("the runs of lost files stay in the cluster until they are uploaded again")?;
            all.backlog = None;
        }
        Ok(all)
    }

    /// Returns whether the archive is sound.
    async fn verify(&mut self, since: &Since, repair: bool) -> anyhow::Result<bool> {
        let first_day = since.since.unwrap_or_default();
        let found = self.verify_pages(VerifyArchiveRequest { first_day, repair, ..Default::default() }).await?;
        let (runs, files) = (counted(found.runs, "run"), counted(found.files, "file"));
        let what = if found.given_up.values().any(|runs| *runs > 0) { "What is left of the" } else { "The" };
        let verdict = match found.problems.len() as u64 {
            0 => format!("{what} archive{} is intact: {runs} in {files}.\n", since.text()),
            count => format!("The archive has {} in {files}:\n", counted(count, "problem")),
        };
        self.report(verdict, found)
    }

    /// Returns whether all files were given up.
    async fn give_up(&mut self, give_up: Vec<String>, confirm: &Confirm) -> anyhow::Result<bool> {
        let request = VerifyArchiveRequest { give_up, ..Default::default() };
        let planned = self.verify_pages(VerifyArchiveRequest { dry_run: true, ..request.clone() }).await?;
        ensure!(planned.problems.is_empty(), planned.problems.join("\n"));
        if let Some(file) = request.give_up.iter().find(|file| !planned.given_up.contains_key(*file)) {
            bail!("the cluster knows no file {file:?}: give its whole name, as `verify` prints it");
        }
        let files = given_up_list(&planned.given_up);
        confirm.ask(&format!("This saves what it can, and deletes the index of these files:\n{files}"))?;
        let done = self.verify_pages(request).await?;
        self.report(String::new(), done)
    }

    /// Returns whether there is no problem.
    fn report(&self, verdict: String, found: VerifyArchiveResponse) -> anyhow::Result<bool> {
        let VerifyArchiveResponse { files, runs, repaired, requeued, problems, given_up, has_new_key_object, .. } =
            found;
        let (mut text, backlog) = (verdict + &problem_list(&problems), found.backlog.unwrap_or_default());
        text.extend((!given_up.is_empty()).then(|| format!("Given up:\n{}", given_up_list(&given_up))));
        text.extend((repaired > 0).then(|| format!("Repaired {}.\n", counted(repaired, "file"))));
        text.extend((requeued > 0).then(|| format!("Uploaded {} of lost files again.\n", counted(requeued, "run"))));
        if has_new_key_object {
            text += "Wrote the lost key object again, for the keys of the called node ONLY: add any other key again, and \
                     remove a retired one.\n";
        }
        let json = json!({
            "files": files, "runs": runs, "repaired": repaired, "uploaded_again": requeued, "problems": problems,
            "given_up": given_up, "new_key_object": has_new_key_object, "waiting": backlog.runs,
        });
        self.output.print(&(text + &backlog_text(&backlog)), &json)?;
        Ok(problems.is_empty())
    }

    /// Returns whether every file could be searched.
    async fn erase(
        &mut self,
        workflow_ids: Vec<String>,
        run_id: String,
        since: &Since,
        confirm: &Confirm,
    ) -> anyhow::Result<bool> {
        let (namespace, first_day) = (self.namespace.clone(), since.since.unwrap_or_default());
        let mut request =
            EraseFromArchiveRequest { namespace, workflow_ids, run_id, first_day, dry_run: true, cursor: None };
        self.service.erase_from_archive(request.clone()).await.map_err(refusal)?;
        self.flush(true).await?;
        let planned = self.service.erase_from_archive(request.clone()).await.map_err(refusal)?.into_inner();
        let listed = String::from_iter(
            planned.archived.iter().map(|(id, runs)| format!("  {id:?}: {}\n", counted(*runs, "run"))),
        );
        confirm.ask(&format!(
            "This erases from the archive of {:?}{}, for good, with any runs that a restore has undone or an \
             interrupted erasure has left:\n{listed}",
            self.namespace,
            since.text()
        ))?;
        request.dry_run = false;
        let (mut files, mut erased, mut problems, mut given_up) = (0, BTreeMap::new(), Vec::new(), Vec::new());
        loop {
            let response = self.service.erase_from_archive(request.clone()).await.map_err(refusal);
            let response = response.context("the erasure is not complete; run the command again")?.into_inner();
            files += response.files;
            erased.extend(response.erased);
            given_up.extend(response.given_up);
            problems.extend(response.problems.into_iter().take(PROBLEMS_MAX - problems.len()));
            request.cursor = response.cursor;
            if request.cursor.is_none() {
                break;
            }
            eprintln!("Searched {}.", counted(files, "file"));
        }
        let mut text = format!(
            "Erased {}; searched {}{}.\n",
            counted(erased.len() as u64, "run"),
            counted(files, "file"),
            since.text()
        );
        let (not_found, in_lost_files): (Vec<_>, Vec<_>) = (request.workflow_ids.iter())
            .filter(|id| !erased.values().any(|found| found == *id))
            .partition(|id| planned.archived.get(*id).is_none_or(|runs| *runs == 0));
        text.extend(in_lost_files.iter().map(|id| format!("Recorded {id:?} as erased; no sound file has it.\n")));
        text.extend(not_found.iter().map(|id| format!("Erased no archived run of {id:?}.\n")));
        text.extend(planned.in_cluster.iter().map(|id| {
            format!("The cluster still has {id:?}: `temporal workflow delete` removes it there, and ends it if it is running.\n")
        }));
        text.extend(given_up.iter().map(|file| format!("{file} was given up: a copy of it may have such runs.\n")));
        if !problems.is_empty() {
            text += &format!(
                "These files could not be searched or changed, and may still have such runs:\n{}",
                problem_list(&problems)
            );
        }
        let runs = Vec::from_iter(erased.iter().map(|(run_id, id)| json!({ "workflow_id": id, "run_id": run_id })));
        let json = json!({
            "erased": runs, "not_found": not_found, "in_cluster": planned.in_cluster, "files": files, "problems": problems,
            "given_up": given_up,
        });
        self.output.print(&text, &json)?;
        if erased.is_empty() && in_lost_files.is_empty() && problems.is_empty() {
            bail!("nothing was erased");
        }
        Ok(problems.is_empty())
    }

    async fn give_up_waiting(&mut self, confirm: &Confirm) -> anyhow::Result<()> {
        let mut call = async |dry_run| {
            let request = GiveUpWaitingForArchiveRequest { namespace: self.namespace.clone(), dry_run };
            let response = self.service.give_up_waiting_for_archive(request).await.map_err(refusal)?;
            anyhow::Ok(response.into_inner().backlog.unwrap_or_default())
        };
        let waiting = call(true).await?;
        if waiting.runs > 0 {
            confirm
                .ask(&format!("{}This gives them up: retention deletes them for good.\n", backlog_text(&waiting)))?;
            let mut before = waiting;
            while let left @ Backlog { runs: 1.., .. } = call(false).await? {
                ensure!(std::mem::replace(&mut before, left) != left, "no run could be given up; try again");
                eprint!("{}", backlog_text(&left));
            }
        }
        self.output.print("No closed workflow waits for the archive.\n", &json!({ "runs": waiting.runs }))
    }

    async fn prune(&mut self, before_day: u32, confirm: &Confirm) -> anyhow::Result<()> {
        self.prune_pages(before_day, true).await?;
        self.flush(true).await?;
        let (runs, _) = self.prune_pages(before_day, true).await?;
        let (what, before) = (counted(runs, "archived run"), day_text(before_day));
        confirm.ask(&format!(
            "This deletes up to {what} of {:?} that closed before {before}, for good.\n",
            self.namespace
        ))?;
        let (_, objects) = self.prune_pages(before_day, false).await.context("some are left; run the command again")?;
        let text = format!("The archive has no run from before {before}: deleted {}.\n", counted(objects, "object"));
        self.output.print(&text, &json!({ "runs": runs, "objects": objects }))
    }

    /// Returns the numbers of runs and objects.
    async fn prune_pages(&mut self, before_day: u32, dry_run: bool) -> anyhow::Result<(u64, u64)> {
        let mut request = PruneArchiveRequest { namespace: self.namespace.clone(), before_day, dry_run, cursor: None };
        let mut total = (0, 0);
        loop {
            let response = self.service.prune_archive(request.clone()).await.map_err(refusal)?.into_inner();
            (total, request.cursor) = ((total.0 + response.runs, total.1 + response.objects), response.cursor);
            if request.cursor.is_none() {
                return Ok(total);
            }
        }
    }
}
