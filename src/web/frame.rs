//! Puts pages into their common frame: navigation, the health of the cluster, style and scripts.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use maud::{html, Markup, DOCTYPE};

use super::api::Api;
use super::headers::is_from_script;
use super::link::Link;
use super::notice::{self, Done};
use super::page::{Page, Tab};
use super::{assets, cookie, live, public_path};
use crate::config::{Theme, Web};

const THEME: &str = "everstep-theme";
/// Field for the id by which a change is recognised when it is sent again. The script sets it; for other browsers the frame does.
pub(super) const REQUEST_ID_FIELD: &str = r#"<input type="hidden" name="request_id" value="">"#;

/// Adds the frame to a page, and answers a change that is done. Leaves other responses as they are.
pub(super) async fn add(State(settings): State<Arc<Web>>, request: Request, next: Next) -> Response {
    let mut frame = Frame::new(request.headers().clone(), &settings);
    frame.notice = notice::take(request.headers(), &public_path::of(request.uri().path()));
    let response = next.run(request).await;
    if let Some(done) = response.extensions().get::<Done>() {
        return done.answer(&frame.request);
    }
    if let Some(user) = response.extensions().get::<Api>() {
        frame.problems = user.cluster_problems().await;
    }
    frame.around(response)
}

/// Adds the frame to a page that answers a request before it has reached [`add`].
pub(super) fn around(page: Response, headers: &HeaderMap, settings: &Web) -> Response {
    Frame::new(headers.clone(), settings).around(page)
}

struct Frame<'s> {
    request: HeaderMap,
    begun: Instant,
    /// The notice of the last change, and the cookie that removes it.
    notice: Option<(String, String)>,
    /// Problems of the cluster.
    problems: Vec<String>,
    settings: &'s Web,
}

impl<'s> Frame<'s> {
    fn new(request: HeaderMap, settings: &'s Web) -> Self {
        Self { request, begun: Instant::now(), notice: None, problems: Vec::new(), settings }
    }

    fn around(&self, response: Response) -> Response {
        let Some(page) = response.extensions().get::<Page>() else { return response };
        let markup = if page.is_fragment { page.body.clone() } else { self.document(page) };
        let mut text = visible(&markup.into_string());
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
                    @if self.problems.is_empty() { a #health href=(Link::to(&["cluster"])) { "Cluster" } } @else {
                        a #health.label.red href=(Link::to(&["cluster"])) title=(self.problems.join("; ")) { "Cluster not healthy" }
                    }
                    a.wide href=(Link::to(&["open"])) title="View an exported history" { "Import" }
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

/// Gives each form an id of its own.
fn with_request_ids(page: &str) -> String {
    let mut pieces = page.split(REQUEST_ID_FIELD);
    let first = pieces.next().unwrap_or_default().to_owned();
    let field = || REQUEST_ID_FIELD.replace("\"\"", &format!("\"{}\"", uuid::Uuid::new_v4()));
    pieces.fold(first, |page, piece| page + &field() + piece)
}

/// Makes characters visible that would change other text: control characters, and those that reorder it.
pub(super) fn visible(markup: &str) -> String {
    markup.chars().map(|character| if is_hidden(character) { char::REPLACEMENT_CHARACTER } else { character }).collect()
}

pub(super) fn is_hidden(character: char) -> bool {
    matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        || character.is_control() && !matches!(character, '\n' | '\t')
}
