//! Finds the changes of settings that end workflows, and counts those workflows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::config::Config;
use everstep_base::config::live::{Key, Resolved};
use everstep_reads::requests::CountOverLimits;
use proto::everstep::admin::v1::NodeStatus;
use statemachine::settings::{CLUSTER, Settings};
use statemachine::state::Namespace;
use tokio::time::Instant;

use crate::{Consistency, Server};

const COUNT_TIMEOUT: Duration = Duration::from_secs(8);

/// The limits that must not be lowered unasked, each with what it says about the workflows that are counted.
const DANGERS: [(Key, &str); 7] = [
    (Key::HistoryEvents, ENDED),
    (Key::HistoryBytes, ENDED),
    (Key::BlobBytes, PAYLOADS),
    (Key::MemoBytes, "exceed it; any workflow that writes a larger memo is terminated"),
    (Key::SearchAttributeValueBytes, ATTRIBUTES),
    (Key::SearchAttributesTotalBytes, ATTRIBUTES),
    (Key::WorkflowIdBytes, "exceed it, and no request can name them any more"),
];
/// The limits that harm only the workflows which are counted, so that there is no question without any.
const OBSTACLES: [(Key, &str); 9] = [
    (Key::SearchAttributes, "exceed it, and cannot continue as new"),
    (Key::BufferedBytes, STUCK),
    (Key::PendingActivities, STUCK),
    (Key::PendingChildren, STUCK),
    (Key::PendingSignals, STUCK),
    (Key::PendingCancels, STUCK),
    (Key::PendingNexusOperations, STUCK),
    (Key::Signals, "have reached it, and refuse further signals"),
    (Key::UpdatesTotal, "have reached it, and refuse further updates"),
];
const STUCK: &str = "exceed it; their tasks can fail, or be quarantined for exceeding a log entry's budget";
const PAYLOADS: &str = "may hold a larger payload; any workflow that sends one is terminated, and any activity fails";
const ENDED: &str = "have reached it, and are terminated at their next step; so are others when they reach it";
const ATTRIBUTES: &str = "exceed it; any workflow that does is terminated when it changes its search attributes";

pub(super) fn scope_name(namespace: &str) -> String {
    if namespace == CLUSTER { "the cluster".into() } else { format!("the namespace {namespace:?}") }
}

/// Returns a sentence for each limit that falls from the first settings to the second. Any node may lead a shard, so the
/// files of all nodes count.
pub(super) async fn of(
    server: &Server,
    settings: [&Settings; 2],
    nodes: &[NodeStatus],
    namespaces: &[Namespace],
) -> Vec<String> {
    let files: BTreeSet<_> = nodes
        .iter()
        .filter(|node| node.up)
        .map(|node| &node.file_settings)
        .chain([&server.directory.live.changed_in_file])
        .collect();
    let files = files.into_iter().map(|values| Arc::new(Config::with_live_values(values)));
    let by_node = Vec::from_iter(files.map(|file| settings.map(|stored| Resolved::new(&file, stored))));
    let (deadline, mut totals) = (Instant::now() + COUNT_TIMEOUT, BTreeMap::<_, Option<(i64, i64)>>::new());
    for namespace in namespaces {
        let name = namespace.info.as_ref().map_or("", |info| &info.name);
        let lowered = Vec::from_iter(
            DANGERS.iter().chain(&OBSTACLES).filter_map(|(key, what)| Some((key, what, lowest(&by_node, name, *key)?))),
        );
        if lowered.is_empty() {
            continue;
        }
        let limits = lowered.iter().map(|(key, _, (limit, _))| (key.field().into(), *limit)).collect();
        let search = CountOverLimits { namespace_id: namespace.id.clone(), limits };
        let counted = server.router.search(search, Consistency::Linearizable, deadline).await.ok();
        for (key, what, (_, text)) in lowered {
            // The limit may follow another key.
            let [before, after] = settings.map(|stored| stored.scopes.get(name));
            let is_own = before != after || settings.iter().any(|stored| is_set(stored, name, *key));
            let change =
                format!("{} falls to {text} for {}", key.name(), scope_name(if is_own { name } else { CLUSTER }));
            let total = totals.entry((change, what)).or_insert(Some((0, 0)));
            *total = total
                .zip(counted.as_ref())
                .map(|((over, open), more)| (over + more.by_limit.get(key.field()).unwrap_or(&0), open + more.open));
        }
    }
    totals
        .retain(|(_, what), total| total.is_none_or(|(over, _)| over > 0) || DANGERS.iter().any(|(_, it)| it == *what));
    let sentences = totals.into_iter().map(|((change, what), total)| match total {
        Some((over, open)) => format!("{change}: {over} of {open} open workflows {what}."),
        None => format!("{change}. The workflows could not be counted in time: an unknown number {what}."),
    });
    sentences.chain(of_unknown_files(settings, nodes)).collect()
}

/// Returns a sentence for each limit that falls back to the file of a node which is down.
fn of_unknown_files([before, after]: [&Settings; 2], nodes: &[NodeStatus]) -> Vec<String> {
    let Some(down) = nodes.iter().find(|node| !node.up) else { return Vec::new() };
    let is_unset = |key: Key| before.scopes.keys().any(|name| is_set(before, name, key) && !is_set(after, name, key));
    let keys = DANGERS.iter().chain(&OBSTACLES).filter(|(key, _)| is_unset(*key) && !is_set(after, CLUSTER, *key));
    let unknown = format!("node {} is down; a lower value in its file can end or block workflows", down.node_id);
    keys.map(|(key, _)| format!("{} falls back to the nodes' files, and {unknown}.", key.name())).collect()
}

fn is_set(stored: &Settings, namespace: &str, key: Key) -> bool {
    stored.scopes.get(namespace).is_some_and(|scope| scope.values.contains_key(key.name()))
}

/// Returns the lowest value to which a namespace's limit falls on any node, as a number and as text.
fn lowest(by_node: &[[Resolved; 2]], namespace: &str, key: Key) -> Option<(i64, String)> {
    let limit = |resolved: &Resolved| resolved.of(namespace).core_limits().get(key.field());
    let falling = by_node.iter().filter(|[before, after]| limit(after) < limit(before));
    falling.filter_map(|[_, after]| Some((limit(after)?, key.get(after.of(namespace))))).min()
}

#[cfg(test)]
mod tests {
    use statemachine::settings::Scope;

    use super::*;

    #[test]
    fn an_unset_asks_while_a_file_is_unknown() {
        let scope =
            Scope { values: [(Key::HistoryEvents.name().into(), Default::default())].into(), ..Default::default() };
        let (set, unset) = (Settings { version: 1, scopes: [("shop".into(), scope)].into() }, Settings::default());
        let questions = |change, up| of_unknown_files(change, &[NodeStatus { up, ..Default::default() }]).len();
        assert_eq!(questions([&set, &unset], false), 1);
        assert_eq!([questions([&set, &unset], true), questions([&unset, &set], false)], [0, 0]);
    }
}
