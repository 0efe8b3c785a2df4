//! Web pages: rendered on the server, kept up to date and made comfortable by a small script, and usable without it. They call the same
//! functions as gRPC clients, with the permissions of their user.
//!
//! ```text
//! browser ─► headers ─► live ─► frame ─► login ─► routes ─► pages/* ─► Api ─► the services of gRPC clients
//!           (foreign    (sends a (navigation)                 └─► maud (escapes all text), history_text, decode
//!            sites)      page again when it has changed)
//! ```

use std::sync::Arc;
use std::time::Duration;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::api::Api;
use self::headers::{cookie, Guard};
use self::login::Login;
use crate::auth::LoginProvider;
use crate::config::Web;
use crate::listener::{Client, Listener};

mod api;
mod assets;
pub mod decode;
pub mod format;
mod frame;
pub mod headers;
pub mod history_text;
pub mod input;
pub mod link;
mod live;
mod login;
mod pages;
mod routes;

pub use api::Services;

/// Time allowed to build a page; after it the browser gets an error page.
pub const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The API for the user of a page.
type User = Extension<Api>;

/// Serves the pages until `stop`.
pub fn serve(
    listener: Listener,
    services: Services,
    settings: Web,
    provider: Option<LoginProvider>,
    stop: CancellationToken,
) {
    let provider = provider.map(Arc::new);
    let login = Login { services: Arc::new(services), provider, is_encrypted: listener.is_encrypted() };
    run(listener, router(login, Arc::new(settings), stop.clone()), stop);
}

/// Serves the port of the HTTP API, and answers every request with Unimplemented.
pub fn serve_http_placeholder(listener: Listener, stop: CancellationToken) {
    let app = Router::new().fallback(async || {
        // JSON form of google.rpc.Status; 12 is UNIMPLEMENTED.
        let body = r#"{"code":12,"message":"Everstep does not serve Temporal's HTTP API yet; use gRPC","details":[]}"#;
        (StatusCode::NOT_IMPLEMENTED, [("content-type", "application/json")], body)
    });
    run(listener, app, stop);
}

fn run(listener: Listener, app: Router, stop: CancellationToken) {
    tokio::spawn(async move {
        let app = app.into_make_service_with_connect_info::<Client>();
        if let Err(error) = axum::serve(listener, app).with_graceful_shutdown(stop.cancelled_owned()).await {
            tracing::error!(%error, "the server for web pages or HTTP stopped");
        }
    });
}

fn router(login: Login, settings: Arc<Web>, stop: CancellationToken) -> Router {
    let guard = Guard { settings: settings.clone(), needs_login: login.services.authenticator.is_some() };
    routes::pages()
        .fallback(async || pages::error::not_found("There is no such page."))
        .layer(middleware::from_fn_with_state(login.clone(), login::require))
        .route("/login", get(login::page).post(login::log_in))
        .route("/login/provider", get(login::at_provider::begin))
        .route("/login/callback", get(login::at_provider::finish))
        .route("/logout", post(login::log_out))
        .layer(middleware::from_fn(guard_handler))
        .layer(middleware::from_fn_with_state(settings, frame::add))
        .layer(middleware::from_fn_with_state(stop, live::serve))
        .route("/assets/{hash}/{name}", get(assets::serve))
        .layer(middleware::from_fn_with_state(guard, headers::protect))
        .with_state(login)
}

/// Answers with an error page if the handler takes too long or panics.
async fn guard_handler(request: Request, next: Next) -> Response {
    match tokio::time::timeout(PAGE_TIMEOUT, crate::panics::catch(next.run(request))).await {
        Ok(Ok(response)) => response,
        Ok(Err(status)) => pages::error::page(&status).into_response(),
        Err(_) => pages::error::page(&Status::deadline_exceeded("The cluster did not answer in time.")).into_response(),
    }
}

/// Returns the client of a request, for the audit log.
fn client_of(request: &Request) -> Option<Client> {
    request.extensions().get::<ConnectInfo<Client>>().map(|ConnectInfo(client)| client.clone())
}

#[cfg(test)]
mod tests;
