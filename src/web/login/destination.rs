//! The page to which a user is redirected after logging in.

use axum::extract::Request;
use axum::http::header::REFERER;
use axum::http::{Method, Uri};
use serde::Deserialize;

use crate::public_path;

/// Maximum size of a destination. It must fit into the SSO login attempt's cookie, next to the PKCE verifier.
const PATH_BYTES_MAX: usize = 2500;

/// Path and query of a web UI page. It is never another site's URL, so the login cannot be used as an open redirect.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub(crate) struct Destination(String);

impl Default for Destination {
    fn default() -> Self {
        Self(public_path::of("/"))
    }
}

/// Validates a destination. Anything other than a local path becomes the home page.
impl From<String> for Destination {
    fn from(path: String) -> Self {
        // Browsers read `//` and `/\` as the start of a host name, and strip tabs and line breaks before parsing a URL.
        let is_local = matches!(path.as_bytes(), [b'/', second, ..] if !b"/\\".contains(second));
        let is_plain = path.len() <= PATH_BYTES_MAX && path.bytes().all(|byte| byte.is_ascii_graphic());
        match is_local && is_plain {
            true => Self(path),
            false => Self::default(),
        }
    }
}

impl Destination {
    /// Returns the page that a request asks for. A form submission is not replayed after the login, so its destination
    /// is the page that had the form.
    pub(super) fn of(request: &Request) -> Self {
        let path = |uri: &Uri| uri.path_and_query().map(ToString::to_string);
        let wanted = match request.method() == Method::GET {
            true => path(request.uri()).map(|path| public_path::of(&path)),
            false => request.headers().get(REFERER).and_then(|from| path(&Uri::try_from(from.as_bytes()).ok()?)),
        };
        wanted.map(Self::from).unwrap_or_default()
    }

    pub(crate) fn path(&self) -> &str {
        &self.0
    }

    /// Returns the URL of a login step, with this destination in its `next` parameter.
    pub(crate) fn via(&self, step: &str) -> String {
        let step = public_path::of(step);
        match *self == Self::default() {
            true => step,
            false => format!("{step}?next={}", form_urlencoded::byte_serialize(self.0.as_bytes()).collect::<String>()),
        }
    }
}
