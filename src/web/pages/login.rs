//! `/login`: form for an API key or a token, and the button to log out.

use maud::html;

use crate::link::Link;
use crate::login::Destination;
use crate::page::Page;

pub(crate) fn form(mistake: &str, has_provider: bool, next: &Destination) -> Page {
    let body = html! {
        h1 { "Log in" }
        @if !mistake.is_empty() { p.note role="alert" { (mistake) } }
        @if has_provider { p { a href=(next.via("/login/provider")) { "Log in with your account" } ", or with a key:" } }
        form.fields method="post" action=(Link::to(&["login"])) {
            input type="password" name="key" required autofocus autocomplete="current-password" aria-label="API key or token"
                placeholder="API key or token";
            input type="hidden" name="next" value=(next.path());
            p.buttons { button.main { "Log in" } }
        }
    };
    Page::new("Log in", body)
}

/// Returns the page shown after an SSO login, which forwards the browser to the page that the user had asked for.
pub(crate) fn welcome(next: &Destination) -> Page {
    let body = html! {
        meta http-equiv="refresh" content={ "0;url=" (next.path()) };
        h1 { a href=(next.path()) { "Continue" } }
    };
    Page::new("Log in", body)
}

pub(crate) fn logged_in() -> Page {
    let body =
        html! { h1 { "You are logged in" } form method="post" action=(Link::to(&["logout"])) { button { "Log out" } } };
    Page::new("Log out", body)
}
