//! Finds a caller's name, permissions and groups in the claims of a token.

use std::collections::BTreeSet;

use everstep_base::config::{Auth, Permission};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Caller, Refusal};

/// The claims of a JWT or a UserInfo response.
pub(super) struct Claims(pub(super) Map<String, Value>);

/// The claims that Everstep uses: the subject, its permissions and its groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) name: String,
    pub(super) permissions: Vec<Permission>,
    /// Only the groups listed in `auth.groups`. A user may be in hundreds of other groups.
    pub(super) groups: BTreeSet<String>,
}

impl Claims {
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// Returns the strings in a claim, whose value may be one string or a list.
    pub(super) fn texts(&self, path: &str) -> impl Iterator<Item = &str> {
        let found = self.find(path).map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        found.into_iter().flatten().filter_map(Value::as_str)
    }

    /// Finds a claim by its name or its path, such as `realm_access.roles`.
    pub(super) fn find(&self, path: &str) -> Option<&Value> {
        // Some providers let users enter any email address, so the `email` claim counts only if it is verified.
        let is_verified = || self.0.get("email_verified").is_some_and(|value| *value == true || *value == "true");
        find(&self.0, path).filter(|_| path != "email" || is_verified())
    }

    pub(super) fn is_for(&self, audience: &str) -> bool {
        self.texts("aud").any(|named| named == audience)
    }

    pub(super) fn identity(&self, settings: &Auth) -> Result<Identity, Refusal> {
        let name = self.text("sub").filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| Refusal::Denied("the token names no subject (`sub`)".into()))?;
        let mut identity = Identity { name: name.into(), permissions: Vec::new(), groups: BTreeSet::new() };
        identity.add_permissions(self, settings);
        identity.add_groups(self, settings);
        Ok(identity)
    }
}

/// Looks up a dotted path in a JSON object. A claim name may itself contain dots, as a URL does, so the full path is
/// first tried as one name.
fn find<'v>(object: &'v Map<String, Value>, path: &str) -> Option<&'v Value> {
    let inside = |(dot, _): (usize, &str)| find(object.get(&path[..dot])?.as_object()?, &path[dot + 1..]);
    object.get(path).or_else(|| path.match_indices('.').find_map(inside))
}

impl Identity {
    pub(super) fn add_permissions(&mut self, claims: &Claims, settings: &Auth) {
        // Like Temporal, ignore permissions that do not parse.
        for permission in claims.texts(&settings.permissions_claim).filter_map(|text| text.parse().ok()) {
            if !self.permissions.contains(&permission) {
                self.permissions.push(permission);
            }
        }
    }

    pub(super) fn add_groups(&mut self, claims: &Claims, settings: &Auth) {
        let known = claims.texts(&settings.groups_claim).filter(|group| settings.groups.contains_key(*group));
        self.groups.extend(known.map(String::from));
    }

    pub(super) fn has_no_role(&self) -> bool {
        self.permissions.is_empty() && self.groups.is_empty()
    }

    pub(super) fn caller(&self, settings: &Auth) -> Caller {
        let of_groups = self.groups.iter().filter_map(|group| settings.groups.get(group)).flatten();
        Caller { name: self.name.clone(), permissions: self.permissions.iter().chain(of_groups).collect(), key: None }
    }
}
