//! What browsers send, and the decoding of payloads and events for pages.

use std::sync::Arc;

use everstep::proto_json::from_json;
use everstep::web::headers::{Guard, cookie, is_from_another_site};
use everstep::web::input::Fields;
use everstep::web::{decode, history_text, link, markdown};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use proto::temporal::api::common::v1::Payload;
use proto::temporal::api::history::v1::HistoryEvent;

use crate::input::{Choices, parts, text, texts};
use crate::messages::{Generator, Known};

const MARKDOWN_ELEMENTS: &str = "p a h3 em strong del code pre blockquote ul ol li br hr table thead tbody tr th td";

/// Input: a form field (also used as the `host` header), then the `origin` and `cookie` headers. Text must survive a
/// round trip through a link or a form, and cross-origin requests must be recognised.
pub fn input(input: &[u8]) {
    let [entered, origin, _] = texts(input);
    let mut encoded = String::new();
    link::encode(&entered, &mut encoded);
    assert_eq!(percent_decode_str(&encoded).decode_utf8().as_ref(), Ok(&entered));
    assert!(!encoded.contains(['/', '.', '?', '#', '&', '+', '"', '<']));
    let fields = Fields::parse(&format!("a={encoded}&b_encoded={encoded}"));
    assert_eq!(fields.get("a"), entered.replace("\r\n", "\n").trim());
    fields.payloads("b").ok();
    for payload in fields.payloads("a").ok().flatten().unwrap_or_default().payloads {
        assert!(payload.data.is_empty() || fields.get("a").contains(&*text(&payload.data)));
    }

    let named = ["host", "origin", "cookie"].map(HeaderName::from_static).into_iter().zip(parts(input));
    let headers: HeaderMap =
        named.filter_map(|(name, value)| Some((name, HeaderValue::from_bytes(value).ok()?))).collect();
    let is_sent = |name| headers.get(name).is_some_and(|value| value.to_str().is_ok());
    if is_sent("host") && is_sent("origin") && !is_from_another_site(&headers) {
        assert!(origin.ends_with(&format!("://{entered}")));
    }
    std::hint::black_box(Guard { settings: Arc::default(), authentication: Default::default() }.knows_host(&headers));
    assert!(cookie(&headers, "a").is_none_or(|value| !value.contains(';')));
}

/// Input: payload data or an exported history event, also used as choices to generate an event. Text from a workflow
/// must never become HTML markup.
pub fn output(input: &[u8]) {
    for encoding in [b"json/plain", input] {
        let metadata = [("encoding".to_owned(), encoding.to_vec().into())].into();
        let value = decode::to_json(&Payload { metadata, data: input.to_vec().into(), ..Default::default() });
        check_markup(&decode::lines(&value, 100).into_string());
        std::hint::black_box(decode::one_line(&value));
    }
    for element in markdown::block(&text(input)).0.split('<').skip(1) {
        let tag = element.split('>').next().unwrap_or_default().trim_matches(['/', ' ']);
        let is_link =
            ["a href=\"https://", "a href=\"http://", "a href=\"mailto:"].iter().any(|link| tag.starts_with(link));
        assert!(
            is_link || tag.starts_with("ol start=") || MARKDOWN_ELEMENTS.split(' ').any(|known| known == tag),
            "{tag}"
        );
    }
    let generated: HistoryEvent = Generator::new(&mut Choices(input), &Known::default()).message();
    for event in from_json(&text(input)).into_iter().chain([generated]) {
        check_markup(&history_text::event(&event).details(100).into_string());
    }
}

/// Checks that the only HTML elements are those that wrap payloads.
fn check_markup(markup: &str) {
    let [encoded, plain] = ["<span data-payload=\"", "<span data-json>"].map(|start| markup.matches(start).count());
    let counts = ['<', '>', '"'].map(|sign| markup.matches(sign).count());
    assert_eq!(counts, [2 * (encoded + plain), 2 * (encoded + plain), 2 * encoded], "{markup}");
}
