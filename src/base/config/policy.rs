//! The sections of the configuration that belong to the cluster (docs/policy.md), as the texts that the system shard stores.
//! `statemachine::system::policy` decides which texts are in force.

use anyhow::{Context, Error};
pub use statemachine::system::policy::Sections;
use toml::{Table, Value};

use super::{Backup, Config};

pub const SECTIONS: [&str; 4] = ["auth", "login", "backup", "archive"];
/// The one key of these sections that stays the node's own, because it concerns another cluster's backup.
const OWN_KEY: &str = "source_key_files";

/// Returns whether a key such as `auth.required` is part of the policy.
pub fn has_key(name: &str) -> bool {
    name.split_once('.').is_some_and(|(section, key)| SECTIONS.contains(&section) && key != OWN_KEY)
}

/// Joins sections to the text of a file.
pub fn to_file(sections: &Sections) -> String {
    Vec::from_iter(SECTIONS.into_iter().filter_map(|name| sections.get(name)).map(String::as_str)).join("\n")
}

impl Config {
    /// Returns the sections that this file has. Their texts leave out the defaults, so that a version with further keys writes
    /// the same, and that of a section without other values is empty.
    pub fn policy(&self) -> Sections {
        let named = SECTIONS.into_iter().map(|name| (name, self.changed_keys(name)));
        let named = named.filter(|(name, keys)| !keys.is_empty() || !self.omitted.contains(name));
        let text = |name: &str, keys: Table| match keys.is_empty() {
            true => String::new(),
            false => Table::from_iter([(name.to_owned(), Value::Table(keys))]).to_string(),
        };
        named.map(|(name, keys)| (name.to_owned(), text(name, keys))).collect()
    }

    fn changed_keys(&self, section: &str) -> Table {
        let keys_of = |config: &Self| {
            let table = match section {
                "auth" => Table::try_from(&config.auth),
                "login" => Table::try_from(&config.login),
                "backup" => Table::try_from(&config.backup),
                _ => Table::try_from(&config.archive),
            };
            table.unwrap_or_default()
        };
        let (mut keys, defaults) = (keys_of(self), keys_of(&Self::default()));
        keys.retain(|key, value| key != OWN_KEY && defaults.get(key) != Some(value));
        keys
    }

    /// Returns this file with the cluster's sections in place of its own. A file that requires authentication keeps its own
    /// `[auth]` and `[login]` while the cluster requires none, because its ports may be open to other machines.
    pub fn with_policy(&self, sections: &Sections) -> anyhow::Result<Self> {
        let policy = Self::parse(&to_file(sections)).context("this version cannot read the cluster's policy")?;
        let Self { auth, login, .. } = if self.auth.required && !policy.auth.required { self } else { &policy };
        let backup = Backup { source_key_files: self.backup.source_key_files.clone(), ..policy.backup.clone() };
        Ok(Self { auth: auth.clone(), login: login.clone(), backup, archive: policy.archive.clone(), ..self.clone() })
    }

    /// Returns the sections in which this file names a value that the cluster does not have.
    pub fn overridden_by(&self, sections: &Sections) -> Vec<String> {
        let policy = Self::parse(&to_file(sections)).unwrap_or_default();
        let differs = |name: &&str| {
            let theirs = policy.changed_keys(name);
            self.changed_keys(name).iter().any(|(key, value)| theirs.get(key) != Some(value))
        };
        SECTIONS.into_iter().filter(differs).map(String::from).collect()
    }

    /// Checks the values of the policy's sections.
    pub fn check_policy(&self) -> anyhow::Result<()> {
        self.auth.check(self.tls.ca.is_some())?;
        self.login.check(!self.auth.token_keys.is_empty())?;
        self.backup.check_bounds().map_err(Error::msg)?;
        self.archive.check(self.backup.storage.as_deref())?;
        statemachine::system::policy::check_size(&self.policy())
            .map_err(|reject| Error::msg(reject.message().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str = "[auth]\nrequired = true\ngroups.ops = ['a:read']\n[backup]\nstorage = '/b'\nkeep = '30d'\nsource_key_files = []";

    fn file(text: &str) -> Config {
        Config::parse(text).expect("valid")
    }

    #[test]
    fn a_file_without_the_sections_follows_the_cluster() {
        let (full, bare) = (file(FULL), file("node_id = 4"));
        assert!(bare.policy().is_empty() && bare.overridden_by(&full.policy()).is_empty());
        let followed = bare.with_policy(&full.policy()).expect("it reads back");
        assert_eq!((followed.node_id, &followed.auth, followed.backup.keep), (4, &full.auth, full.backup.keep));
        assert_eq!(followed.backup.source_key_files, None);
    }

    #[test]
    fn an_empty_section_differs_from_a_missing_one() {
        assert_eq!(file("[backup]\nkeep = '7d'").policy(), Sections::from([("backup".into(), String::new())]));
    }

    #[test]
    fn a_file_that_requires_authentication_never_serves_without() {
        let (full, none) = (file(FULL), Sections::new());
        let followed = full.with_policy(&none).expect("it reads back");
        assert_eq!((followed.auth == full.auth, followed.backup.storage), (true, None));
        assert_eq!(full.overridden_by(&none), ["auth", "backup"]);
        assert!(file("auth.required = true").overridden_by(&full.policy()).is_empty());
    }
}
