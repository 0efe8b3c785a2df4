//! Steps through JSON text and changes its white space, without building a tree, which could take thirty times the
//! memory of the text.
//!
//! serde_json's `RawValue` would do the stepping, but its feature changes how `Value` parses certain keys in the whole
//! program, and the state machine must parse search attributes as the released versions did.

use serde::de::IgnoredAny;

/// Maximum nesting of arrays and objects, as in Temporal.
const DEPTH_MAX: usize = 10_000;
/// Values that are nested deeper stay on one line, so that indentation multiplies the size only by a small factor.
const INDENTED_DEPTH_MAX: usize = 16;

/// A position in valid JSON, at the start of a token.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'t> {
    rest: &'t str,
}

impl<'t> Cursor<'t> {
    /// Checks that the bytes are one JSON value. The error says what is wrong with them.
    pub(super) fn new(bytes: &'t [u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| error.to_string())?;
        let mut depth = 0;
        for (byte, _) in marked(bytes).filter(|(_, is_in_string)| !is_in_string) {
            match byte {
                b'[' | b'{' if depth == DEPTH_MAX => return Err(format!("exceeded max depth of {DEPTH_MAX}")),
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth -= 1,
                _ => {}
            }
        }
        Ok(Self { rest: text.trim_ascii_start() })
    }

    /// Returns the text from this position to the end.
    pub(super) fn rest(self) -> &'t str {
        self.rest
    }

    /// Steps over the token if it is next, and returns whether it was.
    pub(super) fn skip(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest.trim_ascii_start()).is_some()
    }

    /// Steps over the next value, and returns its text.
    pub(super) fn value(&mut self) -> &'t str {
        let mut values = serde_json::Deserializer::from_str(self.rest).into_iter::<IgnoredAny>();
        assert!(matches!(values.next(), Some(Ok(_))), "the text was checked, and a value is next");
        let (value, rest) = self.rest.split_at(values.byte_offset());
        self.rest = rest.trim_ascii_start();
        value
    }

    /// Inside an array, steps to the next element. Returns false, and leaves the array, if there is none.
    pub(super) fn next_element(&mut self) -> bool {
        self.skip(",");
        !self.skip("]")
    }

    /// Inside an object, steps to the next value and returns its key, with the quotes. Leaves the object if there is
    /// none.
    pub(super) fn next_key(&mut self) -> Option<&'t str> {
        self.skip(",");
        let key = (!self.skip("}")).then(|| self.value())?;
        self.skip(":");
        Some(key)
    }

    /// Returns the keys and values of the object at this position, or nothing if another kind of value is there.
    pub(super) fn members(mut self) -> impl Iterator<Item = (&'t str, &'t str)> {
        let is_object = self.skip("{");
        std::iter::from_fn(move || Some((is_object.then(|| self.next_key())??, self.value())))
    }
}

/// Yields each byte of valid JSON, and whether it is part of a string.
fn marked(text: &[u8]) -> impl Iterator<Item = (u8, bool)> + '_ {
    let (mut is_in_string, mut is_escaped) = (false, false);
    text.iter().map(move |&byte| {
        let is_quote = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_in_string ^= is_quote;
        (byte, is_in_string || is_quote)
    })
}

/// Appends valid JSON without its white space.
pub(super) fn compact(text: &str, out: &mut Vec<u8>) {
    let kept = marked(text.as_bytes()).filter(|(byte, is_in_string)| *is_in_string || !byte.is_ascii_whitespace());
    out.extend(kept.map(|(byte, _)| byte));
}

/// Indents valid JSON that has no white space.
pub fn pretty(text: &[u8]) -> Vec<u8> {
    let (mut out, mut depth, mut is_opened) = (Vec::with_capacity(2 * text.len()), 0, false);
    let break_line = |out: &mut Vec<u8>, depth: usize, indented: usize| {
        if depth <= INDENTED_DEPTH_MAX {
            out.push(b'\n');
            out.resize(out.len() + 2 * indented, b' ');
        }
    };
    for (byte, is_in_string) in marked(text) {
        let closes = !is_in_string && matches!(byte, b']' | b'}');
        // An empty array or object stays on one line.
        if std::mem::take(&mut is_opened) != closes {
            break_line(&mut out, depth, depth - usize::from(closes));
        }
        out.push(byte);
        match byte {
            _ if is_in_string => {}
            b'[' | b'{' => (depth, is_opened) = (depth + 1, true),
            b']' | b'}' => depth -= 1,
            b',' => break_line(&mut out, depth, depth),
            b':' => out.push(b' '),
            _ => {}
        }
    }
    out.push(b'\n');
    out
}
