//! Finds time zones by name in a shard.

use std::collections::BTreeSet;

use chrono_tz::TZ_VARIANTS;

use super::{Zone, rows};
use crate::text::truncate;
use crate::{Context, Fault, Format, Kv, Rule, tables};

const SUGGESTIONS_MAX: usize = 3;

/// The rules for local times in a shard: its time zones, and the format that says how they are applied.
#[derive(Clone, Copy)]
pub struct Rules<'a> {
    /// The rows that hold the stored database; `None` if only the built-in database counts.
    rows: Option<&'a dyn Kv>,
    pub format: Format,
}

impl<'a> Rules<'a> {
    pub fn new(rows: &'a dyn Kv, format: Format) -> Self {
        Self { rows: format.has(Rule::TimeZonesAreData).then_some(rows), format }
    }

    /// Returns the rules of a shard that has stored no database.
    pub fn built_in(format: Format) -> Self {
        Self { rows: None, format }
    }

    /// Returns the rules for the log entry that is being applied.
    pub fn of_entry(ctx: &'a Context<'_, '_>) -> Self {
        Self::new(&*ctx.txn, ctx.format)
    }

    /// Returns the rules that a shard applied in its latest log entry.
    pub fn of_shard(rows: &'a dyn Kv) -> Result<Self, Fault> {
        Ok(Self::new(rows, tables::shard_row(rows)?.format))
    }

    /// Returns the zone with this name, or `None` if there is no such zone.
    pub(crate) fn zone(&self, name: &str) -> Result<Option<Zone>, Fault> {
        let stored = self.rows.filter(|_| !Zone::means_utc(name)).map(|rows| rows::tzif(rows, name)).transpose()?;
        match stored.flatten() {
            Some(tzif) => Zone::from_tzif(&tzif).map(Some).ok_or_else(|| Fault::corrupt("time zone row", "no TZif")),
            None => Ok(Zone::built_in(name)),
        }
    }

    /// Returns whether every shard knows a zone, whichever database it has stored.
    pub fn always_have(name: &str) -> bool {
        Zone::built_in(name).is_some()
    }

    /// Returns the message for a name that no zone has. It begins with Go's message. Finding similar names is too slow
    /// for `apply`.
    pub fn unknown(&self, name: &str) -> Result<String, Fault> {
        let stored = self.rows.map(rows::zones).transpose()?.unwrap_or_default();
        let stored = stored.iter().flat_map(|zone| &zone.names).map(String::as_str);
        let names = stored.chain(TZ_VARIANTS.iter().map(|zone| -> &str { zone.name() })).collect();
        let shown = truncate(name, 100);
        Ok(match nearest(shown, &names).as_slice() {
            [] => format!("unknown time zone {shown} (names are those of the IANA database, such as Europe/Berlin)"),
            names => format!("unknown time zone {shown} (similar: {})", names.join(", ")),
        })
    }
}

/// Returns the zone names closest to a misspelled zone or city name. One in five letters may differ.
fn nearest<'n>(name: &str, zones: &BTreeSet<&'n str>) -> Vec<&'n str> {
    let name = name.to_lowercase();
    let distance = |zone: &str| {
        let zone = zone.to_lowercase();
        let city = zone.rsplit('/').next().unwrap_or_default();
        strsim::levenshtein(&name, &zone).min(strsim::levenshtein(&name, city))
    };
    let distances: Vec<_> = zones.iter().map(|zone| (distance(zone), *zone)).collect();
    let least = distances.iter().map(|(distance, _)| *distance).min().unwrap_or_default();
    let near = distances.into_iter().filter(|(distance, _)| *distance == least && least <= name.len() / 5);
    near.map(|(_, zone)| zone).take(SUGGESTIONS_MAX).collect()
}
