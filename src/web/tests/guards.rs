//! Tests of the web UI's login and of its protection against cross-site requests.

use everstep_auth::testing::{Behavior, CODE, Provider, Signer, authenticator};
use everstep_base::audit::AuditLog;
use everstep_base::config::Audit;
use serde_json::json;

use super::*;

const DEEP: &str = "/namespaces/a/workflows?query=a+%3D+1";
const DEEP_AS_NEXT: &str = "next=%2Fnamespaces%2Fa%2Fworkflows%3Fquery%3Da%2B%253D%2B1";

fn with_authenticator(authenticator: Arc<Authenticator>, audit: Option<Arc<AuditLog>>) -> Login {
    let services = Services { authentication: Some(authenticator).into(), audit, ..services() };
    Login { services: Arc::new(services), is_encrypted: false, passes_token: false }
}

async fn body_of(response: Response<Body>) -> String {
    String::from_utf8_lossy(&to_bytes(response.into_body(), 1 << 20).await.expect("a body")).into_owned()
}

#[tokio::test]
async fn pages_need_a_login() {
    for path in ["/", "/namespaces/a/workflows", "/cluster", "/nothing"] {
        let (status, location, _) = ask("GET", path, &[], "").await;
        assert_eq!((status, location.split('?').next()), (303, Some("/login")), "{path}");
        assert_eq!(ask("GET", path, &[("cookie", "everstep-session=wrong")], "").await.0, 303, "{path}");
    }
    assert_eq!(ask("GET", "/login", &[], "").await.0, 200);
    let form = format!("key={}", KEY.text);
    let (status, location, cookie) = ask("POST", "/login", &[("origin", "https://pages:8233")], &form).await;
    assert_eq!((status, location.as_str()), (303, "/"));
    let (pair, attributes) = cookie.split_once("; ").expect("a cookie with attributes");
    assert_eq!(attributes, "Path=/; HttpOnly; SameSite=Lax; Max-Age=43200; Secure");
    assert_eq!(ask("GET", "/", &[("cookie", &format!("other=1; {pair}"))], "").await.0, 200);
    let (_, location, cookie) = ask("POST", "/logout", &[], "").await;
    assert!(location == "/login" && cookie.starts_with("everstep-session=; ") && cookie.contains("Max-Age=0"));
}

#[tokio::test]
async fn wrong_keys_and_cross_site_logins_are_refused() {
    assert_eq!(ask("POST", "/login", &[], "key=wrong").await.0, 403);
    assert_eq!(ask("POST", "/login", &[], &format!("key={}%3B+Path%3D%2Fx", KEY.text)).await.0, 403);
    for foreign in [("origin", "https://evil:8233"), ("origin", "null"), ("sec-fetch-site", "cross-site")] {
        let (status, _, cookie) = ask("POST", "/login", &[foreign], &format!("key={}", KEY.text)).await;
        assert_eq!((status, cookie.as_str()), (403, ""), "{foreign:?}");
        assert_eq!(ask("POST", "/logout", &[foreign], "").await.0, 403, "{foreign:?}");
    }
}

#[tokio::test]
async fn a_login_returns_to_the_page_that_was_asked_for_and_to_no_other_site() {
    assert_eq!(ask("GET", DEEP, &[], "").await.1, format!("/login?{DEEP_AS_NEXT}"));
    let form = [("referer", "https://pages:8233/cluster")];
    assert_eq!(ask("POST", "/namespaces", &form, "").await.1, "/login?next=%2Fcluster");
    assert_eq!(ask("POST", "/login", &[], &format!("key={}&{DEEP_AS_NEXT}", KEY.text)).await.1, DEEP);
    for other in ["https://other.test/", "//other.test", "/%5Cother.test", "/%09/other.test", "other.test", ""] {
        assert_eq!(ask("POST", "/login", &[], &format!("key={}&next={other}", KEY.text)).await.1, "/", "{other}");
    }
}

#[tokio::test]
async fn the_cookie_is_secure_behind_a_proxy_that_terminates_tls() {
    let login = Login { is_encrypted: false, ..login(true) };
    for (origin, is_secure) in [("https://pages:8233", true), ("http://pages:8233", false)] {
        let form = format!("key={}", KEY.text);
        let (status, _, cookie) = ask_pages(login.clone(), "POST", "/login", &[("origin", origin)], &form).await;
        assert_eq!((status, cookie.ends_with("; Secure")), (303, is_secure), "{origin}");
    }
}

#[tokio::test]
async fn a_user_stays_logged_in_at_a_node_that_cannot_check_the_key() {
    let keys = Arc::new(Keys { is_joining: true, ..Keys::default() });
    let login = with_authenticator(authenticator(&Default::default(), &Default::default(), keys), None);
    let cookie = format!("everstep-session={}", KEY.text);
    assert_eq!(ask_pages(login.clone(), "GET", "/", &[("cookie", &cookie)], "").await.0, 503);
    assert_eq!(ask_pages(login, "POST", "/login", &[], &format!("key={}", KEY.text)).await.0, 503);
}

#[tokio::test]
async fn cross_site_checks_work_with_http_2_and_behind_a_proxy() {
    let (own, public) = ("https://pages:8233", "https://flows.example.com");
    // An HTTP/2 request has the host name in its URI instead of a `Host` header. Columns: URI, `Host`, `Origin`,
    // `Sec-Fetch-Site`, expected error text.
    let cases = [
        (own, "", own, "", ""),
        (own, "", own, "same-origin", ""),
        (own, "", "https://other:8233", "", "Another site"),
        (own, "", "https://pages:1", "same-site", "Another site"),
        (public, "", "", "", "web.hosts"),
        ("", "10.0.0.1:8233", own, "same-origin", ""),
        ("", "10.0.0.1:8233", public, "same-origin", "web.hosts"),
    ];
    for case @ (address, host, origin, site, refusal) in cases {
        let headers = [("host", host), ("origin", origin), ("sec-fetch-site", site)];
        let request = Request::builder().method("POST").uri(format!("{address}/logout"));
        let sent = headers.into_iter().filter(|(_, value)| !value.is_empty());
        let request = sent.fold(request, |request, (name, value)| request.header(name, value));
        let response = pages(login(false)).oneshot(request.body(Body::empty()).expect("a request")).await;
        let response = response.expect("infallible");
        assert_eq!(response.status().as_u16(), if refusal.is_empty() { 303 } else { 403 }, "{case:?}");
        assert!(body_of(response).await.contains(refusal), "{case:?}");
    }
}

#[tokio::test]
async fn the_script_passes_a_proxy_that_changes_the_host() {
    let (origin, script) = (("origin", "http://proxy"), ("x-requested-with", "everstep"));
    assert_eq!(ask("POST", "/logout", &[origin], "").await.0, 403);
    assert_eq!(ask("POST", "/logout", &[origin, script], "").await.0, 303);
    assert_eq!(ask("POST", "/logout", &[origin, script, ("sec-fetch-site", "cross-site")], "").await.0, 403);
}

#[tokio::test]
async fn the_script_gets_the_token_only_if_that_is_configured() {
    let cookie = format!("everstep-session={}", KEY.text);
    let headers = [("cookie", cookie.as_str()), ("x-requested-with", "everstep")];
    for (passes_token, headers, status) in
        [(true, &headers[..], 200), (false, &headers, 404), (true, &headers[..1], 404), (true, &headers[1..], 401)]
    {
        let answer = ask_pages(Login { passes_token, ..login(true) }, "GET", "/codec-token", headers, "").await;
        assert_eq!(answer.0, status, "{passes_token} {headers:?}");
    }
}

#[tokio::test]
async fn a_change_that_a_reader_tries_is_in_the_audit_log() {
    let provider = Provider::start(Behavior::default()).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let audit = AuditLog::open(&Audit { file: Some(file.path().into()), ..Audit::default() }, 1).expect("opened");
    let login = with_authenticator(authenticator(&provider.auth(), &Default::default(), Arc::default()), audit.clone());
    let cookie = format!("everstep-session={}", Signer(0).sign(&json!({ "permissions": ["a:read"] })));
    let path = "/namespaces/a/workflows/w/run%2F1/change/signal";
    assert_eq!(ask_pages(login, "POST", path, &[("cookie", &cookie)], "name=approve").await.0, 403);
    let (audit, end) = (audit.expect("configured"), std::time::Instant::now() + Duration::from_secs(10));
    while audit.read("", 1).expect("readable").is_empty() {
        assert!(std::time::Instant::now() < end, "nothing is recorded");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let entry: serde_json::Value = serde_json::from_str(&audit.read("", 1).expect("readable")[0]).expect("JSON");
    let found = ["caller", "call", "workflow_id", "result"].map(|field| entry[field].as_str().unwrap_or_default());
    assert_eq!(found, ["joe", "SignalWorkflowExecution", "w", "PermissionDenied"]);
}

#[tokio::test]
async fn a_roll_out_needs_the_write_role_and_a_form_of_this_site() {
    let provider = Provider::start(Behavior::default()).await;
    let login = with_authenticator(authenticator(&provider.auth(), &Default::default(), Arc::default()), None);
    let (path, form) = ("/namespaces/a/deployments/d", "action=current&build_id=2");
    for (role, may) in [("a:read", false), ("a:write", true)] {
        let cookie = format!("everstep-session={}", Signer(0).sign(&json!({ "permissions": [role] })));
        let request = Request::builder().uri(path).header("cookie", &cookie).body(Body::empty()).expect("a request");
        let page = body_of(pages(login.clone()).oneshot(request).await.expect("infallible")).await;
        assert!(page.contains("Build id") && page.contains("Make current") == may, "{role}: {page}");
        let status = ask_pages(login.clone(), "POST", path, &[("cookie", &cookie)], form).await.0;
        assert_eq!(status, if may { 303 } else { 403 }, "{role}");
        let foreign = [("cookie", cookie.as_str()), ("sec-fetch-site", "cross-site")];
        assert_eq!(ask_pages(login.clone(), "POST", path, &foreign, form).await.0, 403, "{role}");
    }
}

#[tokio::test]
async fn users_log_in_at_an_identity_provider() {
    let provider =
        Provider::start(Behavior { id_token: json!({ "groups": ["operators"] }), ..Behavior::default() }).await;
    let login = with_authenticator(authenticator(&provider.auth(), &provider.login(), Arc::default()), None);
    let ask = async |path: &str, cookie: &str| {
        let request = Request::builder().uri(path).header("cookie", cookie).body(Body::empty()).expect("a request");
        pages(login.clone()).oneshot(request).await.expect("infallible")
    };
    let link = format!("/login/provider?{DEEP_AS_NEXT}");
    assert!(body_of(ask(&format!("/login?{DEEP_AS_NEXT}"), "").await).await.contains(&link));
    let begun = ask(&link, "").await;
    let header = |name: &str| begun.headers()[name].to_str().expect("text").to_owned();
    let (query, cookie) = (provider.visit(&header("location")), header("set-cookie"));
    assert_eq!((query["client_id"].as_str(), query["scope"].as_str()), ("everstep", "openid"));
    let (kept, attributes) = cookie.split_once("; ").expect("attributes");
    assert_eq!(attributes, "Path=/login; HttpOnly; SameSite=Lax; Max-Age=600; Secure");

    let back = format!("/login/callback?code={CODE}&state={}", query["state"]);
    for (path, cookie) in [
        (back.as_str(), ""),
        (back.as_str(), "everstep-login-other=verifier"),
        (&back.replacen(CODE, "c2", 1), kept),
        (&back.replacen("code=c1", "error=access_denied", 1), kept),
    ] {
        let refused = ask(path, cookie).await;
        assert_eq!((refused.status(), refused.headers().get("set-cookie")), (StatusCode::FORBIDDEN, None), "{path}");
    }
    let done = ask(&back, &format!("everstep-login-of-another-tab=verifier; {kept}")).await;
    assert_eq!(done.status(), StatusCode::OK);
    let cookies: Vec<_> =
        done.headers().get_all("set-cookie").iter().map(|value| value.to_str().expect("text").to_owned()).collect();
    let (session, attributes) = cookies[0].split_once("; ").expect("attributes");
    assert_eq!(attributes, "Path=/; HttpOnly; SameSite=Lax; Max-Age=43200; Secure");
    assert!(cookies[1].starts_with(&format!("everstep-login-{}=; ", query["state"])), "{cookies:?}");
    assert!(body_of(done).await.contains(&format!("content=\"0;url={DEEP}\"")));
    assert_eq!(ask("/cluster", session).await.status(), StatusCode::OK);
}
