//! Renders the Markdown in user metadata safely: raw HTML is shown as text, only HTTP(S) and mailto links are kept, and
//! images become links instead of being loaded.

use maud::{Markup, PreEscaped};
use pulldown_cmark::{Alignment, CodeBlockKind, Event, HeadingLevel, Options, Parser, Tag, TagEnd, html};
use statemachine::text::truncate;

/// Markdown beyond this size is not rendered. It is Temporal's limit for the details in user metadata.
const BYTES_MAX: usize = 20 << 10;
/// Maximum size of the generated HTML. Link references and tables can make it far larger than its Markdown source.
const MARKUP_BYTES_MAX: usize = 64 << 10;
const SCHEMES: [&str; 3] = ["https://", "http://", "mailto:"];

/// Renders Markdown as block content, with paragraphs, lists and tables.
pub fn block(text: &str) -> Markup {
    render(text, |_| true)
}

/// Renders Markdown as inline content, keeping only emphasis and links.
pub fn inline(text: &str) -> Markup {
    render(text, |tag| matches!(tag, TagEnd::Emphasis | TagEnd::Strong | TagEnd::Strikethrough | TagEnd::Link))
}

fn render(text: &str, is_kept: fn(TagEnd) -> bool) -> Markup {
    let text = truncate(text, BYTES_MAX);
    // Stack with the end tag of each open element, or `None` if the element was dropped.
    let mut open = Vec::new();
    let events =
        Parser::new_ext(text, Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH).map(|event| match event {
            Event::Start(tag) => {
                let tag = harmless(tag).filter(|tag| is_kept(tag.to_end()));
                open.push(tag.as_ref().map(Tag::to_end));
                tag.map_or(Event::Text("".into()), Event::Start)
            }
            Event::End(_) => open.pop().flatten().map_or(Event::Text(" ".into()), Event::End),
            Event::Html(raw) | Event::InlineHtml(raw) => Event::Text(raw),
            Event::Rule if !is_kept(TagEnd::Paragraph) => Event::Text("---".into()),
            other => other,
        });
    let mut markup = Bounded(String::new());
    match html::write_html_fmt(&mut markup, events) {
        Ok(()) => PreEscaped(markup.0.trim().to_owned()),
        Err(_) => maud::html! { (text) },
    }
}

fn harmless(tag: Tag<'_>) -> Option<Tag<'_>> {
    Some(match tag {
        Tag::Link { link_type, dest_url, title, id } | Tag::Image { link_type, dest_url, title, id } => {
            let is_allowed = SCHEMES.iter().any(|scheme| dest_url.starts_with(scheme));
            is_allowed.then_some(Tag::Link { link_type, dest_url, title, id })?
        }
        // Render every heading as `h3`, because the page itself uses `h1` and `h2`.
        Tag::Heading { .. } => {
            Tag::Heading { level: HeadingLevel::H3, id: None, classes: Vec::new(), attrs: Vec::new() }
        }
        Tag::HtmlBlock => Tag::Paragraph,
        // Drop code block languages and column alignments, which would become `class` and `style` attributes.
        Tag::CodeBlock(_) => Tag::CodeBlock(CodeBlockKind::Indented),
        Tag::Table(columns) => Tag::Table(vec![Alignment::None; columns.len()]),
        other => other,
    })
}

struct Bounded(String);

impl std::fmt::Write for Bounded {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.0.push_str(text);
        (self.0.len() <= MARKUP_BYTES_MAX).then_some(()).ok_or(std::fmt::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markdown_is_rendered() {
        assert_eq!(
            inline("# Pay **4711** [now](https://a.test)").0,
            r#"Pay <strong>4711</strong> <a href="https://a.test">now</a>"#
        );
        assert_eq!(block("# A\n* b").0, "<h3>A</h3>\n<ul>\n<li>b</li>\n</ul>");
    }

    #[test]
    fn nothing_but_text_and_harmless_links_gets_through() {
        for text in [
            "<script>alert(1)</script>",
            "a <img src=x onerror=alert(1)> b",
            "[a](javascript:alert(1)) [b](/cluster) [c](data:text/html,x) <javascript:x>",
            "![a](x.png)",
            "```\" onclick=x\nb\n```",
            "|a|\n|:-:|\n|b|",
        ] {
            let markup = block(text).0 + &inline(text).0;
            assert!(["<script", "<img", "<a", "class=", "style="].iter().all(|bad| !markup.contains(bad)), "{markup}");
        }
        let grows = format!("{}\n\n[a]: https://a.test/{}", "[a] ".repeat(2000), "x".repeat(10_000));
        assert!(block(&grows).0.len() <= MARKUP_BYTES_MAX);
    }
}
