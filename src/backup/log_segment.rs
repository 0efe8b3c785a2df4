//! A log segment: consecutive entries of a shard's log in one backup object. The entries are length-prefixed protobuf
//! messages, compressed with gzip, whose checksum detects damage.

use std::io::{Read, Write};

use anyhow::{Context, ensure};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use prost::Message;
use proto::everstep::peer::v1::Entry;

/// Target size of a log segment before compression. The last entries added may exceed it.
const BYTES_MAX: usize = 16 << 20;
/// Maximum decompressed size of a log segment that is read.
const READ_BYTES_MAX: u64 = 128 << 20;

/// A segment that is being written.
pub struct SegmentWriter {
    encoder: GzEncoder<Vec<u8>>,
    bytes: usize,
    first: u64,
    last: u64,
}

impl SegmentWriter {
    pub fn new(first: u64) -> Self {
        Self { encoder: GzEncoder::new(Vec::new(), Compression::fast()), bytes: 0, first, last: first - 1 }
    }

    /// Appends entries to the segment. Fails if their indexes leave a gap.
    pub fn add(&mut self, entries: &[Entry]) -> anyhow::Result<()> {
        for entry in entries {
            ensure!(entry.index == self.last + 1, "the node sent entry {} after {}", entry.index, self.last);
            let encoded = entry.encode_length_delimited_to_vec();
            self.encoder.write_all(&encoded)?;
            self.bytes += encoded.len();
            self.last = entry.index;
        }
        Ok(())
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index of the entry that is to be added next.
    pub(super) fn next(&self) -> u64 {
        self.last + 1
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last < self.first
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Returns the segment's first index, last index and compressed contents.
    pub fn finish(self) -> anyhow::Result<(u64, u64, Bytes)> {
        Ok((self.first, self.last, self.encoder.finish()?.into()))
    }
}

/// Reads the entries of a segment.
pub fn read(object: &Bytes) -> anyhow::Result<Vec<Entry>> {
    let mut data = Vec::new();
    GzDecoder::new(object.as_ref()).take(READ_BYTES_MAX).read_to_end(&mut data).context("damaged")?;
    let (mut data, mut entries) = (Bytes::from(data), Vec::new());
    while !data.is_empty() {
        entries.push(Entry::decode_length_delimited(&mut data).context("damaged")?);
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_survive_and_damage_is_noticed() {
        let entries: Vec<Entry> =
            (7..10).map(|index| Entry { index, payload: vec![1; 100].into(), ..Entry::default() }).collect();
        let mut segment = SegmentWriter::new(7);
        segment.add(&entries).expect("they follow each other");
        assert!(segment.add(&entries).is_err(), "entry 7 does not follow 9");
        let (first, last, object) = segment.finish().expect("in memory");
        assert_eq!((first, last), (7, 9));
        assert_eq!(read(&object).expect("it is whole"), entries);
        assert!(read(&object.slice(..object.len() - 1)).is_err());
        let mut damaged = object.to_vec();
        damaged[20] ^= 1;
        assert!(read(&damaged.into()).is_err());
    }
}
