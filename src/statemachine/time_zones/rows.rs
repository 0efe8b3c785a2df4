//! The rows of the table `TimeZones`:
//!
//! | key after [0xFFFF][table] | value                                                                  |
//! |---------------------------|------------------------------------------------------------------------|
//! | 0                         | time_zones::v1::Edition                                                |
//! | 1, the zone's name        | a TZif file                                                            |
//! | 2                         | the next key of the table `Visible`, while schedules are planned again |

use bytes::Bytes;
use proto::Message;
use proto::everstep::time_zones::v1::{Edition, Zone};

use super::database;
use crate::slot::SHARD_WIDE;
use crate::tables::{self, KeyWriter, Table};
use crate::{Fault, Kv, Txn};

const EDITION: u8 = 0;
const ZONE: u8 = 1;
const REPLAN_POSITION: u8 = 2;

fn key(part: u8) -> Vec<u8> {
    KeyWriter::new(SHARD_WIDE, Table::TimeZones).u8(part).done()
}

fn zone_key(name: &str) -> Vec<u8> {
    [&key(ZONE), name.as_bytes()].concat()
}

/// Returns the edition of the shard's database, or `None` if the shard has stored none.
pub fn edition(kv: &dyn Kv) -> Result<Option<Edition>, Fault> {
    kv.get(&key(EDITION))?.map(|row| tables::decode("time zone edition row", &row)).transpose()
}

pub(super) fn tzif(kv: &dyn Kv, name: &str) -> Result<Option<Vec<u8>>, Fault> {
    kv.get(&zone_key(name))
}

/// Returns all stored zones.
pub fn zones(kv: &dyn Kv) -> Result<Vec<Zone>, Fault> {
    let (prefix, mut files) = (key(ZONE), Vec::new());
    kv.scan(&prefix, &tables::prefix_end(&prefix), &mut |key, tzif| {
        let name = String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default());
        files.push((name.into_owned(), Bytes::copy_from_slice(tzif)));
        true
    })?;
    Ok(database::zones(files))
}

pub(super) fn put_database(txn: &mut Txn<'_>, edition: &Edition, zones: &[Zone]) {
    txn.put(key(EDITION), edition.encode_to_vec());
    for zone in zones {
        zone.names.iter().for_each(|name| txn.put(zone_key(name), zone.tzif.to_vec()));
    }
}

pub(super) fn replan_position(kv: &dyn Kv) -> Result<Option<Vec<u8>>, Fault> {
    kv.get(&key(REPLAN_POSITION))
}

pub(super) fn put_replan_position(txn: &mut Txn<'_>, position: Vec<u8>) {
    txn.put(key(REPLAN_POSITION), position);
}

pub(super) fn delete_replan_position(txn: &mut Txn<'_>) {
    txn.delete(key(REPLAN_POSITION));
}
