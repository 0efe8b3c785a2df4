//! The configuration that is in force: a namespace's stored values, then the cluster's values and policy, the node's file
//! and the defaults.

mod keys;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::RwLock;
use statemachine::settings::{self, CLUSTER, Settings};

pub use self::keys::{Key, Scope};
use super::Config;
use super::policy::Sections;

/// A node's configuration with the stored settings. Read it for each use, and keep no copy of a live key.
pub struct LiveConfig {
    pub file: Arc<Config>,
    /// The live keys that the file changes.
    pub changed_in_file: BTreeMap<String, String>,
    current: RwLock<Resolved>,
}

/// The configuration of each scope, for one version of the settings.
pub struct Resolved {
    version: i64,
    cluster: Arc<Config>,
    by_name: HashMap<String, Arc<Config>>,
    by_id: HashMap<String, Arc<Config>>,
    /// The budget of a log entry that suffices for every scope.
    pub entry_steps: u64,
    entry_bytes: u64,
    message_limits: MessageLimits,
    /// The defaults that replace values of the file.
    postponed: BTreeMap<String, String>,
    /// The cluster's policy, once it applies instead of the file's sections.
    policy: Option<Sections>,
}

/// The sizes that suffice for every scope, because a request's namespace is not known before it has been read.
#[derive(Debug, Clone, Copy)]
pub struct MessageLimits {
    pub request_bytes: usize,
    pub completion_bytes: usize,
}

/// What the system shard says about the configuration.
#[derive(Default)]
pub struct Stored {
    pub settings: Settings,
    /// Whether the data format has limits by name. Without those, requests keep to the defaults that the state machine uses.
    pub has_names: bool,
    pub policy: Option<Sections>,
}

impl Resolved {
    pub fn new(file: &Arc<Config>, stored: &Settings) -> Self {
        let cluster = stored.scopes.get(CLUSTER).map_or_else(|| file.clone(), |scope| overlay(file, scope));
        let (mut by_name, mut by_id) = (HashMap::new(), HashMap::new());
        for (name, scope) in stored.scopes.iter().filter(|(name, _)| *name != CLUSTER) {
            let config = overlay(&cluster, scope);
            by_id.extend((!scope.namespace_id.is_empty()).then(|| (scope.namespace_id.clone(), config.clone())));
            by_name.insert(name.clone(), config);
        }
        let budgets = by_name.values().chain([&cluster, file]).map(|config| config.core_limits());
        let (entry_steps, entry_bytes) = budgets.map(|it| (it.entry_steps, it.entry_bytes)).max().unwrap_or_default();
        let most = |bytes: fn(&Config) -> usize| by_name.values().map(|it| bytes(it)).fold(bytes(&cluster), usize::max);
        Self {
            message_limits: MessageLimits {
                request_bytes: most(Config::request_bytes),
                completion_bytes: most(Config::completion_bytes),
            },
            version: stored.version,
            cluster,
            by_name,
            by_id,
            entry_steps,
            entry_bytes,
            postponed: BTreeMap::new(),
            policy: None,
        }
    }

    pub fn of(&self, namespace: &str) -> &Arc<Config> {
        self.by_name.get(namespace).unwrap_or(&self.cluster)
    }

    /// Fills in what the values of each scope mean to the state machine.
    pub fn add_limits(&self, stored: &mut Settings) {
        stored.scopes.retain(|_, scope| !scope.values.is_empty());
        for (name, scope) in &mut stored.scopes {
            let fields = scope.values.keys().filter_map(|key| Key::named(key)).map(Key::field);
            let followers =
                scope.values.contains_key(Key::BlobBytes.name()).then_some(["buffered_bytes", "history_bytes"]);
            scope.limits = self.of(name).core_limits().by_name(fields.chain(followers.into_iter().flatten()));
        }
        let default = statemachine::limits::Limits::default();
        if !stored.scopes.is_empty() && self.entry_steps > default.entry_steps {
            let budget = statemachine::limits::Limits {
                entry_steps: self.entry_steps,
                entry_bytes: self.entry_bytes,
                ..default
            };
            stored
                .scopes
                .entry(CLUSTER.into())
                .or_default()
                .limits
                .extend(budget.by_name(["entry_steps", "entry_bytes"]));
        }
    }
}

impl Config {
    /// Reads what [`changed`] has returned.
    pub fn with_live_values(values: &BTreeMap<String, String>) -> Self {
        with_values(Self::default(), values.iter())
    }
}

fn overlay(base: &Config, scope: &settings::Scope) -> Arc<Config> {
    Arc::new(with_values(base.clone(), scope.values.iter().map(|(name, value)| (name, &value.text))))
}

fn with_values<'v>(mut config: Config, values: impl Iterator<Item = (&'v String, &'v String)>) -> Config {
    for (name, text) in values {
        if let Err(why) = Key::parse(name).and_then(|key| key.set(&mut config, text)) {
            tracing::warn!(why, "ignoring a stored setting that this version does not understand");
        }
    }
    config
}

/// Returns the live keys whose values differ from the defaults.
pub fn changed(config: &Config) -> BTreeMap<String, String> {
    let default = Config::default();
    let values = Key::ALL.iter().map(|key| (key, key.get(config)));
    values.filter(|(key, text)| *text != key.get(&default)).map(|(key, text)| (key.name().into(), text)).collect()
}

impl LiveConfig {
    pub fn new(file: Config) -> Arc<Self> {
        let file = Arc::new(file);
        let current = RwLock::new(Resolved::new(&file, &Settings::default()));
        Arc::new(Self { changed_in_file: changed(&file), file, current })
    }

    /// Takes over what `read` returns. Calls take turns, so that an older read never replaces a newer one.
    pub fn update(&self, read: impl FnOnce() -> Option<Stored>) {
        let mut current = self.current.upgradable_read();
        let Some(Stored { settings: stored, has_names, policy }) = read() else { return };
        let by_name = self.file.core_limits().to_proposal().by_name;
        let keys = Key::ALL.iter().filter(|key| !has_names && by_name.contains_key(key.field()));
        let postponed = BTreeMap::from_iter(keys.map(|key| (key.name().to_owned(), key.get(&Config::default()))));
        if stored.version == current.version && postponed == current.postponed && policy == current.policy {
            return;
        }
        if !postponed.is_empty() {
            tracing::warn!(keys = ?postponed.keys(), "these settings keep their defaults until data format 4");
        }
        let file = policy.as_ref().map_or_else(|| Config::clone(&self.file), |policy| self.following(policy));
        let file = Arc::new(with_values(file, postponed.iter()));
        let resolved = Resolved { postponed, policy, ..Resolved::new(&file, &stored) };
        current.with_upgraded(|current| *current = resolved);
    }

    /// Returns the file with the cluster's policy. One that only a newer version can read must not leave the door open.
    fn following(&self, policy: &Sections) -> Config {
        self.file.with_policy(policy).unwrap_or_else(|_| {
            let mut own = Config::clone(&self.file);
            own.auth.required |= policy.contains_key("auth");
            own
        })
    }

    /// Returns the keys of the file that wait for a newer data format.
    pub fn postponed(&self) -> Vec<String> {
        self.current.read().postponed.keys().cloned().collect()
    }

    pub fn version(&self) -> i64 {
        self.current.read().version
    }

    pub fn cluster(&self) -> Arc<Config> {
        self.current.read().cluster.clone()
    }

    pub fn of(&self, namespace: &str) -> Arc<Config> {
        self.current.read().of(namespace).clone()
    }

    pub fn by_id(&self, namespace_id: &str) -> Arc<Config> {
        let current = self.current.read();
        current.by_id.get(namespace_id).unwrap_or(&current.cluster).clone()
    }

    pub fn message_limits(&self) -> MessageLimits {
        self.current.read().message_limits
    }

    /// Returns the steps in a log entry's budget.
    pub fn entry_steps(&self) -> u64 {
        self.current.read().entry_steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_limits_wait_for_their_format() {
        let live = LiveConfig::new(Config::parse("limits = { workflow_id_bytes = 2000, signals = 5 }").expect("valid"));
        for (has_names, id_bytes) in [(false, 1000), (true, 2000)] {
            live.update(|| Some(Stored { has_names, ..Stored::default() }));
            assert_eq!((live.cluster().limits.workflow_id_bytes, live.cluster().limits.signals), (id_bytes, 5));
        }
    }
}
