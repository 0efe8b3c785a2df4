//! Reports a successful change to the user, and sends the browser to the next page.
//!
//! A form submitted by JavaScript gets the message and the next URL as JSON. A plain form submission gets a redirect,
//! with the message in a short-lived cookie whose path is the next page. That page shows the message and clears the
//! cookie.

use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use percent_encoding::percent_decode_str;
use statemachine::text::truncate;

use super::frame::visible;
use super::headers::{cookie, is_from_script};
use super::link::{Link, encode};

const COOKIE: &str = "everstep-notice";
/// Maximum size of a message in the notice cookie. It still fits after percent-encoding, which can triple its size.
const TEXT_BYTES_MAX: usize = 1200;

#[derive(Clone)]
pub(super) struct Done {
    text: String,
    /// Extra content below the message, such as an update's result. Browsers without JavaScript do not show it.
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

/// Returns the message in a request's notice cookie, and the `Set-Cookie` value that clears that cookie.
pub(super) fn take(request: &HeaderMap, page: &str) -> Option<(String, String)> {
    let text = percent_decode_str(cookie(request, COOKIE)?).decode_utf8_lossy().into_owned();
    Some((text, cookie_for(page, "", 0)))
}

fn cookie_for(page: &str, text: &str, seconds: u32) -> String {
    format!("{COOKIE}={text}; Path={page}; HttpOnly; SameSite=Strict; Max-Age={seconds}")
}
