//! Tells a user that a change is done, and leads to the next page. The script gets both as JSON, and shows the notice until it is
//! dismissed. A browser without it gets a redirect, and a cookie that only that page receives, once.

use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{html, Markup};
use percent_encoding::percent_decode_str;
use statemachine::text::truncate;

use super::frame::visible;
use super::headers::{cookie, is_from_script};
use super::link::{encode, Link};

const COOKIE: &str = "everstep-notice";
/// Encoded, this fits into a cookie.
const TEXT_BYTES_MAX: usize = 1200;

#[derive(Clone)]
pub(super) struct Done {
    text: String,
    /// Shown below the text, by the script only.
    result: Markup,
    to: Link,
}

pub(super) fn done(text: &str, to: &Link) -> Response {
    done_with(text, html! {}, to)
}

pub(super) fn done_with(text: &str, result: Markup, to: &Link) -> Response {
    let mut response = StatusCode::OK.into_response();
    response.extensions_mut().insert(Done { text: text.into(), result, to: to.clone() });
    response
}

impl Done {
    pub(super) fn answer(&self, request: &HeaderMap) -> Response {
        if is_from_script(request) {
            let notice = visible(&html! { p { (self.text) } (self.result) }.into_string());
            let body = serde_json::json!({ "notice": notice, "to": self.to.path() });
            return ([("content-type", "application/json")], body.to_string()).into_response();
        }
        let mut text = String::new();
        encode(truncate(&self.text, TEXT_BYTES_MAX), &mut text);
        let page = self.to.path().split(['?', '#']).next().unwrap_or_default();
        ([(SET_COOKIE, cookie_for(page, &text, 10))], Redirect::to(self.to.path())).into_response()
    }
}

/// Returns the notice in a request for a page, and the cookie that removes it.
pub(super) fn take(request: &HeaderMap, page: &str) -> Option<(String, String)> {
    let text = percent_decode_str(cookie(request, COOKIE)?).decode_utf8_lossy().into_owned();
    Some((text, cookie_for(page, "", 0)))
}

fn cookie_for(page: &str, text: &str, seconds: u32) -> String {
    format!("{COOKIE}={text}; Path={page}; HttpOnly; SameSite=Strict; Max-Age={seconds}")
}
