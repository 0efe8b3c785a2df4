//! A node's location, `region.zone`, and the settings for placing voters and leaders.

use std::time::Duration;

const LOCATION_BYTES_MAX: usize = 128;

setting::section! {
    /// When the cluster moves voters and leaders by itself ([zones and regions](zones-and-regions.md)). Use the same
    /// settings on every node.
    pub struct Placement: "placement." {
        /// How long a voter may be down before another node takes its vote.
        replace_after: Duration as "setting::duration" = Duration::from_secs(300), min Duration::from_secs(5);
        /// How long a node of a preferred region must be up again before leaderships return to it.
        return_after: Duration as "setting::duration" = Duration::from_secs(60);
    }
}

/// Returns the region of a location. The whole location names the zone, so two regions may use the same zone names.
pub fn region_of(location: &str) -> &str {
    location.split_once('.').map_or(location, |(region, _)| region)
}

/// Refuses a text that is not `region` or `region.zone`.
pub fn check(location: &str) -> Result<(), String> {
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    match location.len() <= LOCATION_BYTES_MAX && location.split('.').all(is_name) {
        true => Ok(()),
        false => Err(format!(
            "{location:?} is not `region.zone` or `region`, with at most {LOCATION_BYTES_MAX} letters, digits, `-` and `_`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_region_with_an_optional_zone() {
        for location in ["eu-west-1.eu-west-1a", "eu-west-1", "eu-west-1.rack.7"] {
            assert_eq!((check(location), region_of(location)), (Ok(()), "eu-west-1"));
        }
        for location in ["", ".a", "eu.", "eu west", "eu,us", "eu/a", &"x".repeat(129)] {
            assert!(check(location).is_err(), "{location}");
        }
    }
}
