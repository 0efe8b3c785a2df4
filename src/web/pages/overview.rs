//! `/namespaces/{namespace}`: the start page of a namespace: what needs attention, and charts of the last hours.

use axum::Extension;
use axum::extract::Path;
use everstep_reads::trend::{PERIOD, PERIODS, Trend};
use maud::{Markup, html};
use statemachine::time::{HOUR, MINUTE, timestamp};

use super::attention;
use super::error::ErrorPage;
use super::parts::{time, workflows_link};
use super::workflows::status_buttons;
use crate::User;
use crate::format::{self, counted};
use crate::inspect::SHORT_WAIT;
use crate::link::Link;
use crate::page::{Page, Tab};

/// Maximum number of "Needs attention" groups listed on the namespace's overview.
const REASONS: usize = 5;

pub(crate) async fn page(Extension(api): User, Path(namespace): Path<String>) -> Result<Page, ErrorPage> {
    let (found, trend, counts) =
        tokio::join!(api.attention(&namespace, SHORT_WAIT), api.trend(&namespace), api.counts(&namespace, ""));
    let (found, trend, counts) = (found.transpose()?, trend.transpose()?, counts.transpose()?);
    let link = Tab::Attention.link(&namespace);
    let body = html! {
        h1 { (namespace) }
        form #search.search method="get" action=(workflows_link(&namespace)) role="search" data-keep {
            input name="query" type="search" aria-label="Search" placeholder="a part of a workflow's id or type";
            button { "Search" }
        }
        (status_buttons(&namespace, None, counts.as_deref(), None))
        section #attention.waits.trouble[found.as_ref().is_some_and(|found| !found.groups.is_empty())] {
            h2 { a href=(link) { "Needs attention" } @if let Some(found) = &found { " " (attention::count(found)) } }
            @if let Some(found) = &found {
                @for (reason, group) in found.groups.iter().take(REASONS) {
                    p {
                        a href=(link.clone().with("group", &attention::key(reason))) { (counted(group.count, "workflow")) } ": "
                        (attention::reason_of(&namespace, reason, group.runs.first()))
                    }
                }
                @if found.groups.len() > REASONS { p { a href=(link) { (counted(found.groups.len() - REASONS, "more reason")) } } }
            } @else { p.soft { "Still looking…" } }
        }
        h2 { "The last " (PERIODS as i64 * PERIOD / HOUR) " hours" }
        @if let Some(trend) = &trend { (charts(&namespace, trend)) } @else { p.soft { "Still counting…" } }
    };
    Ok(Page::of(&namespace, Tab::Overview, &namespace, body).live())
}

fn charts(namespace: &str, trend: &Trend) -> Markup {
    let known = |values: [u64; PERIODS]| -> [Option<u64>; PERIODS] {
        std::array::from_fn(|period| {
            (trend.from + period as i64 * PERIOD >= trend.counted_from).then_some(values[period])
        })
    };
    let sum = |values: [u64; PERIODS]| {
        format!("{}{}", values.iter().sum::<u64>(), if trend.counted_from > trend.from { "+" } else { "" })
    };
    let failed = workflows_link(namespace).with("query", "ExecutionStatus IN ('Failed', 'TimedOut')");
    let latest = trend.backlog.iter().rev().flatten().next().map_or("not counted yet".into(), ToString::to_string);
    html! {
        div #charts.columns.charts {
            (chart(trend, ("Started", &workflows_link(namespace), &sum(trend.started)), "blue", &known(trend.started)))
            (chart(trend, ("Failed or timed out", &failed, &sum(trend.failed)), "red", &known(trend.failed)))
            (chart(trend, ("Backlog of tasks", &Tab::TaskQueues.link(namespace), &latest), "orange", &trend.backlog))
        }
        p.soft {
            "Each bar stands for " (PERIOD / MINUTE) " minutes from " (time(Some(&timestamp(trend.from)))) " on. "
            "The backlog is the largest that this node has seen in them. Grey: not counted."
        }
    }
}

fn chart(
    trend: &Trend,
    (name, link, figure): (&str, &Link, &str),
    colour: &str,
    values: &[Option<u64>; PERIODS],
) -> Markup {
    let most = values.iter().flatten().copied().max().unwrap_or_default();
    html! {
        figure.chart {
            figcaption { a href=(link) { (name) } " " b { (figure) } }
            svg viewBox={ "0 0 " (PERIODS) " 100" } preserveAspectRatio="none" role="img" aria-label={ (name) ": at most " (most) " in a period" } {
                @for (period, value) in values.iter().enumerate() {
                    @let height = value.map_or(100, |value| (value * 100).div_ceil(most.max(1)));
                    @if height > 0 {
                        rect.(value.map_or("unknown", |_| colour)) x=(period) width="0.85" y=(100 - height) height=(height) {
                            @if let Some(value) = value { title { (value) " from " (format::time(Some(&timestamp(trend.from + period as i64 * PERIOD))).get(..16).unwrap_or_default()) " UTC" } }
                        }
                    }
                }
            }
            p.scale.soft { span { "−" (PERIODS as i64 * PERIOD / HOUR) " h" } span { "highest bar: " (most) } span { "now" } }
        }
    }
}
