//! Builds the URLs of web UI pages.

use std::fmt;

use super::public_path;

/// A URL path and query whose segments and parameters are percent-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Link {
    path: String,
}

impl Link {
    pub(super) fn to(segments: &[&str]) -> Self {
        segments.iter().fold(Self { path: public_path::of("") }, |link, segment| link.then(segment))
    }

    pub(super) fn home() -> Self {
        Self::to(&[""])
    }

    /// Appends a path segment, percent-encoded.
    pub(super) fn then(mut self, segment: &str) -> Self {
        self.path.push('/');
        match segment {
            // Browsers resolve `.` and `..` as relative paths even if they are percent-encoded. Hide them behind a `+`,
            // which `public_path` removes.
            "." | ".." => self.path.extend(["+", segment]),
            _ => encode(segment, &mut self.path),
        }
        self
    }

    /// Appends a fixed page name with a `+` prefix, as in `/workflows/+start`. It cannot collide with a user's id in
    /// the same position, because a `+` in an id is percent-encoded.
    pub(super) fn page(mut self, name: &'static str) -> Self {
        self.path.push_str("/+");
        self.path.push_str(name);
        self
    }

    /// Adds a query parameter, unless its value is empty.
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.path.push(if self.path.contains('?') { '&' } else { '?' });
            encode(name, &mut self.path);
            self.path.push('=');
            encode(value, &mut self.path);
        }
        self
    }

    /// Appends a URL fragment that points to the element with this id.
    pub(super) fn with_fragment(mut self, id: &str) -> Self {
        self.path.push('#');
        encode(id, &mut self.path);
        self
    }

    /// Appends a query string that is already encoded and includes its `?`.
    pub(super) fn with_query(mut self, query: &str) -> Self {
        self.path.extend(query.chars().filter(|character| character.is_ascii_graphic()));
        self
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }
}

impl fmt::Display for Link {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.path)
    }
}

/// Percent-encodes everything except letters, digits and `-_~`. Dots are encoded too, so that an id never yields a
/// literal `..` path segment.
pub fn encode(text: &str, into: &mut String) {
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'~') {
            into.push(char::from(byte));
        } else {
            into.push_str(&format!("%{byte:02X}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_have_only_safe_characters() {
        for text in ["<script>alert(1)</script>", "\" onclick=\"", "javascript:x", "\u{202e}", "...", "a/b", "ä?#&"] {
            let path = Link::to(&["namespaces", text]).then(text).with("query", text).path;
            assert!(path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_~%/?=".contains(&byte)), "{path}");
            assert_eq!(path.matches('/').count(), 3, "{path}");
        }
        assert_eq!(Link::to(&["a b"]).with("x", "").with("y", "1").path, "/a%20b?y=1");
        assert_eq!(Link::to(&["..", "+.."]).path, "/+../%2B%2E%2E");
    }
}
