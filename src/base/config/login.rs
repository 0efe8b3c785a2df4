//! SSO settings for the web UI.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Error, ensure};

use super::Auth;

/// Authorization request parameters that the login flow depends on, and that `login.parameters` must not override.
const OWN_PARAMETERS: [&str; 8] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

setting::section! {
    /// SSO for the web UI, with OpenID Connect ([security](security.md#web-ui)).
    pub struct Login: "login." {
        /// Issuer URL of the OpenID Connect provider for SSO, such as `https://login.example.com`. `auth.token_keys`
        /// must list the provider's keys. Absent: users log in with an API key or a token.
        issuer: Option<String> = None;
        /// Client id under which Everstep is registered at the provider.
        client_id: String = String::new();
        /// File that contains the OAuth client secret. Absent: the client has no secret.
        client_secret_file: Option<PathBuf> = None;
        /// For a client without a secret: a file with a long random text, the same on all nodes, which signs the sessions.
        session_secret_file: Option<PathBuf> = None;
        /// URL at which browsers reach the web UI. The provider must allow redirects to `URL/login/callback`.
        url: String = String::new();
        /// OAuth scopes to request. Add the scope that makes your provider include the user's groups in the token.
        scopes: Vec<String> = vec!["openid".into()];
        /// Extra parameters for the authorization request, such as Auth0's `{ audience = "https://everstep.example.com"
        /// }`.
        parameters: BTreeMap<String, String> = BTreeMap::new();
        /// How long a web UI session lasts. The provider is not asked again during a session, so users keep the groups
        /// that they had at login.
        lifetime: Duration as "setting::duration" = Duration::from_secs(12 * 3600), min Duration::from_secs(60);
    }
}

impl Login {
    pub(super) fn check(&self, has_token_keys: bool) -> anyhow::Result<()> {
        let Some(issuer) = &self.issuer else {
            ensure!(
                self.client_id.is_empty() && self.url.is_empty(),
                "login.issuer: required with the rest of [login]"
            );
            return Ok(());
        };
        ensure!(has_token_keys, "login.issuer: needs the keys of its tokens in auth.token_keys");
        ensure!(!self.client_id.is_empty(), "login.client_id: required with login.issuer");
        ensure!(Auth::is_safe_url(issuer), "login.issuer: {issuer} must begin with https://");
        ensure!(!self.url.is_empty(), "login.url: required with login.issuer");
        ensure!(self.url.contains("://"), "login.url: {} must begin with https:// or http://", self.url);
        // The cluster's own secret is in every backup, whose readers must not be able to sign a session.
        ensure!(
            self.client_secret_file.is_some() || self.session_secret_file.is_some(),
            "login.client_secret_file: required with login.issuer. If the client has no secret, write the output of `openssl rand \
             -hex 32` to a file on each node, and add `session_secret_file = \"FILE\"` to [login]"
        );
        ensure!(self.scopes.iter().any(|scope| scope == "openid"), "login.scopes: must contain `openid`");
        for name in OWN_PARAMETERS {
            ensure!(!self.parameters.contains_key(name), "login.parameters: `{name}` cannot be changed");
        }
        self.check_bounds().map_err(Error::msg)
    }
}
