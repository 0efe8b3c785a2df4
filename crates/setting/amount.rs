//! Parses and formats sizes and counts: `67108864`, `"64MiB"`, `"1.5 GB"`.

use bytesize::ByteSize;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use toml::Value;

const EXAMPLES: &str = "such as 67108864 or \"64MiB\"";

/// Formats a size for the configuration file, in the largest unit that needs no fraction.
pub fn format(bytes: i64) -> String {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.iter().find(|(_, shift)| bytes > 0 && bytes % (1 << shift) == 0) {
        Some((unit, shift)) => format!("\"{}{unit}\"", bytes >> shift),
        None => bytes.to_string(),
    }
}

fn parse(written: &Value) -> Result<i64, String> {
    let amount = match written {
        Value::Integer(number) => Some(*number),
        Value::String(text) => text.trim().parse().ok().and_then(|ByteSize(bytes)| bytes.try_into().ok()),
        _ => None,
    };
    let amount = amount.filter(|amount| *amount >= 0);
    amount.ok_or_else(|| format!("{written} is not a size or number, {EXAMPLES}"))
}

/// Parses a size on the command line.
pub fn parse_argument<T: TryFrom<i64>>(text: &str) -> Result<T, String> {
    T::try_from(parse(&Value::String(text.into()))?).map_err(|_| format!("{text} is too large"))
}

pub fn serialize<S: Serializer, T: Serialize>(amount: &T, serializer: S) -> Result<S::Ok, S::Error> {
    amount.serialize(serializer)
}

pub fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<i64>>(deserializer: D) -> Result<T, D::Error> {
    let amount = parse(&Value::deserialize(deserializer)?).map_err(de::Error::custom)?;
    T::try_from(amount).map_err(|_| de::Error::custom(format!("{amount} is too large")))
}

/// Serde functions for limits, where 0 in the configuration file means unlimited. In memory, unlimited is `i64::MAX`,
/// or `i32::MAX` for 32-bit types.
pub mod limit {
    use super::*;

    pub fn serialize<S, T>(limit: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        S: Serializer,
        T: Serialize + PartialEq + TryFrom<i64>,
    {
        if none().as_ref() == Some(limit) {
            return serializer.serialize_i64(0);
        }
        limit.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<i64>>(deserializer: D) -> Result<T, D::Error> {
        let amount = parse(&Value::deserialize(deserializer)?).map_err(de::Error::custom)?;
        let limit = if amount == 0 { none() } else { T::try_from(amount).ok() };
        limit.ok_or_else(|| de::Error::custom(format!("{amount} is too large; 0 means no limit")))
    }

    fn none<T: TryFrom<i64>>() -> Option<T> {
        [i64::MAX, i32::MAX.into()].into_iter().find_map(|most| T::try_from(most).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Written {
        #[serde(with = "super")]
        bytes: u64,
        #[serde(with = "super::limit")]
        events: i32,
    }

    fn read(bytes: &str, events: &str) -> Result<Written, String> {
        toml::from_str(&format!("bytes = {bytes}\nevents = {events}")).map_err(|error| error.message().to_owned())
    }

    #[test]
    fn numbers_and_units() {
        let cases = [("4096", 4096), ("\"4096\"", 4096), ("\"64MiB\"", 64 << 20), ("\"1.5 gb\"", 1_500_000_000)];
        for (text, bytes) in cases {
            assert_eq!(read(text, "1"), Ok(Written { bytes, events: 1 }), "{text}");
        }
        for text in ["-1", "1.5", "\"\"", "\"-1\"", "\"many\"", "\"64 MX\"", "true", "[]"] {
            let refused = read(text, "1").expect_err(text);
            assert_eq!(refused, format!("{text} is not a size or number, {EXAMPLES}"));
        }
    }

    #[test]
    fn zero_means_no_limit() {
        let unlimited = Written { bytes: 0, events: i32::MAX };
        assert_eq!(read("0", "0").as_ref(), Ok(&unlimited));
        assert_eq!(toml::to_string(&unlimited).as_deref(), Ok("bytes = 0\nevents = 0\n"));
        assert_eq!(read("0", "3000000000"), Err("3000000000 is too large; 0 means no limit".into()));
    }

    #[test]
    fn the_shortest_notation() {
        let cases = [(0, "0"), (1000, "1000"), (1 << 10, "\"1KiB\""), (96 << 20, "\"96MiB\""), (3 << 30, "\"3GiB\"")];
        assert_eq!(cases.map(|(bytes, _)| format(bytes)), cases.map(|(_, text)| text));
    }
}
