//! Test doubles: an OpenID Connect provider on loopback, and an API key store.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Form, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use everstep_base::config::{Auth, Login};
use parking_lot::{Mutex, MutexGuard};
use proto::everstep::key::v1::Key;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use statemachine::time::SECOND;

use super::{ApiKey, Authenticator, KeyStore};

pub const CLIENT_ID: &str = "everstep";
pub const CODE: &str = "c1";
pub const SECRET: &str = "dummy";

/// The only valid API key.
pub static KEY: LazyLock<ApiKey> = LazyLock::new(ApiKey::generate);

/// A fake API key store, as seen from one node of a cluster.
#[derive(Default)]
pub struct Keys {
    /// The node has not reached its cluster.
    pub is_joining: bool,
    pub cluster: u8,
    pub seconds: AtomicI64,
}

#[tonic::async_trait]
impl KeyStore for Keys {
    fn find(&self, id: &str) -> Option<Key> {
        let permissions = vec!["temporal-system:admin".into()];
        let key = Key { id: id.into(), hash: KEY.hash().into(), permissions, ..Default::default() };
        (id == KEY.id && !self.is_joining).then_some(key)
    }

    async fn find_latest(&self, id: &str) -> Result<Option<Key>, String> {
        match self.is_joining {
            true => Err("this node is starting".into()),
            false => Ok(self.find(id)),
        }
    }

    fn cluster_secret(&self) -> Option<Bytes> {
        (!self.is_joining).then(|| vec![self.cluster; 32].into())
    }

    fn now(&self) -> i64 {
        self.seconds.load(Ordering::Relaxed) * SECOND
    }
}

/// Returns an authenticator with a background task that reloads its signing keys, as on a real node.
pub fn authenticator(settings: &Auth, login: &Login, keys: Arc<Keys>) -> Arc<Authenticator> {
    let authenticator = Arc::new(Authenticator::new(settings, login, keys));
    let current = authenticator.clone();
    tokio::spawn(async move { current.keep_current().await });
    authenticator
}

/// A key that signs tokens, named by a number.
#[derive(Clone, Copy, Default)]
pub struct Signer(pub u8);

impl Signer {
    fn pair(self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.0; 32]).expect("any seed will do")
    }

    pub fn key_set(self) -> String {
        let x = URL_SAFE_NO_PAD.encode(self.pair().public_key());
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": self.0.to_string(), "x": x }] }).to_string()
    }

    /// Returns a token of the user `joe` that lasts five minutes, unless the claims say otherwise.
    pub fn sign(self, claims: &Value) -> String {
        let claims = with_defaults(claims, &json!({ "sub": "joe", "exp": chrono::Utc::now().timestamp() + 300 }));
        let parts = [json!({ "alg": "EdDSA", "kid": self.0.to_string() }), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(self.pair().sign(message.as_bytes())))
    }
}

fn with_defaults(claims: &Value, defaults: &Value) -> Value {
    let all = [defaults, claims].into_iter().filter_map(Value::as_object).flatten();
    Value::Object(all.map(|(name, value)| (name.clone(), value.clone())).collect())
}

/// The fake provider's configurable behaviour, and what it has recorded about requests.
#[derive(Default)]
pub struct Behavior {
    pub signer: Signer,
    pub is_down: bool,
    /// The ID token's claims besides `iss`, `sub`, `exp` and `aud`.
    pub id_token: Value,
    /// The access token's extra claims. Null makes the access token opaque instead of a JWT.
    pub access_token: Value,
    pub user_info: Value,
    /// The only client authentication method that the provider accepts. `None` if the client has no secret.
    pub secret_by: Option<&'static str>,
    /// PKCE challenge of the login in progress.
    pub challenge: String,
    pub key_reads: usize,
}

#[derive(Clone)]
pub struct Provider {
    pub issuer: String,
    behavior: Arc<Mutex<Behavior>>,
}

impl Provider {
    pub async fn start(behavior: Behavior) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let issuer = format!("http://{}", listener.local_addr().expect("bound"));
        let provider = Self { issuer, behavior: Arc::new(Mutex::new(behavior)) };
        let app = Router::new()
            .route("/.well-known/openid-configuration", get(description))
            .route("/keys", get(keys))
            .route("/moved", get(async || Redirect::permanent("/keys")))
            .route("/loop", get(async || Redirect::permanent("/loop")))
            .route("/token", post(token))
            .route("/userinfo", get(user_info))
            .with_state(provider.clone());
        tokio::spawn(async move { axum::serve(listener, app).await });
        provider
    }

    pub fn behavior(&self) -> MutexGuard<'_, Behavior> {
        self.behavior.lock()
    }

    /// Returns `[auth]` settings that trust this provider's keys and make the group `operators` cluster admins.
    pub fn auth(&self) -> Auth {
        let groups = [("operators".to_owned(), vec!["temporal-system:admin".parse().expect("a permission")])].into();
        let token_keys = vec![format!("{}/keys", self.issuer)];
        Auth { required: true, token_keys, groups, may_lack_audience: true, ..Auth::default() }
    }

    pub fn login(&self) -> Login {
        let (issuer, url) = (Some(self.issuer.clone()), "https://pages:8233/".into());
        Login { issuer, client_id: CLIENT_ID.into(), url, ..Login::default() }
    }

    /// Simulates a browser's visit to the provider's login page. Returns the query parameters of the `page` URL.
    pub fn visit(&self, page: &str) -> BTreeMap<String, String> {
        let query = page.strip_prefix(&format!("{}/authorize?", self.issuer)).expect("the provider's page");
        let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        self.behavior().challenge.clone_from(&query["code_challenge"]);
        query
    }
}

async fn description(State(provider): State<Provider>) -> String {
    let issuer = &provider.issuer;
    let description = json!({
        "issuer": issuer,
        "authorization_endpoint": format!("{issuer}/authorize"),
        "token_endpoint": format!("{issuer}/token"),
        "userinfo_endpoint": format!("{issuer}/userinfo"),
        "token_endpoint_auth_methods_supported": [provider.behavior().secret_by.unwrap_or("none")],
    });
    description.to_string()
}

async fn keys(State(provider): State<Provider>, headers: HeaderMap) -> Response {
    let mut behavior = provider.behavior();
    behavior.key_reads += 1;
    match (behavior.is_down, headers.contains_key("user-agent")) {
        (true, _) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        (false, false) => StatusCode::FORBIDDEN.into_response(),
        (false, true) => behavior.signer.key_set().into_response(),
    }
}

async fn token(
    State(provider): State<Provider>,
    headers: HeaderMap,
    Form(form): Form<BTreeMap<String, String>>,
) -> (StatusCode, String) {
    let behavior = provider.behavior();
    let field = |name: &str| form.get(name).map(String::as_str);
    let header = headers.get("authorization").and_then(|value| value.to_str().ok());
    let basic = format!("Basic {}", STANDARD.encode(format!("{CLIENT_ID}:{SECRET}")));
    let expected = match behavior.secret_by {
        None => (None, Some(CLIENT_ID), None),
        Some("client_secret_post") => (None, Some(CLIENT_ID), Some(SECRET)),
        Some(_) => (Some(basic.as_str()), None, None),
    };
    let refused = |why| (StatusCode::BAD_REQUEST, json!({ "error": "invalid", "error_description": why }).to_string());
    if behavior.is_down {
        return (StatusCode::SERVICE_UNAVAILABLE, String::new());
    }
    if (header, field("client_id"), field("client_secret")) != expected {
        return refused("wrong credentials");
    }
    let is_proved = behavior.challenge == URL_SAFE_NO_PAD.encode(Sha256::digest(&form["code_verifier"]));
    if !is_proved || form["code"] != CODE || form["redirect_uri"] != "https://pages:8233/login/callback" {
        return refused("wrong code");
    }
    let defaults = json!({ "iss": provider.issuer, "aud": CLIENT_ID });
    let sign = |claims: &Value| behavior.signer.sign(&with_defaults(claims, &defaults));
    let access_token = if behavior.access_token.is_null() { "opaque".into() } else { sign(&behavior.access_token) };
    (StatusCode::OK, json!({ "id_token": sign(&behavior.id_token), "access_token": access_token }).to_string())
}

async fn user_info(State(provider): State<Provider>, headers: HeaderMap) -> (StatusCode, String) {
    let claims = with_defaults(&provider.behavior().user_info, &json!({ "sub": "joe" }));
    match headers.contains_key("authorization") {
        true => (StatusCode::OK, claims.to_string()),
        false => (StatusCode::UNAUTHORIZED, String::new()),
    }
}
