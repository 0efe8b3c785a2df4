//! Readable lines about ops, for traces and violations.

use statemachine::op::op::Kind;
use statemachine::testing::print;
use statemachine::{Format, Outcome};

use crate::ops;

/// Maximum characters of a word. Longer ones are ids and payloads at their limits.
const WORD_MAX: usize = 80;
/// Maximum characters of an op.
const OP_MAX: usize = 2000;

/// Describes an applied op and its outcome.
pub fn line(kind: &Kind, format: Format, outcome: &Outcome, now: i64) -> String {
    let op = match ops::message_of(kind) {
        Some(message) => format!("Deliver {}", brief(&message)),
        None => brief(kind),
    };
    let (answer, effects) = (print::answer(&outcome.answer), print::effects(&outcome.effects, now));
    let failed = if outcome.answer.entry_refused { "FAILED " } else { "" };
    format!("format {} {failed}{op} -> {}", format.number(), shorten(&format!("{answer}; {effects}")))
}

/// Formats an op without its empty fields.
fn brief(kind: &Kind) -> String {
    let mut text = shorten(&format!("{kind:?}"));
    for nothing in ["None", "\"\"", "0", "false", "[]", "{}", "b\"\""] {
        while let Some(at) = text.find(&format!(": {nothing},")) {
            let start = text[..at].rfind([' ', '{', '(']).map_or(at, |start| start + 1);
            text.replace_range(start..at + nothing.len() + 3, "");
        }
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(OP_MAX).collect()
}

/// Replaces the middle of very long words by their length.
pub fn shorten(text: &str) -> String {
    let short = |word: &str| {
        let letters: Vec<char> = word.chars().collect();
        if letters.len() <= WORD_MAX || word.contains('(') && letters.len() <= 3 * WORD_MAX {
            return word.to_owned();
        }
        let (head, tail) = (&letters[..WORD_MAX / 4], &letters[letters.len() - WORD_MAX / 8..]);
        format!("{}…{}B…{}", String::from_iter(head), word.len(), String::from_iter(tail))
    };
    text.split(' ').map(short).collect::<Vec<_>>().join(" ")
}
