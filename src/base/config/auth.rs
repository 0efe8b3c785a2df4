//! Authentication and RBAC settings.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

/// The namespace name that makes a permission cluster-wide, as in Temporal.
const WHOLE_CLUSTER: &str = "temporal-system";

setting::section! {
    /// Authentication and RBAC for clients ([security](security.md)).
    pub struct Auth: "auth." {
        /// Require authentication: refuse requests without an API key, a token or a client certificate that permits
        /// them.
        required: bool = false;
        /// Files or URLs with the JSON Web Key Sets that verify tokens (JWTs). Tokens must be signed with RS256, ES256
        /// or EdDSA.
        token_keys: Vec<String> = Vec::new();
        /// Issuer that tokens must name (`iss`).
        token_issuer: Option<String> = None;
        /// Audience that tokens must name (`aud`); `login.client_id` is accepted too. With `token_keys`, one of the two is
        /// required, unless `insecure` is set.
        token_audience: Option<String> = None;
        /// Name of the claim that holds a token's permissions, as a list such as `["orders:write"]` or as one string.
        /// Use dots for a nested claim.
        permissions_claim: String = "permissions".into();
        /// Name of the claim that holds the user's groups, as a list or as one string. Examples: `groups`,
        /// `realm_access.roles`, `email`.
        groups_claim: String = "groups".into();
        /// Permissions of each group: `operators = ["temporal-system:admin"]`.
        groups: BTreeMap<String, Vec<Permission>> = BTreeMap::new();
        /// Permissions of mTLS clients, by the common name (CN) of their certificate.
        certificates: BTreeMap<String, Vec<Permission>> = BTreeMap::new();
        /// HTTP proxy for requests to the identity provider, such as `http://proxy:3128`. Absent: no proxy.
        proxy: Option<String> = None;
    }
    computed {
        /// The node is `insecure`, so without `token_audience` it accepts tokens that were issued for other applications.
        may_lack_audience: bool = false;
    }
}

impl Auth {
    /// Refuses `[auth]` settings that have no effect without another setting. `has_ca` is true if `tls.ca` is set.
    pub(super) fn check(&self, has_ca: bool) -> anyhow::Result<()> {
        let with_tokens = [
            ("token_issuer", self.token_issuer.is_some()),
            ("token_audience", self.token_audience.is_some()),
            ("proxy", self.proxy.is_some()),
            ("groups", !self.groups.is_empty()),
        ];
        let all = [("token_keys", !self.token_keys.is_empty()), ("certificates", !self.certificates.is_empty())];
        for (key, _) in all.iter().chain(&with_tokens).filter(|(_, set)| *set) {
            ensure!(self.required, "auth.{key}: has no effect without auth.required = true");
        }
        for (key, _) in with_tokens.iter().filter(|(_, set)| *set) {
            ensure!(!self.token_keys.is_empty(), "auth.{key}: has no effect without auth.token_keys");
        }
        ensure!(self.certificates.is_empty() || has_ca, "auth.certificates: has no effect without tls.ca");
        for source in self.token_keys.iter().filter(|source| source.contains("://")) {
            ensure!(Self::is_safe_url(source), "auth.token_keys: {source} must begin with https://");
        }
        if let Some(proxy) = &self.proxy {
            let is_plain = proxy.starts_with("http://") && !proxy.contains('@') && proxy.parse::<http::Uri>().is_ok();
            ensure!(is_plain, "auth.proxy: must be http://HOST:PORT, without a user and a password");
        }
        Ok(())
    }

    pub fn accepts_any_audience(&self) -> bool {
        self.may_lack_audience && self.token_audience.is_none()
    }

    /// Returns a warning for each setting that is valid but unsafe.
    pub fn warnings(&self) -> Vec<String> {
        let has_provider = self.token_keys.iter().any(|source| source.contains("://"));
        let unsafe_settings = [
            (
                !self.token_keys.is_empty() && self.accepts_any_audience(),
                "auth.token_audience is not set: the API accepts tokens that were issued for other applications",
            ),
            (
                has_provider && self.token_issuer.is_none(),
                "auth.token_issuer is not set: if the provider has other tenants with the same keys, their tokens are accepted",
            ),
        ];
        unsafe_settings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.into()).collect()
    }

    /// Returns true for URLs whose traffic cannot be intercepted on a network: HTTPS, or HTTP to 127.0.0.1.
    pub fn is_safe_url(url: &str) -> bool {
        let is_loopback = || url.parse::<http::Uri>().is_ok_and(|uri| uri.host() == Some("127.0.0.1"));
        url.starts_with("https://") || url.starts_with("http://127.0.0.1:") && is_loopback()
    }
}

/// Role in one namespace or in the whole cluster, written as in Temporal's tokens: `orders:write`, `temporal-system:admin`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Permission {
    /// The namespace in which the role applies, or `None` for the whole cluster.
    pub namespace: Option<String>,
    pub role: Role,
}

/// An RBAC role. `admin` includes `write`, and `write` includes both `read` and `worker`. `read` does not include
/// `worker`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Worker,
    Read,
    Write,
    Admin,
}

impl Role {
    const NAMES: [(Self, &str); 4] =
        [(Self::Worker, "worker"), (Self::Read, "read"), (Self::Write, "write"), (Self::Admin, "admin")];
}

impl FromStr for Permission {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let explained = || {
            format!(
                "`{text}` is not NAMESPACE:ROLE, with the role read, write, worker or admin; such as `default:write`"
            )
        };
        let (namespace, role) = text.rsplit_once(':').ok_or_else(explained)?;
        let (role, _) =
            Role::NAMES.into_iter().find(|(_, name)| role.eq_ignore_ascii_case(name)).ok_or_else(explained)?;
        if namespace.is_empty() {
            return Err(explained());
        }
        Ok(Self { namespace: (namespace != WHOLE_CLUSTER).then(|| namespace.into()), role })
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Role::NAMES.into_iter().find(|(role, _)| *role == self.role).map_or("", |(_, name)| name);
        write!(formatter, "{}:{name}", self.namespace.as_deref().unwrap_or(WHOLE_CLUSTER))
    }
}

impl TryFrom<String> for Permission {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Permission> for String {
    fn from(permission: Permission) -> Self {
        permission.to_string()
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn error(text: &str) -> String {
        let read = Config::parse(text).and_then(|config| config.validate());
        format!("{:#}", read.expect_err(text))
    }

    #[test]
    fn a_permission_reads_back() {
        for text in ["orders:write", "a:b:read", "temporal-system:admin"] {
            let permission: super::Permission = text.parse().expect(text);
            assert_eq!(permission.to_string(), text);
        }
        for text in ["orders", "orders:", "orders:owner", ":read"] {
            assert!(text.parse::<super::Permission>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_setting_without_effect_is_an_error() {
        let cases = [
            ("token_keys = [\"keys.json\"]", "auth.token_keys: has no effect without auth.required = true"),
            ("required = true\ntoken_issuer = \"x\"", "auth.token_issuer: has no effect without auth.token_keys"),
            ("required = true\ncertificates = { a = [\"b:read\"] }", "auth.certificates: has no effect without tls.ca"),
            (
                "required = true\ntoken_keys = [\"http://a/keys\"]",
                "auth.token_keys: http://a/keys must begin with https://",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(error(&format!("[auth]\n{text}")), expected);
        }
        let unknown = error("[auth.groups]\nops = [\"default:owner\"]");
        assert!(unknown.contains("`default:owner` is not NAMESPACE:ROLE"), "{unknown}");
    }
}
