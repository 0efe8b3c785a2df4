//! The page to which a login returns.

use axum::extract::Request;
use axum::http::header::REFERER;
use axum::http::{Method, Uri};
use serde::Deserialize;

use crate::web::public_path;

/// Maximum size of a path. It must fit into a cookie, with the rest of an attempt.
const PATH_BYTES_MAX: usize = 2500;

/// Path and query of one of these pages, never an address of another site.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub(in crate::web) struct Destination(String);

impl Default for Destination {
    fn default() -> Self {
        Self(public_path::of("/"))
    }
}

/// Anything but a path becomes the first page.
impl From<String> for Destination {
    fn from(path: String) -> Self {
        // Browsers take `//` and `/\` for the beginning of a host, and drop tabs and line ends before they look.
        let is_local = matches!(path.as_bytes(), [b'/', second, ..] if !b"/\\".contains(second));
        let is_plain = path.len() <= PATH_BYTES_MAX && path.bytes().all(|byte| byte.is_ascii_graphic());
        match is_local && is_plain {
            true => Self(path),
            false => Self::default(),
        }
    }
}

impl Destination {
    /// Returns the page that a request asks for. A form is not sent again: its user returns to the page with the form.
    pub(super) fn of(request: &Request) -> Self {
        let path = |uri: &Uri| uri.path_and_query().map(ToString::to_string);
        let wanted = match request.method() == Method::GET {
            true => path(request.uri()).map(|path| public_path::of(&path)),
            false => request.headers().get(REFERER).and_then(|from| path(&Uri::try_from(from.as_bytes()).ok()?)),
        };
        wanted.map(Self::from).unwrap_or_default()
    }

    pub(in crate::web) fn path(&self) -> &str {
        &self.0
    }

    /// Returns the address of a step of the login that passes this destination on.
    pub(in crate::web) fn via(&self, step: &str) -> String {
        let step = public_path::of(step);
        match *self == Self::default() {
            true => step,
            false => format!("{step}?next={}", form_urlencoded::byte_serialize(self.0.as_bytes()).collect::<String>()),
        }
    }
}
