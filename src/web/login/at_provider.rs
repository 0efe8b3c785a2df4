//! SSO login with OpenID Connect: redirects the browser to the identity provider, and handles the provider's callback.
//!
//! The server stores nothing between these two steps. A short-lived cookie holds the login attempt's PKCE verifier and
//! the page to return to. The cookie's name contains the attempt's `state`, so a callback succeeds only in the browser
//! that began the login.

use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use everstep_auth::{Attempt, Refusal};
use serde::Deserialize;
use statemachine::text::truncate;

use super::{
    COOKIE_NAME, Destination, Login, TOKEN_COOKIE, UNAVAILABLE, Wanted, cookie, is_cookie_value, pages, public_path,
};

/// Name prefix of a login attempt's cookie. The attempt's `state` completes the name, so that logins in several tabs do
/// not collide.
const ATTEMPT_COOKIE: &str = "everstep-login-";
/// Time that a user has to log in at the identity provider.
const ATTEMPT_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The identity provider's error message is truncated to this size in the log.
const REASON_BYTES_MAX: usize = 500;

/// Query parameters of the identity provider's callback.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Returned {
    code: String,
    state: String,
    error: String,
    error_description: String,
}

pub(crate) async fn begin(State(login): State<Login>, Query(wanted): Query<Wanted>) -> Response {
    let Some((provider, authenticator)) = login.provider() else {
        return Redirect::to(&public_path::of("/login")).into_response();
    };
    match provider.begin(&authenticator).await {
        Ok((attempt, page)) => {
            let kept = format!("{}.{}", attempt.verifier, URL_SAFE_NO_PAD.encode(wanted.next.path()));
            ([(SET_COOKIE, login.attempt_cookie(&attempt, &kept, ATTEMPT_LIFETIME))], Redirect::to(&page))
                .into_response()
        }
        Err(refusal) => login.failed(&refusal, &wanted.next),
    }
}

pub(crate) async fn finish(
    State(login): State<Login>,
    headers: HeaderMap,
    Query(returned): Query<Returned>,
) -> Response {
    let Some((provider, authenticator)) = login.provider() else {
        return Redirect::to(&public_path::of("/login")).into_response();
    };
    let Some((attempt, next)) = kept_attempt(&headers, &returned.state) else {
        let refusal = Refusal::Denied("the browser has not begun this login at login.url".into());
        return login.failed(&refusal, &Destination::default());
    };
    if returned.code.is_empty() {
        let reason = format!("{}: {}", returned.error, returned.error_description);
        let refusal = Refusal::Denied(format!("the provider answered {:?}", truncate(&reason, REASON_BYTES_MAX)));
        return login.failed(&refusal, &next);
    }
    let (session, token) = match provider.finish(&authenticator, &attempt, &returned.code).await {
        Ok((session, token)) if is_cookie_value(&session) => (session, token),
        Ok(_) => return login.failed(&Refusal::Denied("the user has too many roles for a cookie".into()), &next),
        Err(refusal) => return login.failed(&refusal, &next),
    };
    let mut response = pages::login::welcome(&next).into_response();
    let token = token.filter(|token| is_cookie_value(token));
    let lifetime = if token.is_some() { provider.lifetime() } else { Duration::ZERO };
    let token = login.passes_token.then(|| login.cookie(TOKEN_COOKIE, &token.unwrap_or_default(), lifetime));
    let session = login.cookie(COOKIE_NAME, &session, provider.lifetime());
    for cookie in [session, login.attempt_cookie(&attempt, "", Duration::ZERO)].into_iter().chain(token) {
        response.headers_mut().extend(cookie.parse().map(|value| (SET_COOKIE, value)));
    }
    response
}

/// Reads the login attempt and its destination page from the cookie that [`begin`] has set.
fn kept_attempt(headers: &HeaderMap, state: &str) -> Option<(Attempt, Destination)> {
    let mut parts = cookie(headers, &format!("{ATTEMPT_COOKIE}{state}"))?.split('.');
    let attempt = Attempt { state: state.into(), verifier: parts.next()?.into() };
    let next = parts.next().and_then(|path| String::from_utf8(URL_SAFE_NO_PAD.decode(path).ok()?).ok());
    Some((attempt, next.unwrap_or_default().into()))
}

impl Login {
    /// Builds a login attempt's cookie, which the browser sends back with the identity provider's callback.
    fn attempt_cookie(&self, attempt: &Attempt, value: &str, lifetime: Duration) -> String {
        format!(
            "{ATTEMPT_COOKIE}{}={value}; Path={}; {}",
            attempt.state,
            public_path::of("/login"),
            self.cookie_attributes(lifetime)
        )
    }

    fn failed(&self, refusal: &Refusal, next: &Destination) -> Response {
        refusal.log("a login at the identity provider", "", None);
        let (status, mistake) = match refusal {
            Refusal::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE),
            _ => {
                (StatusCode::FORBIDDEN, "The login failed, or you have no role here. The server's log has the reason.")
            }
        };
        self.form(mistake, next).with_status(status).into_response()
    }
}
