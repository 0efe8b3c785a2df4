//! SSO for the web UI: the OpenID Connect authorization code flow with PKCE. A login ends in a session (see `session`).
//!
//! ```text
//! browser ─► begin ─► provider's page ─► LOGIN_URL/login/callback ─► finish ─► provider: code for tokens ─► session
//! ```
//! Providers put a user's roles in different places: the ID token (Entra ID, Google), the access token (Keycloak, Auth0), or the
//! UserInfo response (Okta). All three are read.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use everstep_base::config::file::decode;
use everstep_base::config::{Auth, Login, at_home};
use form_urlencoded::Serializer;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http_body_util::Full;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};

use super::claims::{Claims, Identity};
use super::https::{Failure, Https};
use super::tokens::Tokens;
use super::{Authenticator, Refusal};

/// Maximum number of concurrent logins that call the provider.
const CALLS_MAX: usize = 8;

/// Logs users in at the configured OpenID Connect provider.
pub struct LoginProvider {
    settings: Login,
    issuer: String,
    provider: OnceCell<Provider>,
    /// Limits concurrent requests to the provider, because any unauthenticated client can trigger them.
    calls: Semaphore,
}

/// A login in progress. The browser stores both values until the provider redirects it back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The OAuth `state` parameter, which the provider echoes in its redirect.
    pub state: String,
    /// The PKCE code verifier, which proves to the provider that the browser that began the login is redeeming the
    /// code.
    pub verifier: String,
}

/// The provider's OpenID Connect discovery document.
#[derive(Deserialize)]
struct Provider {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Issued {
    id_token: String,
    access_token: Option<String>,
}

impl LoginProvider {
    /// Returns `None` if no provider is configured.
    pub fn new(settings: &Login) -> Option<Self> {
        let issuer = settings.issuer.clone()?;
        Some(Self { settings: settings.clone(), issuer, provider: OnceCell::new(), calls: Semaphore::new(CALLS_MAX) })
    }

    /// Returns true if browsers reach the web UI over HTTPS, even if a proxy terminates TLS.
    pub fn is_encrypted(&self) -> bool {
        self.settings.url.starts_with("https://")
    }

    /// Returns the duration of a session.
    pub fn lifetime(&self) -> Duration {
        self.settings.lifetime
    }

    /// Begins a login. Returns the values for the browser to store, and the URL of the provider's login page.
    pub async fn begin(&self, authenticator: &Authenticator) -> Result<(Attempt, String), Refusal> {
        let provider = self.provider(&Https::new(&authenticator.settings)).await?;
        let random = || URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        let attempt = Attempt { state: random(), verifier: random() };
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&attempt.verifier));
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", &self.redirect())
            .append_pair("scope", &self.settings.scopes.join(" "))
            .append_pair("state", &attempt.state)
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(&self.settings.parameters)
            .finish();
        let page = &provider.authorization_endpoint;
        let separator = if page.contains('?') { '&' } else { '?' };
        Ok((attempt, format!("{page}{separator}{query}")))
    }

    /// Completes a login by redeeming the authorization `code`. Returns the user's session and the provider's access
    /// token.
    pub async fn finish(
        &self,
        authenticator: &Authenticator,
        attempt: &Attempt,
        code: &str,
    ) -> Result<(String, Option<String>), Refusal> {
        let _permit = self.calls.acquire().await;
        let (key, https) = (authenticator.session_key()?, Https::new(&authenticator.settings));
        let provider = self.provider(&https).await?;
        let issued = self.redeem(&https, provider, attempt, code).await;
        let issued = issued.context("the provider gave no token").map_err(|error| refusal(&error))?;
        let identity = self.identify(authenticator, provider, &issued).await?;
        Ok((key.sign(identity, authenticator.seconds()), issued.access_token))
    }

    /// Exchanges the authorization code for tokens. The client credentials go either in the header or in the form,
    /// never both, as RFC 6749, section 2.3 requires.
    async fn redeem(
        &self,
        https: &Https,
        provider: &Provider,
        attempt: &Attempt,
        code: &str,
    ) -> anyhow::Result<Issued> {
        let (id, redirect, secret) = (&self.settings.client_id, self.redirect(), client_secret(&self.settings)?);
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect.as_str()),
            ("code_verifier", attempt.verifier.as_str()),
        ];
        let mut request =
            Request::post(&provider.token_endpoint).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        match secret.as_deref() {
            None => form.push(("client_id", id.as_str())),
            Some(secret) if provider.wants_secret_in_form() => {
                form.extend([("client_id", id.as_str()), ("client_secret", secret)]);
            }
            Some(secret) => {
                let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
                let both = STANDARD.encode(format!("{}:{}", encode(id), encode(secret)));
                request = request.header(AUTHORIZATION, format!("Basic {both}"));
            }
        }
        let form = Serializer::new(String::new()).extend_pairs(form).finish();
        Ok(serde_json::from_slice(&https.call(request.body(form.into())?).await?)?)
    }

    /// Verifies the ID token and returns its user, with the roles from the ID token, the access token and, if needed,
    /// the UserInfo endpoint.
    async fn identify(
        &self,
        authenticator: &Authenticator,
        provider: &Provider,
        issued: &Issued,
    ) -> Result<Identity, Refusal> {
        let (tokens, settings, client) = (authenticator.tokens()?, &authenticator.settings, &self.settings.client_id);
        let verify = || tokens.verify(&issued.id_token, Some(&self.issuer));
        let claims = match verify() {
            Err(Refusal::Unknown(_)) => tokens.with_new_keys(verify).await,
            known => known,
        }?;
        if !claims.is_for(client) {
            return Err(Refusal::Denied(format!("the ID token names another audience than {client:?}")));
        }
        let mut identity = claims.identity(settings)?;
        if let Some(token) = &issued.access_token {
            self.add_from_access_token(&mut identity, token, tokens, settings);
            let lacks_groups = claims.find(&settings.groups_claim).is_none() && identity.groups.is_empty();
            let endpoint =
                provider.userinfo_endpoint.as_deref().filter(|_| lacks_groups && !settings.groups.is_empty());
            if let Some(endpoint) = endpoint {
                add_from_user_info(&mut identity, endpoint, token, settings).await?;
            }
        }
        match identity.has_no_role() {
            true => Err(Refusal::Denied(without_role(&identity, &claims, settings))),
            false => Ok(identity),
        }
    }

    /// Adds the groups and permissions from the access token, if it is a JWT for the same user. Permissions count only
    /// if the token's audience is Everstep, because another API's permissions may look the same.
    fn add_from_access_token(&self, identity: &mut Identity, token: &str, tokens: &Tokens, settings: &Auth) {
        let claims = tokens.verify(token, Some(&self.issuer)).ok();
        // In Okta's access tokens, `sub` is the login name, and `uid` is the ID token's subject.
        let is_same_user =
            |claims: &Claims| ["sub", "uid"].iter().any(|name| claims.text(name) == Some(&identity.name));
        let Some(claims) = claims.filter(is_same_user) else { return };
        identity.add_groups(&claims, settings);
        if settings.token_audience.iter().chain([&self.settings.client_id]).any(|ours| claims.is_for(ours)) {
            identity.add_permissions(&claims, settings);
        }
    }

    async fn provider(&self, https: &Https) -> Result<&Provider, Refusal> {
        let provider = self.provider.get_or_try_init(|| self.read_provider(https)).await;
        provider.map_err(|error| Refusal::Unavailable(format!("{error:#}")))
    }

    async fn read_provider(&self, https: &Https) -> anyhow::Result<Provider> {
        let address = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let provider = https.get(&address).await.and_then(|text| Ok(serde_json::from_slice::<Provider>(&text)?));
        let provider = provider.with_context(|| format!("login.issuer: cannot read {address}"))?;
        ensure!(provider.issuer == self.issuer, "login.issuer: the provider calls itself {}", provider.issuer);
        Ok(provider)
    }

    fn redirect(&self) -> String {
        format!("{}/login/callback", self.settings.url.trim_end_matches('/'))
    }
}

impl Provider {
    fn wants_secret_in_form(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_deref().unwrap_or_default();
        let takes = |wanted: &str| methods.iter().any(|method| method == wanted);
        takes("client_secret_post") && !takes("client_secret_basic")
    }
}

/// Adds the groups from the UserInfo endpoint. If that request fails, the login fails only for a user with no other
/// role.
async fn add_from_user_info(
    identity: &mut Identity,
    endpoint: &str,
    token: &str,
    settings: &Auth,
) -> Result<(), Refusal> {
    let ask = async {
        ensure!(Auth::is_safe_url(endpoint), "it has no TLS");
        let request = Request::get(endpoint).header(AUTHORIZATION, format!("Bearer {token}")).body(Full::default())?;
        let claims = Claims(serde_json::from_slice(&Https::new(settings).call(request).await?)?);
        ensure!(claims.text("sub") == Some(identity.name.as_str()), "it describes another user");
        Ok(claims)
    };
    match ask.await.with_context(|| format!("cannot read the groups of {:?} from {endpoint}", identity.name)) {
        Ok(claims) => identity.add_groups(&claims, settings),
        Err(error) if identity.has_no_role() => return Err(refusal(&error)),
        Err(error) => tracing::warn!("{error:#}"),
    }
    Ok(())
}

/// Explains in the log why a user has no role.
fn without_role(identity: &Identity, claims: &Claims, settings: &Auth) -> String {
    let (name, groups, permissions) = (&identity.name, &settings.groups_claim, &settings.permissions_claim);
    // For a user in more than 200 groups, Entra ID sends `_claim_names` instead of the groups.
    if claims.0.get("_claim_names").is_some_and(|names| names.get(groups).is_some()) {
        return format!("{name:?} has no role: the provider has left out `{groups}`, because they are too many");
    }
    let present: Vec<_> = claims.0.keys().collect();
    format!(
        "{name:?} has no role: no permission in `{permissions}`, and no group of auth.groups in `{groups}`; \
         the ID token has {present:?}"
    )
}

fn refusal(error: &anyhow::Error) -> Refusal {
    match error.downcast_ref::<Failure>().is_some_and(Failure::is_final) {
        true => Refusal::Denied(format!("{error:#}")),
        false => Refusal::Unavailable(format!("{error:#}")),
    }
}

/// Reads the OAuth client secret from its file, if one is configured.
pub(super) fn client_secret(settings: &Login) -> anyhow::Result<Option<String>> {
    settings.client_secret_file.as_deref().map(read_secret).transpose().context("login.client_secret_file")
}

/// Returns the part of the sessions' key that no backup has.
pub(super) fn session_secret(settings: &Login) -> anyhow::Result<String> {
    let own =
        settings.session_secret_file.as_deref().map(read_secret).transpose().context("login.session_secret_file")?;
    Ok(client_secret(settings)?.into_iter().chain(own).collect())
}

fn read_secret(path: &Path) -> anyhow::Result<String> {
    let text = decode(&fs_err::read(at_home(path.into())?)?)?;
    let secret = text.trim_start_matches('\u{feff}').trim();
    ensure!(!secret.is_empty(), "the file is empty");
    Ok(secret.into())
}
