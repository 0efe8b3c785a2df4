//! Refuses a small YAML file that would take much memory or time to read.

use std::cell::Cell;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};

/// The most that a file may take in memory, once each alias is replaced by what it names.
const BYTES_MAX: usize = 32 << 20;
/// What a value takes beside its text.
const VALUE_BYTES: usize = 128;
/// For each bracket, the parser looks at all that are open.
const OPEN_BRACKETS_MAX: usize = 500;

pub(super) fn check(text: &str) -> anyhow::Result<()> {
    let mut open = 0_usize;
    for byte in text.bytes() {
        match byte {
            b'[' | b'{' => open += 1,
            b']' | b'}' => open = open.saturating_sub(1),
            _ => {}
        }
        anyhow::ensure!(open <= OPEN_BRACKETS_MAX, "it has more than {OPEN_BRACKETS_MAX} open brackets");
    }
    let bytes = Cell::new(0);
    Ok(yaml_serde::Deserializer::from_str(text).try_for_each(|document| Measure(&bytes).deserialize(document))?)
}

/// Adds up the sizes of a document's values, and keeps none of them.
#[derive(Clone, Copy)]
struct Measure<'b>(&'b Cell<usize>);

impl Measure<'_> {
    fn add<E: de::Error>(self, bytes: usize) -> Result<(), E> {
        self.0.update(|sum| sum + bytes);
        let why = || E::custom(format_args!("with its aliases, it takes more than {} MiB", BYTES_MAX >> 20));
        (self.0.get() <= BYTES_MAX).then_some(()).ok_or_else(why)
    }
}

impl<'de> DeserializeSeed<'de> for Measure<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        self.add(VALUE_BYTES)?;
        value.deserialize_any(self)
    }
}

macro_rules! without_size {
    ($($visit:ident($($type:ty)?)),*) => {
        $(fn $visit<E>(self $(, _: $type)?) -> Result<(), E> {
            Ok(())
        })*
    };
}

impl<'de> Visitor<'de> for Measure<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any value")
    }

    without_size!(visit_unit(), visit_none(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64));

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.add(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while fields.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }

    /// A value with a tag.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant_seed(self)?.1.newtype_variant_seed(self)
    }
}
