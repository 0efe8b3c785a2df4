//! Tests encryption on a bucket in memory. Each request takes a second of paused time, so the clock counts requests, and a
//! timeout interrupts a call between any two of them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tokio::time::{Instant, sleep, timeout};

use super::cipher::{self, CHUNK_BYTES, HEADER_BYTES};
use super::guard::TRUSTED_FOR;
use super::key_object::{name, versions};
use super::raw::PART_BYTES;
use super::{Damaged, Key, KeyError, Keys, Storage};

const REQUEST: Duration = Duration::from_secs(1);
const TEXT: Bytes = Bytes::from_static(b"a card's number");

struct Bucket(Arc<dyn ObjectStore>);

impl Bucket {
    fn new() -> Self {
        let config = ThrottleConfig {
            wait_delete_per_call: REQUEST,
            wait_get_per_call: REQUEST,
            wait_list_per_call: REQUEST,
            wait_list_with_delimiter_per_call: REQUEST,
            wait_put_per_call: REQUEST,
            ..ThrottleConfig::default()
        };
        Self(Arc::new(ThrottledStore::new(InMemory::new(), config)))
    }

    /// Returns a bucket with the object `a`, which these keys have encrypted.
    async fn filled(keys: &[u8]) -> Self {
        let bucket = Self::new();
        bucket.open(keys).write("a", TEXT).await.unwrap();
        bucket
    }

    fn open(&self, keys: &[u8]) -> Storage {
        Storage::new(self.0.clone(), "s3://bucket", None).with_keys(keys.iter().copied().map(key).collect())
    }

    async fn opens_with(&self, key: u8) -> bool {
        self.open(&[key]).read("a").await.is_ok_and(|data| data == Some(TEXT))
    }

    async fn get(&self, name: &str) -> Bytes {
        self.open(&[]).raw().read(name).await.unwrap().unwrap()
    }

    async fn put(&self, name: &str, data: impl Into<Bytes>) {
        self.open(&[]).raw().write(name, data.into()).await.unwrap();
    }

    /// Asserts that every call fails with a `KeyError` that has this text, and changes nothing.
    async fn assert_refuses(&self, keys: &[u8], text: &str) {
        let storage = self.open(keys);
        let listing =
            async || Vec::from_iter(storage.raw().list("").await.unwrap().into_iter().map(|o| (o.name, o.modified)));
        let before = listing().await;
        let results = [
            storage.read("a").await.map(drop),
            storage.read("missing").await.map(drop),
            storage.read_range("a", 0..1).await.map(drop),
            storage.read_plain("a").await.map(drop),
            storage.read_parts("a", 1).try_next().await.map(drop),
            storage.list("").await.map(drop),
            storage.folders_in("").await.map(drop),
            storage.write("b", TEXT).await,
            storage.write_plain("b", TEXT).await,
            storage.create("b", TEXT).await.map(drop),
            storage.upload("b", 1).await.map(drop),
            storage.delete("a").await,
        ];
        for error in results.map(Result::unwrap_err) {
            assert!(error.is::<KeyError>() && error.to_string().contains(text), "{error:#}");
        }
        assert_eq!(listing().await, before);
    }
}

fn key(number: u8) -> Key {
    Key::new([number; 32])
}

fn contents(bytes: u64) -> Bytes {
    Bytes::from(Vec::from_iter(0..=250).repeat(bytes as usize / 251 + 1)).slice(..bytes as usize)
}

#[track_caller]
fn assert_damaged(read: anyhow::Result<Option<Bytes>>) {
    let error = read.expect_err("it must not be served");
    assert!(error.is::<Damaged>() && error.to_string().starts_with("s3://bucket/a is damaged"), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn objects_and_their_ranges_are_read_as_they_were_written() {
    for keys in [&[][..], &[1]] {
        let storage = Bucket::new().open(keys);
        for size in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 7] {
            let data = contents(size);
            storage.write("a", data.clone()).await.unwrap();
            assert_eq!(storage.read("a").await.unwrap().unwrap(), data);
            assert_eq!(Vec::from_iter(storage.list("").await.unwrap().iter().map(|object| object.bytes)), [size]);
            let edges = [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, size, size + 1];
            for end in edges.into_iter().filter(|end| *end > 0) {
                assert_eq!(storage.read_start("a", end).await.unwrap().unwrap(), data[..end.min(size) as usize]);
            }
            for (start, end) in edges.iter().flat_map(|start| edges.map(|end| (*start, end))).filter(|(a, b)| a <= b) {
                let read = storage.read_range("a", start..end).await;
                match data.get(start as usize..end as usize) {
                    Some(expected) => assert_eq!(read.unwrap().unwrap(), expected, "{start}..{end} of {size}"),
                    None => assert_damaged(read),
                }
            }
        }
        assert_eq!(storage.read_range("missing", 0..1).await.unwrap(), None);
        sleep(TRUSTED_FOR).await;
        let begun = Instant::now();
        storage.read_range("a", 5..2 * CHUNK_BYTES).await.unwrap();
        assert_eq!(begun.elapsed(), REQUEST * (1 + keys.len() as u32));
        let begun = Instant::now();
        storage.read_start("a", 2 * CHUNK_BYTES).await.unwrap();
        assert_eq!(begun.elapsed(), REQUEST);
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_encrypted_in_pieces_of_any_size() {
    let storage = Bucket::new().open(&[1]);
    for size in [0, 100, PART_BYTES + CHUNK_BYTES + 1] {
        let (data, mut upload) = (contents(size), storage.upload("a", size).await.unwrap());
        for piece in data.chunks(1_000_003) {
            upload.write(data.slice_ref(piece)).await.unwrap();
        }
        upload.finish().await.unwrap();
        let parts = async |size| storage.read_parts("a", size).try_collect::<Vec<_>>().await.unwrap();
        assert!(parts(size).await.into_iter().collect::<Option<Vec<_>>>().unwrap().concat() == data);
        assert_eq!(parts(size + 1).await, [None]);
    }
    let mut stored = storage.raw().read("a").await.unwrap().unwrap().to_vec();
    *stored.last_mut().unwrap() ^= 1;
    storage.raw().write("a", stored.into()).await.unwrap();
    let parts = storage.read_parts("a", PART_BYTES + CHUNK_BYTES + 1).map_ok(|part| part.is_some());
    assert_eq!(parts.try_collect::<Vec<_>>().await.unwrap(), [true, false]);
    assert!(storage.upload("b", 1).await.unwrap().finish().await.is_err());
    assert!(storage.upload("b", 1).await.unwrap().write(TEXT).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn only_plain_objects_show_their_contents() {
    let (bucket, has_text) = (Bucket::filled(&[1]).await, |data: Bytes| data.windows(6).any(|part| part == b"number"));
    let (storage, first) = (bucket.open(&[1]), bucket.get("a").await);
    storage.write("a", TEXT).await.unwrap();
    assert_ne!(bucket.get("a").await[HEADER_BYTES as usize..], first[HEADER_BYTES as usize..]);
    assert!(storage.create("x/day=2/b", TEXT).await.unwrap() && !storage.create("x/day=2/b", TEXT).await.unwrap());
    storage.write_plain("x/day=1/index", TEXT).await.unwrap();
    assert!(
        !has_text(first) && !has_text(bucket.get("x/day=2/b").await) && has_text(bucket.get("x/day=1/index").await)
    );
    assert_eq!(storage.read_plain("x/day=1/index").await.unwrap(), Some(TEXT));
    assert_eq!(storage.folders_in("x").await.unwrap(), ["day=1", "day=2"]);
    assert_eq!(storage.folders().await.unwrap(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn a_changed_cut_or_swapped_object_is_named() {
    let (bucket, size) = (Bucket::new(), 2 * CHUNK_BYTES + 9);
    let storage = bucket.open(&[1]);
    storage.write("a", contents(size)).await.unwrap();
    storage.write("b", contents(size)).await.unwrap();
    let (good, header, chunk) = (bucket.get("a").await.to_vec(), HEADER_BYTES as usize, CHUNK_BYTES as usize + 16);
    let mut bad = vec![bucket.get("b").await.to_vec(), contents(size).to_vec(), [&good[..], &[0]].concat()];
    bad.extend([0, 1, header, header + chunk, header + 2 * chunk, good.len() - 1].map(|end| good[..end].to_vec()));
    for at in (0..=header).chain([header + chunk - 1, header + chunk, good.len() - 1]) {
        bad.push(good.clone());
        bad.last_mut().unwrap()[at] ^= 1;
    }
    bad.push(good.clone());
    bad.last_mut().unwrap()[header..header + 2 * chunk].rotate_left(chunk);
    for object in bad {
        bucket.put("a", object).await;
        assert_damaged(storage.read("a").await);
        assert_damaged(storage.read_range("a", 0..size).await);
        assert_damaged(storage.read_start("a", size).await);
    }
    bucket.put("a", good[..header + chunk].to_vec()).await;
    assert_damaged(storage.read_range("a", 0..1).await);
}

#[tokio::test(start_paused = true)]
async fn keys_that_do_not_fit_are_an_error_of_their_own() {
    let bucket = Bucket::filled(&[1, 2]).await;
    bucket.assert_refuses(&[3], "wrong key").await;
    bucket.assert_refuses(&[], "no key file was given").await;
    assert!(bucket.opens_with(1).await && bucket.opens_with(2).await);
    assert_eq!(bucket.open(&[3, 2]).read("a").await.unwrap(), Some(TEXT));
    Bucket::filled(&[]).await.assert_refuses(&[1], "has unencrypted data").await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_lost_or_foreign_key_object_is_named_and_not_replaced() {
    let bucket = Bucket::filled(&[1]).await;
    let good = bucket.get(&name(1)).await;
    for at in (0..good.len()).step_by(7) {
        let mut bad = good.to_vec();
        bad[at] ^= 0x80 >> (at % 2 * 7);
        bucket.put(&name(1), bad).await;
        bucket.assert_refuses(&[1], "everstep-keys/0000000001.json is damaged").await;
    }
    bucket.open(&[]).raw().delete(&name(1)).await.unwrap();
    bucket.assert_refuses(&[1], "everstep-keys is missing").await;
    bucket.assert_refuses(&[], "everstep-keys is missing").await;
    bucket.put(&name(1), Bucket::filled(&[1]).await.get(&name(1)).await).await;
    assert!(bucket.open(&[1]).read("a").await.unwrap_err().is::<KeyError>());
    bucket.put(&name(1), good).await;
    assert!(bucket.opens_with(1).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_is_mounted_meanwhile_gets_no_object_with_another_data_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let open = |name| Storage::open(&path(name).to_string_lossy()).unwrap().with_keys([key(1)].into_iter().collect());
    let (writer, mounted) = (open("storage"), open("mounted"));
    writer.write("a", TEXT).await.unwrap();
    mounted.write("a", TEXT).await.unwrap();
    let mut upload = writer.upload("b", TEXT.len() as u64).await.unwrap();
    upload.write(TEXT).await.unwrap();
    fs_err::rename(path("storage"), path("hidden")).unwrap();
    fs_err::rename(path("mounted"), path("storage")).unwrap();
    writer.write("c", TEXT).await.unwrap();
    assert!(upload.finish().await.is_err());
    assert_eq!(open("storage").read("b").await.unwrap(), None);
    assert_eq!(open("storage").read("c").await.unwrap(), Some(TEXT));
}

#[tokio::test(start_paused = true)]
async fn a_writer_notices_what_has_happened_to_the_key_object() {
    let bucket = Bucket::new();
    let (keyless, writer) = (bucket.open(&[]), bucket.open(&[1]));
    assert!(keyless.list("").await.unwrap().is_empty());
    writer.write("a", TEXT).await.unwrap();
    assert!(keyless.write("b", TEXT).await.unwrap_err().is::<KeyError>());

    writer.raw().delete(&name(1)).await.unwrap();
    sleep(TRUSTED_FOR).await;
    writer.write("b", TEXT).await.unwrap();
    assert!(bucket.opens_with(1).await, "the writer has stored the same data key again");

    for object in ["a", "b", &name(1)] {
        writer.raw().delete(object).await.unwrap();
    }
    bucket.open(&[1]).write("c", TEXT).await.unwrap();
    sleep(TRUSTED_FOR).await;
    writer.write("a", TEXT).await.unwrap();
    assert!(bucket.opens_with(1).await, "the writer has taken the new data key");
}

#[tokio::test(start_paused = true)]
async fn first_writers_agree_on_one_data_key() {
    for delay in 0..16 {
        let bucket = Bucket::new();
        let (first, second) = (bucket.open(&[1]), bucket.open(&[1]));
        let late = async {
            sleep(REQUEST * delay / 2).await;
            second.write("b", TEXT).await
        };
        tokio::try_join!(first.write("a", TEXT), late).unwrap();
        assert!(bucket.opens_with(1).await && bucket.open(&[1]).read("b").await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_rotation_is_finished_by_running_it_again() {
    for requests in 0..24 {
        let bucket = Bucket::filled(&[1]).await;
        let rotate = async || {
            bucket.open(&[1, 2]).add_key(&key(2)).await.unwrap();
            bucket.open(&[2]).remove_key(key(1).id()).await.unwrap()
        };
        timeout(REQUEST * requests + REQUEST / 2, rotate()).await.ok();
        assert!(bucket.opens_with(1).await || bucket.opens_with(2).await);
        assert_eq!(rotate().await, [key(2).id()]);
        assert!(!bucket.opens_with(1).await && bucket.opens_with(2).await);
        assert_eq!(versions(bucket.open(&[]).raw()).await.unwrap(), [3], "no version has the old key");
    }
}

#[tokio::test(start_paused = true)]
async fn rotations_at_once_lose_no_key_and_lock_nobody_out() {
    for delay in (0..16).map(|halves| REQUEST * halves / 2) {
        let bucket = Bucket::filled(&[1]).await;
        let add = async |delay, new| {
            sleep(delay).await;
            bucket.open(&[1]).add_key(&key(new)).await
        };
        tokio::try_join!(add(Duration::ZERO, 2), add(delay, 3)).unwrap();
        assert_eq!(bucket.open(&[2]).remove_key(key(1).id()).await.unwrap().len(), 2);
        let remove = async |delay, own, other| {
            sleep(delay).await;
            bucket.open(&[own]).remove_key(key(other).id()).await.is_ok()
        };
        let (second, third) = tokio::join!(remove(Duration::ZERO, 2, 3), remove(delay, 3, 2));
        assert!(second != third && (bucket.opens_with(2).await, bucket.opens_with(3).await) == (second, third));
    }
    let bucket = Bucket::filled(&[1, 2]).await;
    assert!(bucket.open(&[1]).remove_key(key(1).id()).await.is_err() && bucket.opens_with(1).await);
    assert!(bucket.open(&[3]).add_key(&key(3)).await.is_err() && !bucket.opens_with(3).await);
}

#[tokio::test]
async fn a_folder_reports_a_range_beyond_the_end_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    fs_err::write(folder.path().join(".DS_Store"), "").unwrap();
    let storage = Storage::open(&folder.path().to_string_lossy()).unwrap().with_keys(Keys::from_iter([key(1)]));
    storage.write("a", TEXT).await.unwrap();
    assert_eq!(storage.read_range("a", 2..6).await.unwrap().unwrap(), "card");
    fs_err::write(folder.path().join("a"), "").unwrap();
    assert!(storage.read_range("a", 2..6).await.unwrap_err().is::<Damaged>());
}

/// Python's `cryptography` has made these bytes, with the salt 2, 2, … and the prefix 3, 3, ….
#[test]
fn the_format_stays_readable() {
    let stored = hex::decode(concat!(
        "45565354454e43311b14aa57db703156000000000000000f020202020202020202020202020202020202020202020202020202",
        "020202020203030303030303d1f7b86cf51579f15e2a84765ff04ad868e5af3659d0004801f37606faa04029abdb4da8e0e684"
    ));
    assert_eq!(cipher::decrypt(&key(1), "x/a", &stored.unwrap()), Some(TEXT));
}

#[test]
fn key_files_are_read_as_people_save_them() {
    let (expected, hex) = (Key::new([0xfb; 32]).id(), "fb".repeat(32));
    let utf16 = format!("\u{feff}{hex}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        hex.clone(),
        format!("\u{feff} {}\u{a0}\r\n\r\n", hex.to_uppercase()),
        format!("# orders\r\"{hex}\" # since March\r"),
        format!("{}\n{}\n", &hex[..60], &hex[60..]),
        format!("{}+/s=\n", "+/v7".repeat(10)),
    ];
    let latin1 = [b"# Schl\xfcssel\n", hex.as_bytes()].concat();
    for file in texts.map(String::into_bytes).into_iter().chain([utf16, latin1]) {
        assert_eq!(Key::parse(&file).unwrap().id(), expected, "{file:?}");
    }
    for bad in ["", &hex[1..], &hex[..32], &format!("{hex}\n{hex}"), &format!("{}g", &hex[1..]), "fbfb is my password"]
    {
        assert!(!format!("{:#}", Key::parse(bad.as_bytes()).unwrap_err()).contains("fbfb"), "{bad}");
    }
    let pasted = Keys::read(&[hex.into()]).unwrap_err();
    assert!(pasted.is::<KeyError>() && !format!("{pasted:#}").contains("fbfb"));
}

#[test]
fn a_new_key_file_is_private_and_replaces_none() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("key");
    let id = Key::create_file(&path).unwrap().id();
    assert!(Key::create_file(&path).is_err());
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&fs_err::metadata(&path).unwrap()) & 0o777, 0o600);
    assert_eq!(format!("{:?}", Keys::read(&[path]).unwrap()), format!("Keys([key {id}])"));
}

#[tokio::test(start_paused = true)]
async fn the_sound_chunks_of_a_changed_and_cut_object_remain() {
    let (bucket, chunk) = (Bucket::new(), CHUNK_BYTES as usize);
    bucket.open(&[1]).write("a", vec![7; 3 * chunk].into()).await.unwrap();
    let mut stored = bucket.get("a").await.to_vec();
    stored[HEADER_BYTES as usize] ^= 1;
    stored.pop();
    bucket.put("a", stored).await;
    assert_eq!(bucket.open(&[1]).read_remains("a").await.unwrap(), [vec![0; chunk], vec![7; chunk]].concat());
}
