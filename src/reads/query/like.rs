//! The patterns of LIKE: `%` stands for any text and `_` for one character, unless a backslash precedes it. Case is ignored.

use super::Invalid;

/// A comparison can take the product of the pattern's and the text's length.
const PATTERN_BYTES_MAX: usize = 1000;

/// The parts between the `%`, in which `None` is any character.
#[derive(Debug, Clone, PartialEq)]
pub struct Pattern(Vec<Vec<Option<char>>>);

fn lower(letter: char) -> char {
    if letter == 'ς' { 'σ' } else { letter.to_lowercase().next().unwrap_or(letter) }
}

impl Pattern {
    pub(super) fn new(written: &str) -> Result<Self, Invalid> {
        if written.len() > PATTERN_BYTES_MAX {
            return Err(Invalid::expression(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes")));
        }
        let (mut letters, mut parts, mut part) = (written.chars().map(lower), Vec::new(), Vec::new());
        while let Some(letter) = letters.next() {
            match letter {
                '%' => parts.push(std::mem::take(&mut part)),
                '_' => part.push(None),
                '\\' => part.push(letters.next().or(Some(letter))),
                _ => part.push(Some(letter)),
            }
        }
        parts.push(part);
        Ok(Self(parts))
    }

    /// Returns the longest ASCII text that every match contains, for the index.
    pub fn longest_text(&self) -> String {
        // `has_part` turns the Turkish İ into two characters, so a text must end with its i.
        let texts = self.0.iter().flat_map(|part| part.split(|letter| letter.is_none_or(|it| !it.is_ascii())));
        let texts = texts.flat_map(|text| text.split_inclusive(|letter| *letter == Some('i')));
        texts.max_by_key(|text| text.len()).into_iter().flatten().flatten().collect()
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let text = Vec::from_iter(text.chars().map(lower));
        let fits = |part: &[Option<char>], text: &[char]| {
            part.len() == text.len()
                && part.iter().zip(text).all(|(wanted, letter)| wanted.is_none_or(|it| it == *letter))
        };
        let [first, middle @ .., last] = self.0.as_slice() else { return self.0.iter().all(|only| fits(only, &text)) };
        let Some(between) = text.len().checked_sub(first.len() + last.len()) else { return false };
        let (head, rest) = text.split_at(first.len());
        let (rest, tail) = rest.split_at(between);
        fits(first, head)
            && fits(last, tail)
            && middle
                .iter()
                .filter(|part| !part.is_empty())
                .try_fold(rest, |rest, part| {
                    rest.get(rest.windows(part.len()).position(|window| fits(part, window))? + part.len()..)
                })
                .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_escapes_and_case() {
        for (pattern, matching, other) in [
            ("order-%", "ORDER-1", "an order-1"),
            ("%a%%b_", "xaxbé", "xbxa1"),
            ("a%a", "aa", "a"),
            (r"a\_b\%", "a_b%", "axb%"),
            ("", "", "a"),
            ("%izmir", "İzmir", "zmir"),
        ] {
            let pattern = Pattern::new(pattern).expect(pattern);
            assert!(pattern.matches(matching) && !pattern.matches(other), "{pattern:?}");
            assert!(crate::query::has_part(matching, &pattern.longest_text()), "{pattern:?}");
        }
    }
}
