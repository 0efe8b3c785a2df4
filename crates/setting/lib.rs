//! Defines sections of the configuration file. This is a separate crate so that `src/raft` and `src/storage` can
//! declare their settings without depending on `src/base/config`. It reads no files.

use std::time::Duration;

pub mod amount;
pub mod duration;

pub use serde;

/// Defines a configuration section's struct from a list of settings. Each entry fully describes one setting:
///
/// ```text
/// /// Text for docs/config.md.
/// name: Type as "module that reads and writes it" = default, min smallest value, max largest value;
/// ```
///
/// `as`, `min` and `max` are optional. An entry without a doc comment is a nested section. `computed` fields are not read
/// from the file: the server sets them at startup.
#[macro_export]
macro_rules! section {
    (
        $(#[doc = $about:literal])+
        pub struct $section:ident: $prefix:literal {
            $(
                $(#[doc = $text:literal])*
                $name:ident: $type:ty $(as $form:literal)? = $default:expr $(, min $least:expr $(, max $most:expr)?)?;
            )+
        }
        $(computed { $($(#[doc = $note:literal])+ $computed:ident: $kind:ty = $initial:expr;)+ })?
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, $crate::serde::Serialize, $crate::serde::Deserialize)]
        #[serde(crate = "::setting::serde", default, deny_unknown_fields)]
        pub struct $section {
            $($(#[doc = $text])* $(#[serde(with = $form)])? pub $name: $type,)+
            $($($(#[doc = $note])+ #[serde(skip)] pub $computed: $kind,)+)?
        }

        impl Default for $section {
            fn default() -> Self {
                Self { $($name: $default,)+ $($($computed: $initial,)+)? }
            }
        }

        impl $section {
            /// Each setting's full key and its documentation.
            pub const TEXTS: &[(&str, &str)] = &[$((concat!($prefix, stringify!($name)), concat!($($text),*)),)+];

            /// Fails if any setting is outside its declared bounds.
            pub fn check_bounds(&self) -> Result<(), String> {
                $($(
                    $crate::at_least(concat!($prefix, stringify!($name)), self.$name, $least)?;
                    $($crate::at_most(concat!($prefix, stringify!($name)), self.$name, $most)?;)?
                )?)+
                Ok(())
            }
        }
    };
}

/// A setting type that can have a minimum. Error messages show its values in the configuration file's notation.
pub trait Bounded: Copy + PartialOrd {
    fn written(self) -> String;
}

impl Bounded for Duration {
    fn written(self) -> String {
        duration::format(self)
    }
}

macro_rules! bounded_numbers {
    ($($number:ty)+) => {
        $(impl Bounded for $number {
            fn written(self) -> String {
                self.to_string()
            }
        })+
    };
}
bounded_numbers!(i32 i64 u32 u64 usize f64);

/// Refuses a value below the minimum. The error names the key, the rule and the value.
pub fn at_least<T: Bounded>(key: &str, value: T, least: T) -> Result<(), String> {
    if value >= least {
        return Ok(());
    }
    Err(format!("{key}: must be {} or more, not {}", least.written(), value.written()))
}

/// Refuses a value above the maximum, like [`at_least`].
pub fn at_most<T: Bounded>(key: &str, value: T, most: T) -> Result<(), String> {
    if value <= most {
        return Ok(());
    }
    Err(format!("{key}: must be {} or less, not {}", most.written(), value.written()))
}
