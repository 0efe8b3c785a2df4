//! Login of users of the web pages at an identity provider.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{ensure, Error};

use super::Auth;

/// Parameters of the provider's page that the login depends on.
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
    /// Login to the web pages at an identity provider, by OpenID Connect ([security](security.md#web-ui)).
    pub struct Login: "login." {
        /// Issuer of the provider, such as `https://login.example.com`. `auth.token_keys` must have its keys. Absent: users log in with an
        /// API key or a token.
        issuer: Option<String> = None;
        /// Id of this application at the provider.
        client_id: String = String::new();
        /// File with the application's secret. Absent: it has none.
        client_secret_file: Option<PathBuf> = None;
        /// Address of the web pages for browsers. The provider must allow the redirect to `URL/login/callback`.
        url: String = String::new();
        /// Scopes to ask for, such as the one that adds the user's groups to the token.
        scopes: Vec<String> = vec!["openid".into()];
        /// Further parameters for the provider's page, such as Auth0's `{ audience = "https://everstep.example.com" }`.
        parameters: BTreeMap<String, String> = BTreeMap::new();
        /// Duration of a login. The provider is not asked again within it, so a user keeps the groups of its beginning.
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
        ensure!(self.scopes.iter().any(|scope| scope == "openid"), "login.scopes: must contain `openid`");
        for name in OWN_PARAMETERS {
            ensure!(!self.parameters.contains_key(name), "login.parameters: `{name}` cannot be changed");
        }
        self.check_minimums().map_err(Error::msg)
    }
}
