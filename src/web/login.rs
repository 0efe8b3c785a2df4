//! Web UI login: with an API key or a token, or by SSO at an identity provider, which creates a session.
//!
//! The browser keeps the key, token or session in an HttpOnly cookie. Every request authenticates that cookie again, so
//! revoking a key logs its user out. The cookie is `SameSite=Lax`: browsers send it when a user follows a link from
//! another site, but not when another site posts a form.

pub(super) mod at_provider;
mod destination;

use std::sync::Arc;
use std::time::Duration;

use axum::Form;
use axum::extract::{Query, Request, State};
use axum::http::header::{ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use everstep_auth::{Authenticator, LoginProvider, Refusal, is_session};
use everstep_base::listener::Client;
use serde::Deserialize;
use tonic::Status;

pub(super) use self::destination::Destination;
use super::api::{Api, Services};
use super::headers::is_from_script;
use super::link::Link;
use super::page::Page;
use super::{client_of, cookie, pages, public_path};

pub(super) const COOKIE_NAME: &str = "everstep-session";
/// Cookie that holds the identity provider's access token, which the browser passes to a codec server.
const TOKEN_COOKIE: &str = "everstep-token";
/// Maximum size of a cookie value. It leaves space for the name and attributes within the size that browsers accept.
const COOKIE_BYTES_MAX: usize = 3900;
/// Duration of a login with a key or a token.
const KEY_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
const UNAVAILABLE: &str = "The login cannot be checked now. Try again in a moment.";

#[derive(Clone)]
pub(super) struct Login {
    pub(super) services: Arc<Services>,
    /// True if the web UI's port accepts only TLS connections.
    pub(super) is_encrypted: bool,
    /// True if the web UI's JavaScript may fetch the user's token, to send it to a codec server.
    pub(super) passes_token: bool,
}

#[derive(Deserialize)]
pub(super) struct Entered {
    key: String,
    #[serde(default)]
    next: Destination,
}

/// Query parameters of the pages that begin a login: where to go afterwards.
#[derive(Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    next: Destination,
}

/// Middleware that authenticates the user and gives the page handler an `Api` with that user's permissions. Redirects
/// to the login form if the user is not logged in.
pub(super) async fn require(State(login): State<Login>, mut request: Request, next: Next) -> Response {
    let user = match Api::open(&login.services, client_of(&request)) {
        Some(open) => Ok(open),
        None => login.user(client_of(&request), request.headers().clone()).await,
    };
    let user = match user {
        Ok(user) => user,
        Err(Refusal::Unavailable(_)) => return pages::error::page(&Status::unavailable(UNAVAILABLE)).into_response(),
        Err(_) if is_from_script(request.headers()) => {
            let ended = "Your login has ended. Log in again in another tab, and this one keeps what you have entered.";
            return pages::error::page(&Status::unauthenticated(ended)).into_response();
        }
        Err(_) => return Redirect::to(&Destination::of(&request).via("/login")).into_response(),
    };
    request.extensions_mut().insert(user.clone());
    let mut response = next.run(request).await;
    // Pass the user on to the `frame` middleware, which shows cluster health only to logged-in users.
    response.extensions_mut().insert(user);
    response
}

/// Returns the token that the browser sends to a codec server: the identity provider's access token, or the key or
/// token that the user logged in with.
pub(super) async fn codec_token(State(login): State<Login>, headers: HeaderMap) -> Response {
    let entered = || cookie(&headers, COOKIE_NAME).filter(|secret| !is_session(secret));
    match entered().or_else(|| cookie(&headers, TOKEN_COOKIE)) {
        _ if !login.passes_token || !is_from_script(&headers) => {
            pages::error::not_found("There is no such page.").into_response()
        }
        Some(token) => token.to_owned().into_response(),
        None if !login.services.authentication.is_required() => {
            pages::error::forbidden("Users have no token without a login.").into_response()
        }
        None => pages::error::forbidden("Your login has no access token that fits into a cookie. Log in again.")
            .into_response(),
    }
}

pub(super) async fn page(State(login): State<Login>, headers: HeaderMap, Query(wanted): Query<Wanted>) -> Response {
    match login.user(None, headers).await {
        Ok(_) if wanted.next == Destination::default() => pages::login::logged_in().into_response(),
        Ok(_) => Redirect::to(wanted.next.path()).into_response(),
        Err(_) => login.form("", &wanted.next).into_response(),
    }
}

pub(super) async fn log_in(State(login): State<Login>, headers: HeaderMap, Form(entered): Form<Entered>) -> Response {
    let (key, next) = (entered.key.trim(), &entered.next);
    let (status, mistake) = match Api::log_in(&login.services, None, key).await {
        Ok(_) if is_cookie_value(key) => {
            // The browser may use HTTPS although this port does not, if a proxy terminates TLS.
            let is_https = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
            let login = Login { is_encrypted: login.is_encrypted || is_https, ..login };
            return ([(SET_COOKIE, login.cookie(COOKIE_NAME, key, KEY_LIFETIME))], Redirect::to(next.path()))
                .into_response();
        }
        Ok(_) => (StatusCode::FORBIDDEN, "This token is too large for a cookie."),
        Err(Refusal::Unavailable(_)) => (StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE),
        Err(_) => (StatusCode::FORBIDDEN, "This key is not valid."),
    };
    login.form(mistake, next).with_status(status).into_response()
}

pub(super) async fn log_out(State(login): State<Login>) -> Response {
    let cookies = [COOKIE_NAME, TOKEN_COOKIE].map(|name| (SET_COOKIE, login.cookie(name, "", Duration::ZERO)));
    (AppendHeaders(cookies), Redirect::to(Link::to(&["login"]).path())).into_response()
}

impl Login {
    /// Returns the SSO identity provider, if the policy has one, with the authenticator that it belongs to.
    fn provider(&self) -> Option<(Arc<LoginProvider>, Arc<Authenticator>)> {
        let authenticator = self.services.authentication.current()?;
        Some((authenticator.provider.clone()?, authenticator))
    }

    fn form(&self, mistake: &str, next: &Destination) -> Page {
        pages::login::form(mistake, self.provider().is_some(), next)
    }

    /// Authenticates the session cookie and returns the API for its user.
    async fn user(&self, client: Option<Client>, headers: HeaderMap) -> Result<Api, Refusal> {
        self.services.authentication.current().map_or(Ok(()), |it| it.require_decided())?;
        let secret = cookie(&headers, COOKIE_NAME).ok_or_else(|| Refusal::Denied("there is no cookie".into()))?;
        Api::log_in(&self.services, client, secret).await
    }

    fn cookie(&self, name: &str, secret: &str, lifetime: Duration) -> String {
        format!("{name}={secret}; Path={}; {}", public_path::of_cookies(), self.cookie_attributes(lifetime))
    }

    fn cookie_attributes(&self, lifetime: Duration) -> String {
        let is_encrypted = self.is_encrypted || self.provider().is_some_and(|(provider, _)| provider.is_encrypted());
        let secure = if is_encrypted { "; Secure" } else { "" };
        format!("HttpOnly; SameSite=Lax; Max-Age={}{secure}", lifetime.as_secs())
    }
}

/// Returns true if a key, token or session fits into a cookie and needs no quoting there.
fn is_cookie_value(key: &str) -> bool {
    (1..=COOKIE_BYTES_MAX).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}
