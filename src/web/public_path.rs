//! Serves the web UI under a path prefix (`web.public_path`). A reverse proxy may forward the prefix or strip it;
//! generated links always include it.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::{PathAndQuery, Uri};
use axum::middleware::Next;
use axum::response::Response;
use everstep_base::config::Web;

tokio::task_local! {
    static PREFIX: String;
}

/// Prepends the public prefix to a route's path, which gives the path that browsers use.
pub(super) fn of(path: &str) -> String {
    PREFIX.try_with(|prefix| format!("{prefix}{path}")).unwrap_or_else(|_| path.to_owned())
}

/// Returns the `Path` attribute for a cookie that applies to the entire web UI.
pub(super) fn of_cookies() -> String {
    Some(of("")).filter(|prefix| !prefix.is_empty()).unwrap_or_else(|| "/".into())
}

/// Middleware that strips the public prefix from a request's path before routing, and makes the prefix available for
/// building links.
pub(super) async fn remove(State(settings): State<Arc<Web>>, mut request: Request, next: Next) -> Response {
    let mut parts = request.uri().clone().into_parts();
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = routed(request.uri().path(), settings.prefix());
    parts.path_and_query = PathAndQuery::try_from(path + &query).ok().or(parts.path_and_query);
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    PREFIX.scope(settings.prefix().to_owned(), next.run(request)).await
}

/// Returns the path to route by. Strips the prefix, a trailing slash, and the `+` with which `Link` hides the ids `.`
/// and `..` from browsers.
fn routed(path: &str, prefix: &str) -> String {
    let own = path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/')).unwrap_or(path);
    let segments = own.trim_end_matches('/').split('/').skip(1).map(|segment| match segment {
        "+." => "%2E",
        "+.." => "%2E%2E",
        other => other,
    });
    format!("/{}", segments.collect::<Vec<_>>().join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_may_pass_the_prefix_on_or_remove_it() {
        for (path, expected) in
            [("/ui", "/"), ("/ui/", "/"), ("/ui/a/+../", "/a/%2E%2E"), ("/a", "/a"), ("/uix", "/uix")]
        {
            assert_eq!(routed(path, "/ui"), expected);
        }
    }
}
