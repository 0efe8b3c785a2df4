//! Tests the authenticator against a fake identity provider: key rotation, and logins with the token layouts of common
//! providers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use everstep_base::config::{Auth, Login};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::permissions::Roles;
use super::testing::{Behavior, CODE, KEY, Keys, Provider, SECRET, Signer, authenticator};
use super::*;

/// Authenticates as the API does: with local keys first, then with a lookup if the key is unknown.
async fn ask(authenticator: &Authenticator, secret: &str) -> Result<Arc<Caller>, Refusal> {
    let credentials = Credentials { authorization: format!("Bearer {secret}").parse().ok(), certificate: None };
    match authenticator.authenticate(&credentials) {
        Err(Refusal::Unknown(_)) => authenticator.search(&credentials).await,
        known => known,
    }
}

fn with_keys(token_keys: Vec<String>) -> Arc<Authenticator> {
    authenticator(&Auth { token_keys, may_lack_audience: true, ..Auth::default() }, &Login::default(), Arc::default())
}

fn token(signer: u8) -> String {
    Signer(signer).sign(&json!({}))
}

#[tokio::test]
async fn a_new_signing_key_is_accepted_and_a_withdrawn_key_denied() {
    let provider = Provider::start(Behavior::default()).await;
    let (authenticator, old) = (with_keys(vec![format!("{}/moved", provider.issuer)]), token(0));
    ask(&authenticator, &old).await.expect("the first key, after a redirect");
    provider.behavior().signer = Signer(1);
    ask(&authenticator, &token(1)).await.expect("just after a read");
    let reads = provider.behavior().key_reads;
    for answer in join_all((0..100).map(|_| ask(&authenticator, &old))).await {
        assert!(matches!(answer, Err(Refusal::Denied(_))), "{answer:?}");
    }
    assert!(provider.behavior().key_reads <= reads + 2, "callers share a read");
}

#[tokio::test]
async fn a_failing_key_source_does_not_affect_other_sources() {
    let provider = Provider::start(Behavior { is_down: true, ..Behavior::default() }).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs_err::write(file.path(), format!("\u{feff}{}", Signer(7).key_set())).expect("written");
    let authenticator = with_keys(vec![format!("{}/keys", provider.issuer), file.path().display().to_string()]);
    assert!(matches!(ask(&authenticator, &token(0)).await, Err(Refusal::Unavailable(why)) if why.contains("503")));
    ask(&authenticator, &token(7)).await.expect("a file with a byte order mark");
    provider.behavior().is_down = false;
    ask(&authenticator, &token(0)).await.expect("the provider is back");
    provider.behavior().is_down = true;
    assert!(matches!(ask(&authenticator, &token(1)).await, Err(Refusal::Unavailable(_))));
    ask(&authenticator, &token(0)).await.expect("known keys stay");
}

#[tokio::test]
async fn a_redirect_loop_is_an_error() {
    let provider = Provider::start(Behavior::default()).await;
    let failed = https::Https::new(&Auth::default()).get(&format!("{}/loop", provider.issuer)).await;
    assert_eq!(failed.expect_err("a loop").to_string(), "the server redirects more than 5 times");
}

#[tokio::test]
async fn the_provider_is_called_through_a_proxy() {
    let provider = Provider::start(Behavior::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let proxy = Some(format!("http://{}", listener.local_addr().expect("bound")));
    let target = provider.issuer.trim_start_matches("http://").to_owned();
    let tunnel = async {
        let (mut client, mut head) = (BufReader::new(listener.accept().await.expect("a call").0), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert!(client.read_line(&mut head).await.expect("a line") > 0);
        }
        assert!(head.starts_with(&format!("CONNECT {target} ")), "{head}");
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("written");
        let mut server = TcpStream::connect(&target).await.expect("it listens");
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
    };
    let authenticator = authenticator(&Auth { proxy, ..provider.auth() }, &Login::default(), Arc::default());
    tokio::time::timeout(std::time::Duration::from_secs(10), tunnel).await.expect("the proxy is used");
    ask(&authenticator, &token(0)).await.expect("the keys came through the tunnel");
}

#[tokio::test]
async fn a_joining_node_cannot_check_an_api_key() {
    let at = |is_joining| {
        authenticator(&Auth::default(), &Login::default(), Arc::new(Keys { is_joining, ..Keys::default() }))
    };
    assert!(matches!(ask(&at(true), &KEY.text).await, Err(Refusal::Unavailable(_))));
    assert!(matches!(ask(&at(false), &ApiKey::generate().text).await, Err(Refusal::Denied(_))));
}

#[tokio::test]
async fn the_web_ui_checks_the_audience_even_if_the_api_does_not() {
    let provider = Provider::start(Behavior::default()).await;
    assert_eq!(provider.auth().warnings().len(), 2, "no audience, and no issuer");
    let authenticator = authenticator(&provider.auth(), &provider.login(), Arc::default());
    let of = |audience: &str| Signer(0).sign(&json!({ "aud": audience }));
    ask(&authenticator, &of("wiki")).await.expect("no audience is configured");
    assert!(matches!(authenticator.user(&of("wiki")).await, Err(Refusal::Denied(why)) if why.contains("audience")));
    authenticator.user(&of("everstep")).await.expect("the application's own");
}

#[tokio::test]
async fn only_an_insecure_node_accepts_tokens_for_other_applications() {
    let provider = Provider::start(Behavior::default()).await;
    let auth = Auth { may_lack_audience: false, ..provider.auth() };
    let authenticator = authenticator(&auth, &provider.login(), Arc::default());
    for claims in [json!({ "aud": "wiki" }), json!({})] {
        assert!(matches!(ask(&authenticator, &Signer(0).sign(&claims)).await, Err(Refusal::Denied(_))), "{claims}");
    }
    ask(&authenticator, &Signer(0).sign(&json!({ "aud": "everstep" }))).await.expect("the application's own");
}

/// Test fixture for web UI logins: a fake provider and the matching node settings.
struct Pages {
    provider: Provider,
    auth: Auth,
    login: Login,
    secret: tempfile::NamedTempFile,
}

impl Pages {
    async fn new(behavior: Behavior, change: impl FnOnce(&mut Auth)) -> Self {
        let secret = tempfile::NamedTempFile::new().expect("a file");
        fs_err::write(secret.path(), format!("\u{feff}{SECRET}\r\n")).expect("written");
        let client_secret_file = behavior.secret_by.map(|_| secret.path().to_owned());
        let provider = Provider::start(behavior).await;
        let (mut auth, login) = (provider.auth(), Login { client_secret_file, ..provider.login() });
        change(&mut auth);
        Self { provider, auth, login, secret }
    }

    fn node(&self, keys: Arc<Keys>) -> Arc<Authenticator> {
        authenticator(&self.auth, &self.login, keys)
    }

    async fn log_in(&self) -> Result<String, Refusal> {
        let (node, login) = (self.node(Arc::default()), LoginProvider::new(&self.login).expect("configured"));
        let (attempt, page) = login.begin(&node).await?;
        let query = self.provider.visit(&page);
        assert!(self.login.parameters.iter().all(|(name, value)| query[name] == *value));
        login.finish(&node, &attempt, CODE).await.map(|(session, _)| session)
    }

    /// Logs in, and returns the roles in the cluster that another node sees.
    async fn roles(&self) -> Result<Roles, Refusal> {
        let session = self.log_in().await?;
        assert!(session.len() < 300, "{session}");
        Ok(self.node(Arc::default()).user(&session).await?.permissions.in_cluster())
    }
}

fn issuing(id_token: Value, access_token: Value) -> Behavior {
    Behavior { id_token, access_token, secret_by: Some("client_secret_basic"), ..Behavior::default() }
}

fn is_denied<T: std::fmt::Debug>(result: &Result<T, Refusal>, reason: &str) -> bool {
    matches!(result, Err(Refusal::Denied(why)) if why.contains(reason))
}

#[tokio::test]
async fn keycloak_has_the_roles_in_an_object_of_the_access_token() {
    let access = json!({ "aud": "account", "realm_access": { "roles": ["offline_access", "operators"] } });
    let pages = Pages::new(issuing(json!({}), access), |auth| auth.groups_claim = "realm_access.roles".into()).await;
    assert_eq!(pages.roles().await, Ok(Roles::ADMIN));
    pages.provider.behavior().access_token["sub"] = "eve".into();
    assert!(is_denied(&pages.roles().await, "has no role"));
}

#[tokio::test]
async fn entra_id_sends_200_groups_or_none() {
    let mut groups: Vec<_> = (1..200).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    groups.push("operators".into());
    let pages = Pages::new(issuing(json!({ "groups": groups }), Value::Null), |_| {}).await;
    assert_eq!(pages.roles().await, Ok(Roles::ADMIN));
    pages.provider.behavior().id_token = json!({ "_claim_names": { "groups": "src1" } });
    assert!(is_denied(&pages.roles().await, "they are too many"));
}

#[tokio::test]
async fn okta_takes_the_secret_in_one_place_and_has_the_groups_in_the_user_info() {
    let behavior = Behavior { user_info: json!({ "groups": ["operators"] }), ..issuing(json!({}), Value::Null) };
    let pages = Pages::new(behavior, |_| {}).await;
    assert_eq!(pages.roles().await, Ok(Roles::ADMIN));
    pages.provider.behavior().secret_by = Some("client_secret_post");
    assert_eq!(pages.roles().await, Ok(Roles::ADMIN));
    pages.provider.behavior().user_info["sub"] = "eve".into();
    assert!(pages.roles().await.is_err_and(|refusal| refusal.reason().contains("another user")));
}

#[tokio::test]
async fn a_custom_server_of_okta_names_the_user_differently_in_the_access_token() {
    let access = json!({ "sub": "ada@example.com", "groups": ["operators"] });
    let pages = Pages::new(issuing(json!({ "sub": "00u1" }), access), |_| {}).await;
    assert!(pages.roles().await.is_err());
    pages.provider.behavior().access_token["uid"] = "00u1".into();
    assert_eq!(pages.roles().await, Ok(Roles::ADMIN));
}

#[tokio::test]
async fn auth0_has_the_permissions_in_the_access_token_for_our_api() {
    let access = json!({ "aud": ["https://api", "https://userinfo"], "permissions": ["temporal-system:read"] });
    let mut pages =
        Pages::new(issuing(json!({}), access), |auth| auth.token_audience = Some("https://api".into())).await;
    pages.login.parameters.insert("audience".into(), "https://api".into());
    assert_eq!(pages.roles().await, Ok(Roles::READER));
    pages.provider.behavior().access_token["aud"] = "https://shop".into();
    assert!(is_denied(&pages.roles().await, "has no role"));
}

#[tokio::test]
async fn google_users_get_roles_by_verified_email() {
    let by_address = |auth: &mut Auth| {
        auth.groups_claim = "email".into();
        auth.groups = [("joe@example.com".into(), auth.groups["operators"].clone())].into();
    };
    let claims = json!({ "email": "joe@example.com", "email_verified": true });
    let pages = Pages::new(issuing(claims, Value::Null), by_address).await;
    assert_eq!(pages.roles().await, Ok(Roles::ADMIN));
    pages.provider.behavior().id_token["email_verified"] = false.into();
    assert!(is_denied(&pages.roles().await, "has no role"));
}

#[tokio::test]
async fn a_failed_login_names_its_reason() {
    let pages = Pages::new(issuing(Value::Null, Value::Null), |_| {}).await;
    for (claim, reason) in [("aud", "another audience"), ("iss", "another issuer")] {
        pages.provider.behavior().id_token = json!({ "groups": "operators", claim: "wiki" });
        assert!(is_denied(&pages.log_in().await, reason), "{claim}");
    }
    fs_err::write(pages.secret.path(), "another").expect("written");
    assert!(is_denied(&pages.log_in().await, "400 Bad Request: invalid: wrong credentials"));
    pages.provider.behavior().is_down = true;
    assert!(matches!(pages.log_in().await, Err(Refusal::Unavailable(_))));
}

#[tokio::test]
async fn a_session_lasts_12_hours_and_is_valid_only_for_its_clusters_web_ui() {
    let mut pages = Pages::new(issuing(json!({ "groups": "operators" }), Value::Null), |_| {}).await;
    let (session, keys) = (pages.log_in().await.expect("a session"), Arc::<Keys>::default());
    let node = pages.node(keys.clone());
    keys.seconds.store(12 * 3600 - 1, Ordering::Relaxed);
    assert_eq!(node.user(&session).await.expect("long after its token has expired").name, "joe");
    assert!(ask(&node, &session).await.is_err(), "the API takes no session");
    let changed = session.replacen("eyJ", "eyK", 1);
    assert!(changed != session && is_denied(&node.user(&changed).await, "wrong signature"));
    keys.seconds.store(12 * 3600, Ordering::Relaxed);
    assert!(is_denied(&node.user(&session).await, "has expired"));

    let other = pages.node(Arc::new(Keys { cluster: 2, ..Keys::default() }));
    assert!(is_denied(&other.user(&session).await, "wrong signature"));
    pages.auth.groups.clear();
    let node = pages.node(Arc::default());
    assert_eq!(node.user(&session).await.expect("valid").permissions.anywhere(), Roles::default());
    fs_err::write(pages.secret.path(), "another").expect("written");
    assert!(is_denied(&node.user(&session).await, "wrong signature"));
}
