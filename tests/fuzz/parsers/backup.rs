//! Fuzz targets for backup object names and log segments.

use std::io::Write;

use everstep::backup::log_segment::{SegmentWriter, read};
use everstep::backup::objects::ShardObjects;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::input::{Choices, parts, text};

/// Input: each part is an object name. Names survive a round trip, and the log segments after a snapshot have no gap.
pub fn names(input: &[u8]) {
    let (mut objects, mut again) = (ShardObjects::default(), ShardObjects::default());
    parts(input).for_each(|name| objects.add(&text(name), 1));
    objects.snapshots.keys().for_each(|name| again.add(&name.path(), 1));
    objects.log.keys().for_each(|name| again.add(&name.path(), 1));
    assert_eq!((&again.snapshots, &again.log), (&objects.snapshots, &objects.log));
    objects.snapshots.values_mut().for_each(|manifest| *manifest = Some(Default::default()));
    for snapshot in objects.snapshots.keys() {
        let mut last = snapshot.index;
        for segment in objects.log_after(snapshot.index) {
            assert!(segment.first.saturating_sub(1) <= last && last < segment.last, "{segment:?} after entry {last}");
            last = segment.last;
        }
        assert!(objects.snapshots_for(snapshot.time, None).iter().all(|found| found.time <= snapshot.time));
    }
    assert!(objects.lost_entries(None).iter().all(|lost| lost.first <= lost.last));
}

/// Input: a log segment, or its content. Entries survive a round trip, and a damaged segment never decodes to different
/// entries.
pub fn log_segment(input: &[u8]) {
    read(&input.to_vec().into()).ok();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(input).expect("a vector has room");
    let Ok(mut entries) = read(&encoder.finish().expect("a vector has room").into()) else { return };
    entries.iter_mut().zip(1..).for_each(|(entry, index)| entry.index = index);
    let mut writer = SegmentWriter::new(1);
    writer.add(&entries).expect("the indexes have no gap");
    let (_, _, object) = writer.finish().expect("a vector has room");
    assert_eq!(read(&object).ok().as_ref(), Some(&entries));
    let (mut choices, mut damaged) = (Choices(&input[input.len().saturating_sub(2)..]), object.to_vec());
    damaged[choices.below(object.len())] ^= choices.byte().max(1);
    for damaged in [damaged.into(), object.slice(..object.len() - 1)] {
        assert!(read(&damaged).ok().is_none_or(|read| read == entries));
    }
}
