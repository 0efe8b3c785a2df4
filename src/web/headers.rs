//! Middleware that protects web UI users from other websites.
//!
//! Every response gets security headers, including a content security policy. Requests other than GET and HEAD must
//! also pass two checks:
//!
//! * Against cross-site request forgery, the browser's `Sec-Fetch-Site` or `Origin` header must not name another site.
//! * Against DNS rebinding, a server without logins accepts changes only under a local host name, an IP address or a
//!   name in `web.hosts`. In that attack a website points its own DNS name at this server, so that its requests look
//!   same-origin. With logins the check is not needed, because the browser does not send the session cookie to the
//!   attacker's name.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, COOKIE, HOST, HeaderName, HeaderValue, ORIGIN};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use everstep_auth::Authentication;
use everstep_base::config::Web;
use everstep_base::config::hosts::{host_name, is_private_host};

use super::frame;
use super::pages::error;

const FIXED: [(&str, &str); 5] = [
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

#[derive(Clone)]
pub struct Guard {
    pub settings: Arc<Web>,
    pub authentication: Authentication,
}

/// Refuses changes that fail the cross-site or host name check, and adds the security headers to every response.
pub(super) async fn protect(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    // HTTP/2 has `:authority` instead of `Host`.
    if let Some(host) = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
        request.headers_mut().insert(HOST, host);
    }
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let mut response = match guard.objection(request.headers()).filter(|_| !is_read) {
        Some(why) => frame::around(error::forbidden(why).into_response(), request.headers(), &guard.settings),
        None => next.run(request).await,
    };
    for (name, value) in FIXED {
        response.headers_mut().entry(HeaderName::from_static(name)).or_insert(HeaderValue::from_static(value));
    }
    let policy = guard.content_policy();
    response
        .headers_mut()
        .extend(HeaderValue::from_bytes(policy.as_bytes()).map(|policy| (CONTENT_SECURITY_POLICY, policy)));
    response
}

impl Guard {
    /// Returns the error message if a request with these headers is not allowed to make changes.
    fn objection(&self, headers: &HeaderMap) -> Option<&'static str> {
        if is_from_another_site(headers) {
            Some(
                "Another site has sent this request, or a proxy has changed its header `Host`. Without JavaScript and TLS, a proxy must pass that on.",
            )
        } else if !self.knows_host(headers) {
            Some("Changes under this name need a login, or the name in `web.hosts` of the configuration.")
        } else {
            None
        }
    }

    /// Returns the content security policy: only this server's own scripts, styles and images, no framing, and
    /// connections only to this server and the codec server.
    fn content_policy(&self) -> String {
        // In a content security policy, a URL covers the paths below it only if it ends with a slash.
        let codec =
            self.settings.codec.as_ref().map(|url| format!("{}/", url.trim_end_matches('/'))).unwrap_or_default();
        format!(
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self' {codec}; \
             base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
        )
    }

    /// Returns true if the request's host name is safe from DNS rebinding, in which a website points its own name at
    /// this server in order to act as the user.
    pub fn knows_host(&self, headers: &HeaderMap) -> bool {
        // Check `Origin` too: behind a proxy that rewrites `Host`, only `Origin` has the name that the browser used.
        let origin = text(headers, ORIGIN.as_str()).and_then(|origin| origin.split_once("://"));
        text(headers, HOST.as_str()).into_iter().chain(origin.map(|(_, host)| host)).all(|host| self.knows(host))
    }

    fn knows(&self, host: &str) -> bool {
        self.authentication.is_required()
            || is_private_host(host)
            || self.settings.hosts.iter().any(|known| known.eq_ignore_ascii_case(host_name(host)))
    }
}

/// Returns the value of a cookie.
pub fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    // Other applications on the host may have set cookies that are no text.
    let cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = cookies.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.find(|(found, _)| *found == name).map(|(_, value)| value)
}

/// Returns true if the browser reports a request as cross-site. Without TLS, browsers send no `Sec-Fetch-Site`, so
/// `Origin` is compared with `Host`. Requests with neither header, as from old browsers, pass.
pub fn is_from_another_site(headers: &HeaderMap) -> bool {
    match text(headers, "sec-fetch-site") {
        Some("same-origin") => false,
        Some("none") | None if is_from_script(headers) => false,
        Some("none") | None => {
            let host = text(headers, HOST.as_str()).unwrap_or_default();
            let origin = text(headers, ORIGIN.as_str());
            origin.is_some_and(|origin| origin.split_once("://").is_none_or(|(_, from)| from != host))
        }
        Some(_) => true,
    }
}

/// Returns true if the web UI's JavaScript sent the request. Another site cannot forge its `X-Requested-With` header:
/// that needs a CORS preflight, which this server never approves.
pub(super) fn is_from_script(headers: &HeaderMap) -> bool {
    text(headers, "x-requested-with") == Some("everstep")
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_found_beside_those_that_are_not_ascii() {
        let line = HeaderValue::from_bytes(b"a=\xc3\xa9; b=\xe9; session=1").expect("it has no control characters");
        assert_eq!(cookie(&HeaderMap::from_iter([(COOKIE, line)]), "session"), Some("1"));
    }

    #[test]
    fn changes_without_a_login_need_a_local_or_configured_host_name() {
        let settings = Arc::new(Web { hosts: vec!["flows.example.com".into()], ..Web::default() });
        let knows = |host: &'static str, needs_login| {
            let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            Guard { settings: settings.clone(), authentication: crate::tests::authentication(needs_login) }
                .knows_host(&headers)
        };
        for host in [
            "localhost:8233",
            "127.0.0.1:8233",
            "[::1]:8233",
            "everstep-1:8233",
            "a.svc.cluster.local",
            "flows.example.com",
        ] {
            assert!(knows(host, false), "{host}");
        }
        assert!(!knows("evil.example.com:8233", false) && !knows("localhost.evil.com", false));
        assert!(knows("evil.example.com", true), "its pages do not get the user's cookie");
    }
}
