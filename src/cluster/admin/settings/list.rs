//! Lists the live settings, each with the source of its value.

use everstep_base::config::Config;
use everstep_base::config::live::Key;
use proto::everstep::admin::v1::{ListSettingsRequest, ListSettingsResponse, NodeStatus, Setting};
use statemachine::settings::{CLUSTER, Value};
use statemachine::{Format, Rule, state, tables};
use tonic::Status;

use super::internal;
use crate::AdminService;

/// Returns the quota of `everstep namespace limits` that takes a key's place.
pub(super) fn quota(key: Key, namespace: Option<&state::Namespace>) -> Option<u32> {
    Some(namespace?.limits?.requests_per_second).filter(|rate| *rate > 0 && key == Key::NamespaceRequestsPerSecond)
}

fn tells_values(node: &NodeStatus) -> bool {
    node.up && Format::from_number(node.format).unwrap_or(Format::NEWEST).has(Rule::LiveSettings)
}

fn note(node: &NodeStatus, version: i64) -> Option<String> {
    let state = match (node.up, tells_values(node)) {
        (false, _) => "is down, so its values are unknown",
        (true, false) => "runs an earlier version, so its values are unknown",
        (true, true) => (node.settings_version < version).then_some("lacks the latest change")?,
    };
    Some(format!("node {} {state}", node.node_id))
}

impl AdminService {
    pub(crate) async fn list_settings(&self, request: ListSettingsRequest) -> Result<ListSettingsResponse, Status> {
        let (name, (stored, rows)) = (&request.namespace, self.stored_settings().await?);
        let namespace = tables::namespace_by_name(&rows, name).map_err(internal)?;
        drop(rows);
        if name != CLUSTER && namespace.is_none() && !stored.scopes.contains_key(name) {
            return Err(Status::not_found(format!("there is no namespace {name:?}")));
        }
        let (live, nodes) = (&self.server.directory.live, self.server.status().await.nodes);
        let setting = |name: &str, key: Key| {
            let of = |scope: &str| stored.scopes.get(scope)?.values.get(key.name()).cloned();
            let plain = |text| Value { text, ..Default::default() };
            let mut sources = [
                ("quota", quota(key, namespace.as_ref()).map(|rate| plain(rate.to_string()))),
                ("namespace", of(name).filter(|_| name != CLUSTER)),
                ("cluster", of(CLUSTER)),
            ]
            .into_iter();
            let named = Setting { namespace: name.into(), key: key.name().into(), ..Default::default() };
            if let Some((source, value)) = sources.find(|(_, value)| value.is_some()) {
                return Setting { value, source: source.into(), ..named };
            }
            let (own, default) = (key.get(&live.file), key.get(&Config::default()));
            let in_file =
                |node: &NodeStatus| (node.node_id, node.file_settings.get(key.name()).unwrap_or(&default).clone());
            let other_nodes =
                nodes.iter().filter(|node| tells_values(node)).map(in_file).filter(|(_, text)| *text != own).collect();
            Setting {
                source: if own == default { "default" } else { "file" }.into(),
                value: Some(plain(own)),
                other_nodes,
                ..named
            }
        };
        let mut listed = ListSettingsResponse {
            settings: Key::ALL.iter().map(|key| setting(name, *key)).collect(),
            notes: Vec::new(),
        };
        for (other, scope) in
            stored.scopes.iter().filter(|(other, _)| *other != CLUSTER && (name == CLUSTER || *other == name))
        {
            let keys = scope.values.keys().filter_map(|key| Key::named(key)).filter(|_| name == CLUSTER);
            listed.settings.extend(keys.map(|key| setting(other, key)));
            listed
                .notes
                .extend(scope.namespace_id.is_empty().then(|| format!("the namespace {other:?} does not exist yet")));
        }
        listed.notes.extend(nodes.iter().filter_map(|node| note(node, stored.version)));
        listed.notes.extend(live.postponed().iter().map(|key| format!("{key} keeps its default until data format 4")));
        Ok(listed)
    }
}
