//! String helpers.

/// Returns the longest prefix of `text` that has at most `bytes_max` bytes and ends at a character boundary.
pub fn truncate(text: &str, bytes_max: usize) -> &str {
    let end = (0..=bytes_max.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    text.get(..end.unwrap_or_default()).unwrap_or_default()
}

/// Converts a protobuf enum value's name to PascalCase without `prefix`: `EVENT_TYPE_TIMER_FIRED` becomes `TimerFired`.
pub fn pascal_case(name: &str, prefix: &str) -> String {
    let lowered = |(at, letter): (usize, char)| if at == 0 { letter } else { letter.to_ascii_lowercase() };
    name.strip_prefix(prefix)
        .unwrap_or(name)
        .split('_')
        .flat_map(|word| word.chars().enumerate().map(lowered))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_truncated_between_characters() {
        assert_eq!([0, 1, 2, 3, 9].map(|max| truncate("aü", max)), ["", "a", "a", "aü", "aü"]);
    }

    #[test]
    fn enum_names_become_pascal_case_without_their_prefix() {
        assert_eq!(pascal_case("EVENT_TYPE_TIMER_FIRED", "EVENT_TYPE_"), "TimerFired");
        assert_eq!(pascal_case("RPS_LIMIT", "RESOURCE_EXHAUSTED_CAUSE_"), "RpsLimit");
    }
}
