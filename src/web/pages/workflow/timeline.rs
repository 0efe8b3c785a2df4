//! A run's timeline: when each step waited, ran and ended. The overview page shows the latest steps, and `…/timeline`
//! shows all of them.

use axum::Extension;
use axum::extract::{Path, Query};
use everstep_base::clock::now;
use maud::{Markup, html};
use prost_types::Timestamp;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use serde::Deserialize;
use statemachine::time::{DAY, HOUR, MILLISECOND, MINUTE, SECOND, duration, nanos_of_timestamp, timestamp};

use super::steps::{Kind, Outcome, Step, folded, steps};
use super::{Described, Run, View, history, reset};
use crate::api::Api;
use crate::page::Page;
use crate::pages::error::ErrorPage;
use crate::pages::parts::{taken, time, workflow_link};
use crate::pages::payloads;
use crate::{User, format};

/// Number of events per page of the full timeline.
const WINDOW: i64 = 2000;
/// The overview page's timeline shows this many of the latest steps, and up to `EARLIER_OPEN_STEPS` older steps that
/// are still open.
const LATEST_STEPS: usize = 30;
const EARLIER_OPEN_STEPS: usize = 10;
/// Minimum width of a timeline bar, in percent of the axis, so that short steps stay visible.
const BAR_MIN: f64 = 0.6;
const TICKS_MAX: i64 = 4;

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct From {
    from: u32,
}

pub(crate) async fn page(
    Extension(api): User,
    Path(run): Path<Run>,
    Query(From { from }): Query<From>,
) -> Result<Page, ErrorPage> {
    let described = run.describe(&api).await?;
    let (from, last) = (i64::from(from.max(1)), described.info.history_length);
    let events = run.events(&api, from..=from + WINDOW - 1).await?;
    let begun = events.first().and_then(|event| event.event_time);
    let cut = events.last().and_then(|event| event.event_time).filter(|_| last >= from + WINDOW);
    let with = |from: i64| run.link().then("timeline").with("from", &from.to_string());
    let body = html! {
        (Timeline::new(&api, &run, &described, begun, cut).draw(steps(&events)))
        nav.pages aria-label="Pages" {
            @if from > 1 { a href=(with((from - WINDOW).max(1))) rel="prev" { "Earlier" } }
            @if cut.is_some() { a href=(with(from + WINDOW)) rel="next" { "Later" } a href=(with(last - WINDOW + 1)) { "Last" } }
        }
    };
    Ok(run.page(&api, &described, View::Timeline, body).live())
}

/// Draws the overview page's timeline: the steps in the `latest` events, and older steps that are still open, whose
/// first events are in `first_events`.
pub(super) fn latest(
    api: &Api,
    run: &Run,
    described: &Described,
    first_events: &[HistoryEvent],
    latest: &[HistoryEvent],
) -> Markup {
    let from = latest.first().map_or(1, |event| event.event_id);
    let mut all = folded(steps(first_events.iter().filter(|event| event.event_id < from).chain(latest)));
    let (count, newest) = (all.len(), all.split_off(all.len().saturating_sub(LATEST_STEPS)));
    let open = all.into_iter().filter(|step| step.outcome == Outcome::Open).take(EARLIER_OPEN_STEPS);
    let shown: Vec<_> = open.chain(newest).collect();
    let is_complete = from == 1 && shown.len() == count && shown.iter().all(|step| step.count == 1);
    // A reset run's first event is older than the run.
    let begun = if is_complete { latest.first() } else { shown.first().map(|step| step.first) }
        .and_then(|event| event.event_time);
    html! {
        section #steps {
            h2 { "Timeline" }
            @if !is_complete { p.soft { "The latest steps, and open ones. " a href=(run.link().then("timeline")) { "Show all" } } }
            @if is_complete || !shown.is_empty() { (Timeline { has_all_messages: from == 1, ..Timeline::new(api, run, described, begun, None) }.draw(shown)) }
        }
    }
}

struct Timeline<'r> {
    run: &'r Run,
    described: &'r Described,
    /// Start time and length of the time axis, in nanoseconds.
    begin: i64,
    length: i64,
    /// True if the history has more events after this page of the timeline.
    is_cut: bool,
    has_all_messages: bool,
    may_reset: bool,
}

impl<'r> Timeline<'r> {
    /// Creates a timeline that starts at `begun`. If the history continues on a later page, `cut` is the time of this
    /// page's last event.
    fn new(
        api: &Api,
        run: &'r Run,
        described: &'r Described,
        begun: Option<Timestamp>,
        cut: Option<Timestamp>,
    ) -> Self {
        let begin = begun.as_ref().map_or(0, nanos_of_timestamp);
        // An open run's time axis grows in jumps of 1/16 to 1/8 of its length, so that the page does not change with
        // every live update.
        let open = (now() - begin).max(SECOND);
        let step = 1 << (open.ilog2() - 3);
        let length =
            cut.or(described.info.close_time).map_or((open / step + 1) * step, |end| nanos_of_timestamp(&end) - begin);
        let may_reset = !described.is_archived && api.may("ResetWorkflowExecution", &run.namespace);
        Self {
            run,
            described,
            begin,
            length: length.max(MILLISECOND),
            is_cut: cut.is_some(),
            has_all_messages: true,
            may_reset,
        }
    }

    /// Returns a time's position on the axis, in percent. `None` means the end of the axis.
    fn position(&self, time: Option<Timestamp>) -> f64 {
        let share =
            time.map_or(1.0, |time| nanos_of_timestamp(&time).saturating_sub(self.begin) as f64 / self.length as f64);
        share.clamp(0.0, 1.0) * 100.0
    }

    fn draw(&self, steps: Vec<Step<'r>>) -> Markup {
        if steps.is_empty() {
            return html! { p.soft { "No activities, timers, children, updates or signals yet." } };
        }
        let tick = tick(self.length);
        html! {
            div #timeline.timeline {
                div.step.axis {
                    span.soft { "from " (time(Some(&timestamp(self.begin)))) }
                    svg aria-hidden="true" { @for at in (0..=TICKS_MAX).map(|count| count * tick).filter(|at| *at <= self.length / 10 * 9) {
                        @let x = format!("{:.1}%", at as f64 / self.length as f64 * 100.0);
                        line x1=(x) x2=(x) y1="0" y2="100%" {}
                        text x=(x) dx="4" y="75%" { @if at == 0 { "0" } @else { (format::duration(Some(&duration(at))).replace(".0 ", " ")) } }
                    } }
                }
                @for step in steps { (self.row(&self.with_pending(step))) }
                p.legend.soft {
                    svg aria-hidden="true" { rect.blue.waiting width="100%" height="100%" {} } " waiting, or earlier attempts "
                    svg aria-hidden="true" { rect.blue width="100%" height="100%" {} } " running "
                    svg aria-hidden="true" { rect.green width="100%" height="100%" {} } " completed "
                    svg aria-hidden="true" { rect.red width="100%" height="100%" {} } " failed"
                }
            }
        }
    }

    /// Adds a pending activity's attempt, start time and last failure to its step. They come from
    /// `DescribeWorkflowExecution`, because an open activity's attempts are not in the history.
    fn with_pending(&self, mut step: Step<'r>) -> Step<'r> {
        let Some(Attributes::ActivityTaskScheduledEventAttributes(scheduled)) = &step.first.attributes else {
            return step;
        };
        let mut pending =
            self.described.rest.pending_activities.iter().filter(|_| step.outcome == Outcome::Open && !self.is_cut);
        if let Some(activity) = pending.find(|activity| activity.activity_id == scheduled.activity_id) {
            (step.started, step.attempt, step.failure) =
                (activity.last_started_time, activity.attempt, activity.last_failure.as_ref());
        }
        step
    }

    fn row(&self, step: &Step<'_>) -> Markup {
        let colour = match step.outcome {
            Outcome::Open if step.failure.is_some() => "red",
            Outcome::Open if !self.described.is_open() => "grey",
            Outcome::Open => "blue",
            Outcome::Done => "green",
            Outcome::Failed | Outcome::TimedOut => "red",
            Outcome::Stopped => "orange",
        };
        let (id, begun) = (step.first.event_id, step.first.event_time);
        let is_moment =
            matches!(step.kind, Kind::Signal | Kind::LocalActivity | Kind::Marker | Kind::FailedTask | Kind::Reset);
        let started = if is_moment { begun } else { step.started };
        let link = match step.workflow {
            Some([namespace, id, run]) => workflow_link(namespace, id, run),
            None => history::link_to(self.run, id),
        };
        html! {
            div.step id={ "step-" (id) } {
                span.what { span.soft { (step.kind.name()) } " " a href=(link) { @if step.name.is_empty() { "event " (id) } @else { (step.name) } }
                    @if step.count > 1 { span.soft { " × " (step.count) @if !self.has_all_messages { " or more" } } } }
                svg aria-hidden="true" {
                    @if started != begun { (self.bar(colour, true, begun, started.or(step.ended))) }
                    @if started.is_some() { (self.bar(colour, false, started, step.ended)) }
                }
                span.time {
                    @if step.outcome == Outcome::Failed { span.red { "failed " } } @else if step.outcome == Outcome::TimedOut { span.red { "timed out " } }
                    @else if step.outcome == Outcome::Stopped { span.orange { "stopped " } }
                    @if step.ended.is_some() { @if !is_moment { (taken(begun.as_ref(), step.ended.as_ref())) } }
                    @else if self.is_cut { "ends later" } @else if self.described.is_open() { "open" } @else { "unfinished" }
                }
                @if self.may_reset && step.kind != Kind::Reset {
                    a.reset href=(reset::link(self.run, id)) data-dialog aria-label="Reset to before this step" title="Reset to before this step" { "Reset" }
                }
                @if step.summary().or(step.groups().next()).is_some() || step.attempt > 1 || step.failure.is_some() {
                    span.remark {
                        @for group in step.groups() { span.label { (payloads::summary(Some(group))) } " " }
                        (payloads::summary(step.summary()))
                        @if step.attempt > 1 { " " span.soft { "attempt " (step.attempt) @if step.outcome == Outcome::Done && step.failure.is_some() { ", after" } } }
                        @if let Some(failure) = step.failure { " " (payloads::cause(failure)) }
                    }
                }
            }
        }
    }

    fn bar(&self, colour: &str, is_waiting: bool, from: Option<Timestamp>, to: Option<Timestamp>) -> Markup {
        let x = self.position(from).min(100.0 - BAR_MIN);
        let width = (self.position(to) - x).max(BAR_MIN);
        html! { rect.(colour).waiting[is_waiting] x=(format!("{x:.1}%")) width=(format!("{width:.1}%")) height="100%" {} }
    }
}

/// Returns a round interval between tick marks for a time axis of this length, in nanoseconds.
fn tick(length: i64) -> i64 {
    let units: [(i64, &[i64]); 5] = [
        (MILLISECOND, &[1, 2, 5, 10, 20, 50, 100, 200, 500]),
        (SECOND, &[1, 2, 5, 10, 20, 30]),
        (MINUTE, &[1, 2, 5, 10, 20, 30]),
        (HOUR, &[1, 2, 6, 12]),
        (DAY, &[1, 2, 5, 10, 20, 50, 100, 200, 500]),
    ];
    let mut distances = units.into_iter().flat_map(|(unit, counts)| counts.iter().map(move |count| unit * count));
    distances.find(|distance| length / distance <= TICKS_MAX).unwrap_or(length / TICKS_MAX)
}
