//! Authenticates callers by API key, JWT, web UI session or client certificate.
//!
//! There are two paths. `authenticate` is synchronous and uses only the keys that this node already has. A key that it
//! does not know may still be valid: an API key may have just been created through another node, and identity providers
//! rotate their signing keys. `search` then asks the cluster or the provider before the caller is denied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use everstep_base::config::{Auth, Login};
use http::HeaderValue;
use proto::everstep::key::v1 as stored;
use statemachine::time::SECOND;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tonic::async_trait;

use super::login::{LoginProvider, session_secret};
use super::session::{SessionKey, is_session};
use super::tokens::{Purpose, Tokens};
use super::{Caller, Refusal, api_key, key_set};

/// Maximum number of concurrent cluster lookups of API keys that this node does not know.
const SEARCHES_MAX: usize = 8;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Access to the API keys and the secret that the cluster stores.
#[async_trait]
pub trait KeyStore: Send + Sync + 'static {
    /// Looks up an API key in this node's replica, which may not have the newest keys yet.
    fn find(&self, id: &str) -> Option<stored::Key>;

    /// Looks up an API key with a linearizable read. The error says why the cluster could not be reached.
    async fn find_latest(&self, id: &str) -> Result<Option<stored::Key>, String>;

    /// Returns a secret that all nodes share, or `None` if this node does not know its cluster yet.
    fn cluster_secret(&self) -> Option<Bytes>;

    /// Returns the time in nanoseconds since the epoch.
    fn now(&self) -> i64;
}

/// The credentials that a client presented with a request.
#[derive(Debug, Default, Clone)]
pub struct Credentials {
    /// The header `authorization`.
    pub authorization: Option<HeaderValue>,
    /// Common name of the client's certificate.
    pub certificate: Option<Arc<str>>,
}

/// A new development server knows its policy within this time, and SDKs do not repeat every first call.
const DECISION_TIMEOUT: Duration = Duration::from_secs(3);

/// The authenticator that is in force on a node. Clones share it, so that a new policy reaches every port at once.
#[derive(Clone, Default)]
pub struct Authentication(watch::Sender<Option<Arc<Authenticator>>>);

impl Authentication {
    /// Returns `None` if authentication is off, so that every client may do everything.
    pub fn current(&self) -> Option<Arc<Authenticator>> {
        self.0.borrow().clone()
    }

    pub fn is_required(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub fn set(&self, authenticator: Option<Arc<Authenticator>>) {
        self.0.send_replace(authenticator);
    }

    /// Waits a moment for a node that is starting to learn the cluster's policy. Returns whether it knows it.
    pub async fn is_decided_soon(&self) -> bool {
        let mut current = self.0.subscribe();
        let decided = current.wait_for(|it| it.as_ref().is_none_or(|authenticator| authenticator.is_decided));
        timeout(DECISION_TIMEOUT, decided).await.is_ok()
    }
}

impl From<Option<Arc<Authenticator>>> for Authentication {
    fn from(authenticator: Option<Arc<Authenticator>>) -> Self {
        Self(watch::Sender::new(authenticator))
    }
}

pub struct Authenticator {
    /// False while the node does not know the cluster's policy, and so cannot admit or deny anybody.
    is_decided: bool,
    /// The SSO identity provider. Without one, users log in with an API key or a token.
    pub provider: Option<Arc<LoginProvider>>,
    pub(super) settings: Auth,
    login: Login,
    /// Callers by the common names of their certificates.
    certified: BTreeMap<String, Arc<Caller>>,
    keys: Arc<dyn KeyStore>,
    tokens: Option<Tokens>,
    searches: Semaphore,
}

/// Checks that the configured key set files and secret files are usable. A node starts even if they are not,
/// and reads them again later.
pub fn check_files(settings: &Auth, login: &Login) -> anyhow::Result<()> {
    for file in settings.token_keys.iter().filter(|location| !key_set::is_url(location)) {
        key_set::read_file(file).context("auth.token_keys")?;
    }
    session_secret(login).map(drop)
}

impl Authenticator {
    pub fn new(settings: &Auth, login: &Login, keys: Arc<dyn KeyStore>) -> Self {
        let certified = settings.certificates.iter().map(|(name, permissions)| {
            let caller = Caller { name: name.clone(), permissions: permissions.iter().collect(), key: None };
            (name.clone(), Arc::new(caller))
        });
        Self {
            is_decided: true,
            provider: LoginProvider::new(login).map(Arc::new),
            settings: settings.clone(),
            login: login.clone(),
            certified: certified.collect(),
            keys,
            tokens: (!settings.token_keys.is_empty()).then(|| Tokens::new(settings.clone(), login)),
            searches: Semaphore::new(SEARCHES_MAX),
        }
    }

    /// Returns an authenticator that asks every client to try again.
    pub fn undecided(keys: Arc<dyn KeyStore>) -> Self {
        Self { is_decided: false, ..Self::new(&Auth::default(), &Login::default(), keys) }
    }

    pub fn require_decided(&self) -> Result<(), Refusal> {
        self.is_decided.then_some(()).ok_or_else(|| Refusal::Unavailable("this node is starting".into()))
    }

    /// Periodically reloads the public keys that verify JWTs. Returns immediately if `auth.token_keys` is empty.
    pub async fn keep_current(&self) {
        if let Some(tokens) = &self.tokens {
            tokens.keep_current().await;
        }
    }

    /// Authenticates an API request with the keys that this node already has. An API key or JWT takes precedence over a
    /// client certificate.
    pub fn authenticate(&self, credentials: &Credentials) -> Result<Arc<Caller>, Refusal> {
        self.require_decided()?;
        if let Some(secret) = secret_of(credentials)? {
            return self.check(secret, Purpose::Api);
        }
        let Some(name) = &credentials.certificate else {
            return Err(Refusal::Denied("the client has shown no key, token or certificate".into()));
        };
        self.certified.get(name.as_ref()).cloned().ok_or_else(|| {
            Refusal::Denied(format!("auth.certificates has no entry for the client certificate {name:?}"))
        })
    }

    /// Authenticates a request whose key [`Self::authenticate`] did not know, by asking the cluster for the API key or
    /// reloading the JWT signing keys.
    pub async fn search(&self, credentials: &Credentials) -> Result<Arc<Caller>, Refusal> {
        match secret_of(credentials)? {
            Some(secret) => self.search_for(secret, Purpose::Api).await,
            None => self.authenticate(credentials),
        }
    }

    /// Authenticates a web UI user by API key, JWT or session.
    pub async fn user(&self, secret: &str) -> Result<Arc<Caller>, Refusal> {
        self.require_decided()?;
        if is_session(secret) && self.login.issuer.is_some() {
            let lifetime = i64::try_from(self.login.lifetime.as_secs()).unwrap_or(i64::MAX);
            let identity = self.session_key()?.check(secret, self.seconds().saturating_sub(lifetime))?;
            return Ok(Arc::new(identity.caller(&self.settings)));
        }
        match self.check(secret, Purpose::Pages) {
            Err(Refusal::Unknown(_)) => self.search_for(secret, Purpose::Pages).await,
            known => known,
        }
    }

    /// Returns true if the caller authenticated with an API key that has since been deleted from this node's replica.
    pub fn is_revoked(&self, caller: &Caller) -> bool {
        caller.key.as_ref().is_some_and(|id| self.keys.find(id).is_none())
    }

    fn check(&self, secret: &str, purpose: Purpose) -> Result<Arc<Caller>, Refusal> {
        let Some(id) = api_key::id_of(secret) else { return self.tokens()?.check(secret, purpose, self.seconds()) };
        self.check_key(secret, &self.keys.find(id).ok_or_else(|| Refusal::Unknown(no_such_key(id)))?)
    }

    /// Checks an API key or JWT against freshly fetched keys. The verdict is never [`Refusal::Unknown`].
    async fn search_for(&self, secret: &str, purpose: Purpose) -> Result<Arc<Caller>, Refusal> {
        let Some(id) = api_key::id_of(secret) else {
            return self.tokens()?.with_new_keys(|| self.check(secret, purpose)).await;
        };
        let search = async {
            let _permit = self.searches.acquire().await;
            self.keys.find_latest(id).await
        };
        let found = timeout(SEARCH_TIMEOUT, search).await.unwrap_or_else(|_| Err("the cluster is late".into()));
        let found = found.map_err(|why| Refusal::Unavailable(format!("cannot look up an API key: {why}")))?;
        self.check_key(secret, &found.ok_or_else(|| Refusal::Denied(no_such_key(id)))?)
    }

    fn check_key(&self, secret: &str, row: &stored::Key) -> Result<Arc<Caller>, Refusal> {
        api_key::check(secret, row, self.keys.now()).map(Arc::new).map_err(Refusal::Denied)
    }

    pub(super) fn tokens(&self) -> Result<&Tokens, Refusal> {
        self.tokens.as_ref().ok_or_else(|| Refusal::Denied("this is no API key, and auth.token_keys is empty".into()))
    }

    pub(super) fn session_key(&self) -> Result<SessionKey, Refusal> {
        let cluster = self.keys.cluster_secret();
        let cluster = cluster.ok_or_else(|| Refusal::Unavailable("this node does not know its cluster yet".into()))?;
        let secret = session_secret(&self.login).map_err(|error| Refusal::Unavailable(format!("{error:#}")))?;
        let issuer = self.login.issuer.as_deref().unwrap_or_default();
        Ok(SessionKey::derive(&[&cluster[..], secret.as_bytes(), issuer.as_bytes(), self.login.client_id.as_bytes()]))
    }

    /// Returns the time in seconds since the epoch.
    pub(super) fn seconds(&self) -> i64 {
        self.keys.now() / SECOND
    }
}

fn no_such_key(id: &str) -> String {
    format!("there is no API key {:?}", statemachine::text::truncate(id, 64))
}

/// Returns the key or token in the header `authorization`.
fn secret_of(credentials: &Credentials) -> Result<Option<&str>, Refusal> {
    let Some(header) = &credentials.authorization else { return Ok(None) };
    let text = header.to_str().unwrap_or_default();
    let secret =
        text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, rest)| rest.trim());
    match secret {
        Some(secret) => Ok(Some(secret)),
        None => Err(Refusal::Denied("the header `authorization` is not `Bearer KEY`".into())),
    }
}
