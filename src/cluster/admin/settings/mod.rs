//! The RPCs that change live settings.

mod dangers;
mod list;

use std::collections::BTreeSet;
use std::time::Duration;

use everstep_base::boxed;
use everstep_base::config::Config;
use everstep_base::config::live::{Key, Resolved, Scope};
use everstep_reads::requests::GetLimitsVersion;
use futures::future::join_all;
use proto::everstep::admin::v1::{self as admin, SettingChange};
use statemachine::op::op::Kind;
use statemachine::settings::{CLUSTER, PutSettings, Settings, VALUES_MAX, Value, changed_meanwhile};
use statemachine::text::truncate;
use statemachine::{Fault, Kv, Rule, tables};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::service::{AdminService, REQUEST_TIMEOUT};
use crate::{Consistency, FetchError, RouteError, Server, Target};

/// Maximum length of a key, a namespace's name and an author.
const NAME_BYTES_MAX: usize = 255;
/// How long a change waits for the shards and the nodes, and how often it asks them.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn internal(fault: Fault) -> Status {
    Status::internal(fault.to_string())
}

impl AdminService {
    /// Returns the latest settings, and the rows that they were read from.
    async fn stored_settings(&self) -> Result<(Settings, impl Kv + use<>), Status> {
        let rows = self.server.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok((tables::settings(&rows).map_err(internal)?, rows))
    }

    pub(super) async fn plan_settings(
        &self,
        request: admin::PlanSettingsRequest,
    ) -> Result<admin::PlanSettingsResponse, Status> {
        self.require("live settings", Rule::LiveSettings).await?;
        self.server.directory.read_only().map_or(Ok(()), |why| Err(Status::failed_precondition(why.explain())))?;
        let (stored, rows) = self.stored_settings().await?;
        let wanted = changed(stored.clone(), &request.changes, "", &self.server.directory.live.file)
            .map_err(Status::invalid_argument)?;
        let namespaces = tables::namespaces(&rows, None, usize::MAX).map_err(internal)?;
        drop(rows);
        let name = |row: &statemachine::state::Namespace| row.info.as_ref().map(|info| info.name.clone());
        let known: BTreeSet<_> = namespaces.iter().filter_map(name).chain([CLUSTER.into()]).collect();
        let named: BTreeSet<_> = request
            .changes
            .iter()
            .filter(|change| change.value.is_some() || !stored.scopes.contains_key(&change.namespace))
            .map(|change| change.namespace.clone())
            .collect();
        let (live, status) = (&self.server.directory.live, self.server.status().await);
        let resolved = Resolved::new(&live.file, &wanted);
        let notes = request.changes.iter().filter_map(|change| {
            let namespace = namespaces.iter().find(|row| name(row).as_ref() == Some(&change.namespace));
            note(change, &stored, namespace)
        });
        let steps = [&Resolved::new(&live.file, &stored), &resolved].map(|it| it.entry_steps);
        let growth = (steps[1] > steps[0]).then(|| {
            format!(
                "the budget of a log entry grows to {} steps, so one workflow can hold up its shard for longer",
                steps[1]
            )
        });
        Ok(admin::PlanSettingsResponse {
            version: stored.version,
            notes: notes.chain(growth).collect(),
            dangers: dangers::of(&self.server, [&stored, &wanted], &status.nodes, &namespaces).await,
            unknown_namespaces: named.difference(&known).cloned().collect(),
        })
    }

    pub(super) async fn change_settings(
        &self,
        request: admin::ChangeSettingsRequest,
    ) -> Result<admin::ChangeSettingsResponse, Status> {
        self.require("live settings", Rule::LiveSettings).await?;
        let (stored, _) = self.stored_settings().await?;
        if stored.version != request.version {
            return Err(Status::aborted(changed_meanwhile().message()));
        }
        let mut wanted = changed(stored, &request.changes, &request.identity, &self.server.directory.live.file)
            .map_err(Status::invalid_argument)?;
        Resolved::new(&self.server.directory.live.file, &wanted).add_limits(&mut wanted);
        self.commit(Kind::PutSettings(PutSettings { replaces: request.version, scopes: wanted.scopes })).await?;
        for SettingChange { namespace, key, value } in &request.changes {
            tracing::info!(namespace, key, value, by = request.identity, "a setting was changed");
        }
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        let shards = self.server.await_limits(deadline).await;
        loop {
            let (up, down): (Vec<_>, Vec<_>) = self.server.status().await.nodes.into_iter().partition(|node| node.up);
            let nodes = Vec::from_iter(
                up.iter()
                    .filter(|node| node.settings_version <= request.version)
                    .map(|node| format!("node {}", node.node_id)),
            );
            if nodes.is_empty() || Instant::now() >= deadline {
                let behind = shards.iter().map(|shard| format!("shard {shard}")).chain(nodes).collect();
                return Ok(admin::ChangeSettingsResponse {
                    behind,
                    nodes_down: down.iter().map(|node| node.node_id).collect(),
                });
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Server {
    /// Waits until the data shards have the limits that this node has applied. Returns the shards that do not in time.
    #[boxed]
    pub async fn await_limits(&self, deadline: Instant) -> Vec<u32> {
        self.directory.update_settings();
        let version = self.directory.live.version();
        let lacks = |shard| async move {
            loop {
                let read =
                    self.router.fetch(Target::Shard(shard), GetLimitsVersion {}, Consistency::Linearizable, deadline);
                match read.await {
                    Ok(found) if found.value >= version => return None,
                    // Its children are asked in the next round.
                    Err(FetchError::Route(RouteError::Split)) => return Some(shard),
                    _ if Instant::now() + 2 * CHECK_INTERVAL >= deadline => return Some(shard),
                    _ => sleep(CHECK_INTERVAL).await,
                }
            }
        };
        loop {
            let behind = Vec::from_iter(
                join_all(self.directory.data_shards().into_iter().map(lacks)).await.into_iter().flatten(),
            );
            if behind.is_empty() || Instant::now() + 2 * CHECK_INTERVAL >= deadline {
                return behind;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Checks the changes, and returns the settings after them.
fn changed(mut settings: Settings, changes: &[SettingChange], author: &str, file: &Config) -> Result<Settings, String> {
    let too_many = || format!("a cluster stores at most {VALUES_MAX} values of settings");
    if changes.len() > VALUES_MAX {
        return Err(too_many());
    }
    for SettingChange { namespace, key: name, value } in changes {
        if namespace.len().max(name.len()) > NAME_BYTES_MAX {
            return Err(format!("a setting's key and namespace have at most {NAME_BYTES_MAX} bytes"));
        }
        let values = &mut settings.scopes.entry(namespace.clone()).or_default().values;
        if value.is_none() && values.remove(name).is_some() {
            continue;
        }
        let (key, mut config) = (Key::parse(name)?, Config { frontend: file.frontend.clone(), ..Config::default() });
        if key.scope() == Scope::Cluster && namespace != CLUSTER {
            return Err(format!("{name} applies to the whole cluster, and cannot be set for a namespace"));
        }
        let Some(value) = value else { continue };
        key.set(&mut config, value)?;
        config.check_payload_limits()?;
        let text = key.get(&config);
        if values.get(name).is_none_or(|old| old.text != text) {
            values.insert(
                name.clone(),
                Value { text, author: truncate(author, NAME_BYTES_MAX).into(), time: crate::now() },
            );
        }
    }
    let count: usize = settings.scopes.values().map(|scope| scope.values.len()).sum();
    (count <= VALUES_MAX).then_some(settings).ok_or_else(too_many)
}

/// Returns why a change does less than its author may expect.
fn note(
    change: &SettingChange,
    stored: &Settings,
    namespace: Option<&statemachine::state::Namespace>,
) -> Option<String> {
    let (name, key) = (&change.key, Key::named(&change.key)?);
    let set_for =
        || stored.scopes.iter().filter(|(_, scope)| scope.values.contains_key(name)).map(|(namespace, _)| namespace);
    let others = set_for().filter(|it| *it != CLUSTER).count();
    if change.value.is_none() && !set_for().any(|it| *it == change.namespace) {
        Some(format!("{name} was not set for {}", dangers::scope_name(&change.namespace)))
    } else if list::quota(key, namespace).is_some() {
        Some(format!("the namespace's quota overrides {name}: see `everstep namespace limits`"))
    } else {
        (change.namespace == CLUSTER && others > 0)
            .then(|| format!("namespaces that keep their own value of {name}: {others}"))
    }
}
