//! Names and contents of the objects of a backup.
//!
//! ```text
//! <UUID of the cluster>/cluster.json                       its name, the number of its data shards, and their splits
//! <UUID of the cluster>/cluster.spare.json                 a copy of it, with keys or from data format 4 on
//! <UUID of the cluster>/progress.json                      how far the latest copy has come in each shard, and the members
//! <UUID of the cluster>/claims/<seal number>               the promoted standby, a recovery, or that the seal was undone
//! <UUID of the cluster>/seals/<seal number>                the cluster used this storage when it was sealed
//! <UUID of the cluster>/kept/<from>-<until>                empty: these moments belong to a one-off backup
//! <UUID of the cluster>/kept/since-<time>                  empty: the continuous backup reaches back to this moment
//! <UUID of the cluster>/<shard>/files/<hash>               files of snapshots, each stored once
//! <UUID of the cluster>/<shard>/snapshots/<index>-<time>   a snapshot's manifest: last entry, and a time after it
//! <UUID of the cluster>/<shard>/log/<first>-<last>-<time>  entries; all up to that time are in this object or before
//! <UUID of the cluster>/<shard>/gaps/<first>-<last>        empty: these entries could no longer be copied
//! <UUID of the cluster>/expected/<shard>/<index>-<time>    empty: that manifest was stored, and has not been pruned
//! ```
//! Times are nanoseconds since the epoch. Version 0.2.0 neither writes nor reads `progress.json`, `claims`, `seals` and `gaps`.
//! Versions before 0.4.0 ignore `expected`, and those before 0.5.0 ignore `kept`.

use std::collections::{BTreeMap, BTreeSet};

use proto::Message;
use proto::everstep::peer::v1::{SnapshotFile, SnapshotManifest};
use serde::{Deserialize, Serialize};
use statemachine::outbox::CLOCKS_DIFFER_MAX;
use statemachine::split::layout;
use statemachine::state::Split;
use statemachine::time::MINUTE;

use super::checksum::{self, Decoded};
use super::problem::Lead;

pub(super) const CLUSTER: &str = "cluster.json";
/// A copy of `cluster.json`, which version 0.2.0 overwrites without reading it. Nobody could write the splits by hand.
pub(super) const SPARE: &str = "cluster.spare.json";
pub(super) const PROGRESS: &str = "progress.json";
/// Version of the backup format. A binary refuses the versions that it does not know. A plain backup has version 1
/// until its cluster splits a shard.
const FORMAT: u32 = 2;
/// Version of every encrypted backup. A binary without encryption refuses it, instead of deleting its objects as damaged.
pub(super) const ENCRYPTED_FORMAT: u32 = 3;
/// Largest data shard count that is accepted in `cluster.json`.
const SHARDS_MAX: u32 = 4096;
/// How far the times of two shards may differ at one instant. Each leader's clock may differ from the majority's.
pub(super) const TIMES_DIFFER_MAX: i64 = 2 * CLOCKS_DIFFER_MAX;
/// Version 0.3.0 marks no shard as ahead, and its rounds of copying are assumed to take at most this long.
const OLD_ROUND_MAX: i64 = 5 * MINUTE;

/// Contents of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) format: u32,
    pub(super) cluster_id: String,
    /// The highest number that any shard has had. Version 0.3.0 overwrites a description that leaves out a stored shard,
    /// whatever its `format`.
    pub(super) data_shards: u32,
    /// The number of data shards before any split, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_shards: Option<u32>,
    /// True if purged entries are always recorded in `gaps/`, so that any other missing entry means a lost object.
    #[serde(default)]
    pub(super) records_gaps: bool,
    /// True once no node can write a `progress.json` without a checksum, so that such a file is another cluster's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) needs_checksum: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "hashed_splits")]
    pub(super) splits: Vec<Split>,
}

impl Description {
    pub(super) fn new(cluster_id: String, first_shards: u32, splits: Vec<Split>) -> Self {
        let children = splits.iter().flat_map(|split| &split.children).map(|child| child.shard);
        Self {
            format: if splits.is_empty() { 1 } else { FORMAT },
            cluster_id,
            data_shards: children.fold(first_shards, u32::max),
            first_shards: (!splits.is_empty()).then_some(first_shards),
            records_gaps: true,
            needs_checksum: false,
            splits,
        }
    }

    pub(super) fn first_shards(&self) -> u32 {
        self.first_shards.unwrap_or(self.data_shards)
    }

    /// Returns whether version 0.2.0 cannot rightly replace this description.
    pub(super) fn needs_spare(&self) -> bool {
        self.format >= FORMAT || self.needs_checksum
    }

    /// Decodes the `cluster.json` of the cluster `uuid`, unless it is damaged.
    pub(super) fn decode(uuid: &str, object: &[u8]) -> Option<Decoded<Self>> {
        checksum::decode::<Self>(uuid, object).filter(|file| file.contents.is_consistent())
    }

    /// Returns whether the fields fit each other. A file that was written by hand has no checksum.
    fn is_consistent(&self) -> bool {
        let (first, splits) = (self.first_shards(), &self.splits);
        let children = splits.iter().map(|split| split.children.len()).sum::<usize>();
        self.data_shards <= SHARDS_MAX
            && (self.records_gaps || self.format < FORMAT)
            && self.data_shards == Self::new(String::new(), first, splits.clone()).data_shards
            && layout::ranges(first, splits).len() + splits.len() == first as usize + children
    }
}

/// Stores splits as a `Lineage` message and its hash, both in hex, because a changed digit would restore the wrong shards.
mod hashed_splits {
    use proto::Message;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use statemachine::state::{Lineage, Split};

    pub(super) fn serialize<S: Serializer>(splits: &[Split], to: S) -> Result<S::Ok, S::Error> {
        let encoded = Lineage { splits: splits.to_vec() }.encode_to_vec();
        [hex::encode(&encoded), blake3::hash(&encoded).to_string()].serialize(to)
    }

    pub(super) fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<Vec<Split>, D::Error> {
        let [text, hash] = <[String; 2]>::deserialize(from)?;
        let encoded = hex::decode(text).ok().filter(|encoded| blake3::hash(encoded).to_string() == hash);
        let lineage = encoded.and_then(|encoded| Lineage::decode(encoded.as_slice()).ok());
        lineage.map(|lineage| lineage.splits).ok_or_else(|| D::Error::custom("the splits do not match their hash"))
    }
}

/// How far a shard has been copied. This record lets an idle shard's restorable time advance without new log segments,
/// and reveals the loss of the newest segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Index of the last log entry in the backup.
    pub last: u64,
    /// No entry after `last` changes the shard's rows up to this time.
    pub until: i64,
    /// The shard was split, and its children go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ended: bool,
    /// The shard's time is ahead of the slowest shard's, by more than the copying explains.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ahead: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub index: u64,
    pub time: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogName {
    pub first: u64,
    pub last: u64,
    pub time: i64,
}

/// Log entries that a backup lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Missing {
    pub first: u64,
    pub last: u64,
}

/// Peer addresses by node id.
pub type Members = BTreeMap<u64, String>;

/// Content of `progress.json`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ProgressFile {
    pub(super) shards: Vec<Progress>,
    /// Of `shards`. Version 0.3.0 requires it.
    hash: String,
    /// The peer addresses of the cluster's nodes at that time. Version 0.3.0 does not write them.
    #[serde(default)]
    members: Members,
}

impl ProgressFile {
    /// Decodes the `progress.json` of the cluster `uuid`. A damaged one has no shards.
    pub(super) fn decode(uuid: &str, object: &[u8]) -> Decoded<Self> {
        let is_whole = |file: &Decoded<Self>| file.contents.hash == Progress::hash(&file.contents.shards);
        let mut file = checksum::decode(uuid, object).filter(is_whole).unwrap_or_default();
        if !file.has_checksum {
            Progress::mark_ahead(&mut file.contents.shards, OLD_ROUND_MAX, None);
        }
        file
    }

    /// Returns the members, which are none unless the backup has entries of the system shard after `index`. Returns `None` if the
    /// file is damaged.
    pub(super) fn members_after(self, index: u64) -> Option<Members> {
        Some(if self.shards.first()?.last > index { self.members } else { Members::new() })
    }
}

impl Progress {
    /// Returns the moment up to which all shards are copied.
    pub(super) fn of_all(shards: &[Self]) -> i64 {
        shards.iter().filter(|shard| !shard.has_ended).map(|shard| shard.until).min().unwrap_or_default()
    }

    /// Marks the shards whose time is ahead, if reading all times has taken at most `reading` nanoseconds. The time of a shard
    /// that is `splitting` stands still, so it is no measure.
    pub(super) fn mark_ahead(shards: &mut [Self], reading: i64, splitting: Option<usize>) {
        let others = shards.iter().enumerate().filter(|(shard, _)| Some(*shard) != splitting).map(|(_, it)| *it);
        let limit = Self::of_all(&Vec::from_iter(others)).saturating_add(reading + TIMES_DIFFER_MAX);
        shards.iter_mut().for_each(|shard| shard.is_ahead = !shard.has_ended && shard.until > limit);
    }

    /// Returns the shard that is furthest ahead.
    pub(super) fn lead(shards: &[Self]) -> Option<Lead> {
        let (shard, progress) =
            shards.iter().enumerate().filter(|(_, it)| it.is_ahead).max_by_key(|(_, it)| it.until)?;
        Some(Lead { shard, by: progress.until.saturating_sub(Self::of_all(shards)) })
    }

    pub(super) fn encode(uuid: &str, shards: &[Self], members: Members) -> serde_json::Result<Vec<u8>> {
        checksum::encode(uuid, &ProgressFile { shards: shards.to_vec(), hash: Self::hash(shards), members })
    }

    fn hash(shards: &[Self]) -> String {
        let numbers = shards.iter().flat_map(|shard| [shard.last.to_le_bytes(), shard.until.to_le_bytes()]);
        let ended = (0_u64..).zip(shards).filter(|(_, shard)| shard.has_ended).map(|(number, _)| number.to_le_bytes());
        blake3::hash(&numbers.chain(ended).flatten().collect::<Vec<_>>()).to_string()
    }
}

/// A manifest begins with the hash of the rest, as the Protobuf field 1000. Versions before 0.4.0 skip that field, and do not write it.
const CHECKSUM_FIELD: [u8; 3] = [0xc2, 0x3e, blake3::OUT_LEN as u8];

pub(super) fn encode_manifest(manifest: &SnapshotManifest) -> Vec<u8> {
    let encoded = manifest.encode_to_vec();
    [&CHECKSUM_FIELD[..], blake3::hash(&encoded).as_bytes(), &encoded].concat()
}

impl SnapshotName {
    pub fn path(&self) -> String {
        format!("snapshots/{:020}-{:020}", self.index, self.time)
    }

    /// Returns the path of the record that reveals the loss of the manifest. It is written after the manifest.
    pub(super) fn expected_path(&self) -> String {
        format!("expected/{:020}-{:020}", self.index, self.time)
    }

    /// Returns the paths that remove the snapshot if they are deleted in this order. The record goes first, so that an interruption
    /// leaves nothing that looks lost, and again at the end, because a backup may have written it meanwhile.
    pub(super) fn deletions(&self) -> [String; 3] {
        [self.expected_path(), self.path(), self.expected_path()]
    }

    /// Decodes this snapshot's manifest. Returns `None` if it is damaged or belongs to another index.
    pub(super) fn manifest(&self, object: &[u8]) -> Option<SnapshotManifest> {
        let manifest = match object.strip_prefix(&CHECKSUM_FIELD) {
            Some(rest) => {
                let (hash, encoded) = rest.split_at_checked(blake3::OUT_LEN)?;
                SnapshotManifest::decode(encoded).ok().filter(|_| blake3::hash(encoded) == *hash)?
            }
            // Without a checksum, only reading the rows of an unchecked snapshot shows that its manifest is whole.
            None => SnapshotManifest::decode(object).ok().filter(|manifest| !manifest.is_checked)?,
        };
        (manifest.last.as_ref()?.index == self.index && !manifest.files.is_empty()).then_some(manifest)
    }
}

impl LogName {
    pub fn path(&self) -> String {
        format!("log/{:020}-{:020}-{:020}", self.first, self.last, self.time)
    }
}

impl Missing {
    pub fn path(&self) -> String {
        format!("gaps/{:020}-{:020}", self.first, self.last)
    }
}

/// Returns the path of a snapshot's file.
pub(super) fn file_path(file: &SnapshotFile) -> String {
    format!("files/{}", hex::encode(&file.hash))
}

/// Returns where a shard's object, or kind of objects, is in the cluster's folder. The records of manifests are outside the shard's
/// folder, so that they reveal its loss too.
pub(super) fn in_cluster(shard: usize, path: &str) -> String {
    match path.strip_prefix("expected") {
        Some(name) => format!("expected/{shard}{name}"),
        None => format!("{shard}/{path}"),
    }
}

/// One shard's objects in a backup storage, sorted by name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShardObjects {
    /// Each snapshot's manifest; `None` if the manifest is damaged, or missing although it is expected.
    pub snapshots: BTreeMap<SnapshotName, Option<SnapshotManifest>>,
    pub expected: BTreeSet<SnapshotName>,
    /// The log segments and their sizes in bytes.
    pub log: BTreeMap<LogName, u64>,
    pub gaps: Vec<Missing>,
    /// Sizes of the snapshot files, by path.
    pub files: BTreeMap<String, u64>,
    pub progress: Option<Progress>,
}

impl ShardObjects {
    /// Adds an object to the catalog by parsing its path. For a snapshot, the caller fills in the manifest later.
    pub fn add(&mut self, path: &str, bytes: u64) {
        let Some((kind, name)) = path.split_once('/') else { return };
        let numbers: Option<Vec<u64>> = name.split('-').map(|number| number.parse().ok()).collect();
        let time = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
        match (kind, numbers.as_deref()) {
            ("files", _) => {
                self.files.insert(path.into(), bytes);
            }
            ("snapshots", Some(&[index, at])) => {
                self.snapshots.insert(SnapshotName { index, time: time(at) }, None);
            }
            ("expected", Some(&[index, at])) => {
                self.expected.insert(SnapshotName { index, time: time(at) });
            }
            ("log", Some(&[first, last, at])) if first <= last => {
                self.log.insert(LogName { first, last, time: time(at) }, bytes);
            }
            ("gaps", Some(&[first, last])) => self.gaps.push(Missing { first, last }),
            _ => {}
        }
    }

    /// Removes a damaged or soon-to-be-deleted object from the catalog. The storage is not changed.
    pub(super) fn remove(&mut self, path: &str) {
        let mut named = Self::default();
        named.add(path, 0);
        self.files.remove(path);
        self.expected.retain(|name| !named.expected.contains(name));
        self.gaps.retain(|gap| !named.gaps.contains(gap));
        if let Some(name) = named.snapshots.keys().next() {
            self.snapshots.remove(name);
        }
        if let Some(name) = named.log.keys().next() {
            self.log.remove(name);
        }
    }

    pub(super) fn has_file(&self, file: &SnapshotFile) -> bool {
        self.files.get(&file_path(file)) == Some(&file.size)
    }

    /// Returns the snapshots that have a manifest and all its files, the oldest first.
    pub fn complete_snapshots(&self) -> impl DoubleEndedIterator<Item = (SnapshotName, &SnapshotManifest)> {
        let readable = self.snapshots.iter().filter_map(|(name, manifest)| Some((*name, manifest.as_ref()?)));
        readable.filter(|(_, manifest)| manifest.files.iter().all(|file| self.has_file(file)))
    }

    /// Returns the number of manifests, files and log segments.
    pub(super) fn count(&self) -> usize {
        self.snapshots.len() + self.files.len() + self.log.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.values().chain(self.log.values()).sum()
    }
}

#[cfg(test)]
impl ShardObjects {
    /// Returns objects with complete snapshots `(index, time)` and segments of the log `(first, last, time)`.
    pub(super) fn example(snapshots: &[(u64, i64)], log: &[(u64, u64, i64)]) -> Self {
        let mut objects = Self::default();
        for &(index, time) in snapshots {
            let file = SnapshotFile { hash: index.to_be_bytes().to_vec().into(), size: 1, ..Default::default() };
            objects.add(&file_path(&file), 1);
            let manifest = SnapshotManifest { files: vec![file], ..Default::default() };
            objects.snapshots.insert(SnapshotName { index, time }, Some(manifest));
        }
        log.iter().for_each(|&(first, last, time)| objects.add(&LogName { first, last, time }.path(), 1));
        objects
    }
}

#[cfg(test)]
mod tests {
    use statemachine::time::SECOND;

    use super::*;

    #[test]
    fn a_description_keeps_its_first_shards_although_a_recovery_has_undone_a_split() {
        let splits = Vec::from_iter(layout::splits_towards(layout::ranges(2, []), 4).skip(1));
        let text = serde_json::to_string(&Description::new("a".into(), 2, splits)).expect("JSON");
        let read = |text: &str| serde_json::from_str::<Description>(text).expect("a description");
        assert!(read(&text).is_consistent() && (read(&text).first_shards(), read(&text).data_shards) == (2, 6));
        for (old, new) in
            [("s\":2", "s\":1"), ("s\":2", "s\":3"), ("s\":6", "s\":5"), ("first_", "wrong_"), ("true", "false")]
        {
            assert!(!read(&text.replace(old, new)).is_consistent(), "{new}");
        }
    }

    #[test]
    fn only_a_backup_that_is_ahead_of_a_survivor_names_the_members() {
        let members = Members::from([(4, "d:7234".into())]);
        let object =
            Progress::encode("a", &[Progress { last: 7, ..Progress::default() }], members.clone()).expect("JSON");
        assert_eq!(
            [
                ProgressFile::decode("a", &object).contents.members_after(6),
                ProgressFile::decode("a", &object).contents.members_after(7)
            ],
            [Some(members), Some(Members::new())]
        );
    }

    #[test]
    fn no_flipped_bit_changes_a_manifest_unnoticed_and_old_versions_read_it() {
        let files = vec![SnapshotFile { name: "CURRENT".into(), size: 16, ..Default::default() }];
        let manifest =
            SnapshotManifest { last: Some(Default::default()), files, is_checked: true, ..Default::default() };
        let (name, object) = (SnapshotName { index: 0, time: 0 }, encode_manifest(&manifest));
        assert_eq!(SnapshotManifest::decode(&object[..]).as_ref(), Ok(&manifest));
        assert_eq!(name.manifest(&object).as_ref(), Some(&manifest));
        let old = SnapshotManifest { is_checked: false, ..manifest };
        assert_eq!(name.manifest(&old.encode_to_vec()), Some(old));
        for bit in 0..object.len() * 8 {
            let mut flipped = object.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(name.manifest(&flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn a_shard_is_ahead_only_by_more_than_the_copying_explains() {
        let lead = |seconds: i64, has_ended, splitting| {
            let mut shards = [1, seconds].map(|it| Progress { until: it * SECOND, ..Progress::default() });
            shards[0].has_ended = has_ended;
            Progress::mark_ahead(&mut shards, 60 * SECOND, splitting);
            Progress::lead(&shards)
        };
        assert_eq!([lead(63, false, None), lead(64, true, None), lead(64, false, Some(0))], [None; 3]);
        assert_eq!(lead(64, false, None), Some(Lead { shard: 1, by: 63 * SECOND }));

        let shards = [1, 7].map(|it| Progress { until: it * MINUTE, ..Progress::default() });
        let of_0_3_0 = serde_json::json!({ "shards": shards, "hash": Progress::hash(&shards) }).to_string();
        assert!(Progress::lead(&ProgressFile::decode("a", of_0_3_0.as_bytes()).contents.shards).is_some());
    }

    #[test]
    fn a_corrupt_progress_file_is_ignored() {
        let shards = [Progress { last: 7, until: 1234, ..Progress::default() }];
        let members = Members::from([(4, "d:7000".into())]);
        let text = String::from_utf8(Progress::encode("a", &shards, members).expect("numbers")).expect("JSON");
        assert_eq!(ProgressFile::decode("a", text.as_bytes()).contents.shards, shards);
        assert_eq!(ProgressFile::decode("b", text.as_bytes()).contents.shards, []);
        for (old, new) in [(":1234", ":9234"), ("d:7000", "e:7000"), ("\"4\"", "\"5\""), ("members\"", "membert\"")] {
            assert_eq!(ProgressFile::decode("a", text.replace(old, new).as_bytes()).contents.shards, [], "{new}");
        }
        let old = serde_json::json!({ "shards": shards, "hash": Progress::hash(&shards) }).to_string();
        assert_eq!(ProgressFile::decode("a", old.as_bytes()).contents.shards, shards);
        assert_eq!(ProgressFile::decode("a", old.replace(":1234", ":9234").as_bytes()).contents.shards, []);
    }
}
