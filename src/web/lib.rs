//! The web UI. Pages are rendered on the server and work without JavaScript. The scripts in `assets` add live updates,
//! dialogs and safe retries of forms. Page handlers call the same functions as gRPC clients, with the logged-in user's
//! permissions.
//!
//! A request passes through these layers:
//!
//! ```text
//! browser ─► public_path ─► headers ─► frame ─────► login ─► routes ─► pages/* ─► Api ─► the services of gRPC clients, Inspect
//!                          (foreign    (navigation,                     └─► maud (escapes all text), decode, markdown
//!                           sites)      notice, live)
//! ```

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::extract::connect_info::ConnectInfo;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use everstep_base::config::Web;
use everstep_base::listener::{Client, Listener};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::api::Api;
use self::headers::{Guard, cookie};
use self::login::Login;

mod api;
mod assets;
mod cache;
pub mod decode;
mod events;
pub mod explain;
pub mod format;
mod frame;
pub mod headers;
pub mod history_text;
pub mod input;
mod inspect;
pub mod link;
mod live;
mod login;
pub mod markdown;
mod memory;
mod notice;
mod page;
mod pages;
mod public_path;
mod routes;

pub use api::Services;
pub use inspect::Inspect;
pub use memory::Memory;

/// Time allowed to build a page; after it the browser gets an error page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Extractor that gives a page handler the API with its user's permissions.
type User = Extension<Api>;

/// Serves the web UI in the background until `stop` is cancelled.
pub fn serve(listener: Listener, services: Arc<Services>, settings: Web, stop: CancellationToken) {
    let (is_encrypted, passes_token) = (listener.is_encrypted(), settings.codec_pass_access_token);
    let login = Login { services, is_encrypted, passes_token };
    run(listener, router(login, Arc::new(settings)), stop);
}

fn run(listener: Listener, app: Router, stop: CancellationToken) {
    tokio::spawn(async move {
        let app = app.into_make_service_with_connect_info::<Client>();
        if let Err(error) = axum::serve(listener, app).with_graceful_shutdown(stop.cancelled_owned()).await {
            tracing::error!(%error, "the server for the web UI or HTTP stopped");
        }
    });
}

fn router(login: Login, settings: Arc<Web>) -> Router {
    let guard = Guard { settings: settings.clone(), authentication: login.services.authentication.clone() };
    let pages = routes::pages(login.services.memory.file_bytes_max)
        .layer(middleware::from_fn(memory::wait_if_large))
        .route("/codec-token", get(login::codec_token))
        .fallback(async || pages::error::not_found("There is no such page."))
        .method_not_allowed_fallback(async || pages::error::wrong_method())
        .layer(middleware::from_fn(guard_handler))
        .layer(middleware::from_fn_with_state(login.clone(), login::require));
    let logins = Router::new()
        .route("/login", get(login::page).post(login::log_in))
        .route("/login/provider", get(login::at_provider::begin))
        .route("/login/callback", get(login::at_provider::finish))
        .route("/logout", post(login::log_out))
        .method_not_allowed_fallback(async || pages::error::wrong_method())
        .layer(middleware::from_fn(guard_handler));
    let routes = logins
        .merge(pages)
        .layer(middleware::from_fn_with_state(settings.clone(), frame::add))
        .route("/assets/{hash}/{name}", get(assets::serve))
        .layer(middleware::from_fn_with_state(guard, headers::protect))
        .with_state(login);
    // The public path prefix must be removed before routing, but a router's own layers run after it. Hence the outer
    // router.
    Router::new().fallback_service(routes).layer(middleware::from_fn_with_state(settings, public_path::remove))
}

/// Responds with an error page if the page handler times out or panics.
async fn guard_handler(request: Request, next: Next) -> Response {
    match tokio::time::timeout(PAGE_TIMEOUT, everstep_base::panics::catch(next.run(request))).await {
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
