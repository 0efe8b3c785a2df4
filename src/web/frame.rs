//! Middleware that wraps each page in the common layout, the frame: navigation, cluster health, stylesheet and scripts.
//!
//! Handlers do not write the response body themselves. They return a `Page`, or a `Done` after a successful change, in
//! the response's extensions, and this middleware renders it.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use everstep_base::config::{Theme, Web};
use maud::{DOCTYPE, Markup, html};

use super::api::Api;
use super::headers::is_from_script;
use super::link::Link;
use super::notice::{self, Done};
use super::page::{Page, Tab};
use super::{assets, cookie, live, public_path};

const THEME: &str = "everstep-theme";
/// Hidden form field for the request id, by which the server deduplicates a resubmitted change. JavaScript fills it in
/// when it submits the form; for browsers without JavaScript, `with_request_ids` does.
pub(super) const REQUEST_ID_FIELD: &str = r#"<input type="hidden" name="request_id" value="">"#;

/// Renders a handler's `Page` inside the frame, or its `Done` as a success notice. Other responses pass through
/// unchanged.
pub(super) async fn add(State(settings): State<Arc<Web>>, request: Request, next: Next) -> Response {
    let mut frame = Frame::new(request.headers().clone(), &settings);
    frame.notice = notice::take(request.headers(), &public_path::of(request.uri().path()));
    let response = next.run(request).await;
    if let Some(done) = response.extensions().get::<Done>() {
        return done.answer(&frame.request);
    }
    if let Some(user) = response.extensions().get::<Api>() {
        frame.problems = user.cluster_problems().await;
        frame.may_operate = user.may_operate();
        frame.read_only = user.services.inspect.read_only();
    }
    frame.around(response)
}

/// Renders a page inside the frame, for outer middleware that rejects a request before it reaches [`add`].
pub(super) fn around(page: Response, headers: &HeaderMap, settings: &Web) -> Response {
    Frame::new(headers.clone(), settings).around(page)
}

struct Frame<'s> {
    request: HeaderMap,
    begun: Instant,
    /// Success message of the user's last change, and the `Set-Cookie` value that clears it.
    notice: Option<(String, String)>,
    /// Whether the user may change the cluster, and so sees its Nexus endpoints.
    may_operate: bool,
    /// The cluster's health problems, which the page header shows.
    problems: Vec<String>,
    /// Why the cluster answers only reads.
    read_only: Option<&'static str>,
    settings: &'s Web,
}

impl<'s> Frame<'s> {
    fn new(request: HeaderMap, settings: &'s Web) -> Self {
        Self {
            request,
            begun: Instant::now(),
            notice: None,
            may_operate: false,
            problems: Vec::new(),
            read_only: None,
            settings,
        }
    }

    fn around(&self, response: Response) -> Response {
        let Some(page) = response.extensions().get::<Page>() else { return response };
        let markup = if page.is_fragment { page.body.clone() } else { self.document(page) };
        // After Back, a browser would restore ticks and choices by their position, in a list that has changed meanwhile.
        let mut text = visible(&markup.into_string()).replace("<form ", r#"<form autocomplete="off" "#);
        if !is_from_script(&self.request) {
            text = with_request_ids(&text);
        }
        let mut framed = live::answer(page.status, text, &self.request, self.begun);
        let cookies = response.headers().get_all(SET_COOKIE).iter().cloned();
        let removal = self.notice.iter().filter_map(|(_, cookie)| cookie.parse().ok());
        framed.headers_mut().extend(cookies.chain(removal).map(|cookie| (SET_COOKIE, cookie)));
        framed
    }

    fn theme(&self) -> Option<&str> {
        let chosen = cookie(&self.request, THEME).filter(|theme| ["light", "dark"].contains(theme));
        chosen.or(self.settings.theme.map(|theme| if theme == Theme::Dark { "dark" } else { "light" }))
    }

    fn document(&self, page: &Page) -> Markup {
        let namespace = page.place.as_ref().map(|(namespace, _)| namespace.as_str());
        let lacks_cluster = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT].contains(&page.status);
        html! {
            (DOCTYPE)
            html lang="en" data-theme=[self.theme()] {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (page.title) " · Everstep" }
                    link rel="icon" type="image/svg+xml" href=(assets::path("icon.svg"));
                    link rel="stylesheet" href=(assets::path("style.css"));
                    script src=(assets::path("idiomorph.min.js")) defer {}
                    script type="module" src=(assets::path("page.js")) {}
                }
                body data-root=(public_path::of("")) data-namespace=[namespace] data-codec=[self.settings.codec.as_deref()]
                    data-codec-token[self.settings.codec_pass_access_token] {
                    a.skip href="#main" { "Skip to the content" }
                    (self.header(page))
                    div #messages { @if let Some((text, _)) = &self.notice { p.notice role="status" { (text) } } }
                    main #main data-live[page.is_live] {
                        @if lacks_cluster && !self.problems.is_empty() {
                            p.note role="alert" { "The cluster is not healthy: " (self.problems.join("; ")) "." }
                        }
                        (page.body)
                    }
                }
            }
        }
    }

    fn header(&self, page: &Page) -> Markup {
        html! {
            header {
                a.home href=(Link::home()) { "Everstep" }
                @if let Some((namespace, _)) = &page.place {
                    a.namespace href=(Link::home()) title="Other namespaces" { (namespace) }
                }
                div.end {
                    @if let Some(why) = self.read_only { span.label title=(why) { "Read-only" } }
                    @if self.may_operate { a href=(Link::to(&["endpoints"])) { "Nexus" } }
                    @if self.problems.is_empty() { a #health href=(Link::to(&["cluster"])) { "Cluster" } } @else {
                        a #health.label.red href=(Link::to(&["cluster"])) title=(self.problems.join("; ")) { "Cluster not healthy" }
                    }
                    a.wide href=(Link::to(&["open"])) title="View an exported history" { "Open a history" }
                    button #times type="button" hidden title="How times are shown" { "Times" }
                    button #theme type="button" hidden title="Light or dark" { "Theme" }
                    button #keys.wide type="button" hidden popovertarget="help" title="Keyboard shortcuts" { "?" }
                    @if cookie(&self.request, super::login::COOKIE_NAME).is_some() {
                        form #log-out method="post" action=(Link::to(&["logout"])) { button { "Log out" } }
                    }
                }
                @if let Some((namespace, current)) = &page.place {
                    nav.tabs aria-label="Views" {
                        @for (tab, name, _) in Tab::ALL {
                            a href=(tab.link(namespace)) aria-current=[(tab == *current).then_some("page")] { (name) }
                        }
                    }
                }
            }
        }
    }
}

/// Fills in a unique request id for each form on a page.
fn with_request_ids(page: &str) -> String {
    let mut pieces = page.split(REQUEST_ID_FIELD);
    let first = pieces.next().unwrap_or_default().to_owned();
    let field = || REQUEST_ID_FIELD.replace("\"\"", &format!("\"{}\"", uuid::Uuid::new_v4()));
    pieces.fold(first, |page, piece| page + &field() + piece)
}

/// Replaces control characters and text direction overrides with U+FFFD, so that user data cannot alter how the text
/// around it is displayed.
pub(super) fn visible(markup: &str) -> String {
    markup.chars().map(|character| if is_hidden(character) { char::REPLACEMENT_CHARACTER } else { character }).collect()
}

pub(super) fn is_hidden(character: char) -> bool {
    matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        || character.is_control() && !matches!(character, '\n' | '\t')
}
