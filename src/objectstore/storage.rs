//! A folder or a bucket whose objects are encrypted if there are keys.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{bail, ensure};
use bytes::Bytes;
use everstep_base::storage_location::StorageLocation;
use everstep_base::{blocking, boxed};
use futures::TryFutureExt;
use futures::stream::{self, BoxStream, StreamExt};
use object_store::ObjectStore;
use object_store::path::Path;

use super::cipher::{self, CHUNK_BYTES, Cipher, Encryptor, HEADER_BYTES, Header};
use super::guard::{Guard, has_plain_data};
use super::key_object::FOLDER;
use super::keys::{Key, Keys};
use super::raw::{OBJECT_BYTES_MAX, PART_BYTES, PARTS_MAX, RawUpload};
use super::{Damaged, KeyError, Object, RawStorage};

/// Encrypting more than this takes too long for a thread that runs async tasks.
const INLINE_BYTES_MAX: usize = 1 << 20;
const NOT_AUTHENTIC: &str = "it was changed, or was written under another name";
const WRONG_SIZE: &str = "it was cut short or extended";
const TOO_SHORT: &str = "it ends before the bytes that were asked for";

/// Every call that reaches the objects fails with a [`KeyError`] unless the keys fit the storage. Names, sizes and offsets are
/// those of the plain contents.
pub struct Storage {
    raw: RawStorage,
    guard: Guard,
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}

impl Storage {
    /// Opens a folder or `s3://BUCKET/PREFIX`. A missing folder is created with mode 0700. A bucket's credentials and
    /// endpoint come from the standard `AWS_*` environment variables.
    pub fn open(location: &str) -> anyhow::Result<Self> {
        RawStorage::open(location).map(Self::without_keys)
    }

    /// Like `open`, but fails on a missing folder instead of creating it.
    pub fn open_existing(location: &str) -> anyhow::Result<Self> {
        RawStorage::open_existing(location).map(Self::without_keys)
    }

    pub fn new(store: Arc<dyn ObjectStore>, location: &str, folder: Option<PathBuf>) -> Self {
        Self::without_keys(RawStorage::new(store, location, folder))
    }

    pub(super) fn without_keys(raw: RawStorage) -> Self {
        Self { raw, guard: Guard::new(Keys::default(), |_| true) }
    }

    /// Sets the keys. They are checked at the first use.
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { guard: Guard::new(keys, self.guard.is_data), ..self }
    }

    /// Sets which objects count as data, of which a storage must have none when its encryption begins. By default all do.
    /// `is_data` gets the names of objects, and of the folders at the top.
    pub fn with_data_names(self, is_data: fn(&str) -> bool) -> Self {
        Self { guard: Guard::new(self.guard.keys, is_data), ..self }
    }

    /// Makes every `s3://` location of this process lead to `bucket`, for the cluster simulation.
    pub fn simulate_buckets(bucket: Arc<dyn ObjectStore>) {
        super::bucket::simulate(bucket);
    }

    /// Validates a location without creating anything. A folder that does not exist yet is valid.
    pub fn check(location: &str) -> anyhow::Result<()> {
        RawStorage::check(location)
    }

    /// Returns the objects as they are stored, for those that must be read and written without a key.
    pub fn raw(&self) -> &RawStorage {
        &self.raw
    }

    pub fn keys(&self) -> &Keys {
        &self.guard.keys
    }

    /// Returns the bytes that were read and written so far.
    pub fn transferred(&self) -> (u64, u64) {
        self.raw.transferred()
    }

    /// Returns a location that means the same in every working directory.
    pub fn absolute_location(&self) -> anyhow::Result<String> {
        self.raw.absolute_location()
    }

    /// Returns whether a location names this storage, in whatever spelling.
    pub fn is_at(&self, location: &str) -> bool {
        let [own, other] = [&self.to_string(), location].map(|text| text.parse::<StorageLocation>().ok());
        own.is_some() && own == other
    }

    /// Fails unless the keys fit the storage. Once they have, this makes no request.
    #[boxed]
    pub async fn check_keys(&self) -> anyhow::Result<()> {
        self.guard.for_reading(&self.raw).await.map(drop)
    }

    /// Checks the keys as a new process would, so that a lost key object or a removed key shows although this one knows the
    /// data key.
    #[boxed]
    pub async fn check_key_object(&self) -> anyhow::Result<()> {
        self.guard.look(&self.raw, None, false).await.map(drop)
    }

    /// Checks the keys anew, and creates the key object if it is due. Writes do this by themselves every few seconds.
    #[boxed]
    pub async fn prepare_writes(&self) -> anyhow::Result<()> {
        self.guard.check(&self.raw, true).await.map(drop)
    }

    /// Lists all objects below a folder.
    pub async fn list(&self, folder: &str) -> anyhow::Result<Vec<Object>> {
        self.list_from(folder, "").await
    }

    /// Lists the objects below a folder whose names sort after `offset`.
    #[boxed]
    pub async fn list_from(&self, folder: &str, offset: &str) -> anyhow::Result<Vec<Object>> {
        self.check_keys().await?;
        let mut objects = self.raw.list_from(folder, offset).await?;
        if !self.keys().is_empty() {
            objects.retain(|object| !folder.is_empty() || object.name.split('/').next() != Some(FOLDER));
            objects.iter_mut().for_each(|object| object.bytes = cipher::plain_bytes(object.stored_bytes));
        }
        Ok(objects)
    }

    /// Lists the names of the folders at the top.
    pub async fn folders(&self) -> anyhow::Result<Vec<String>> {
        self.folders_in("").await
    }

    /// Lists the names of the folders directly below a folder, in their order.
    #[boxed]
    pub async fn folders_in(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        self.check_keys().await?;
        let (mut folders, _) = self.raw.entries(folder).await?;
        folders.retain(|name| !folder.is_empty() || name != FOLDER);
        folders.sort();
        Ok(folders)
    }

    /// Reads an object into memory. Returns `None` if it does not exist or is larger than 128 MiB. An encrypted object that
    /// is not authentic is [`Damaged`].
    #[boxed]
    pub async fn read(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.check_keys().await?;
        let bytes_max = if self.keys().is_empty() { OBJECT_BYTES_MAX } else { cipher::stored_bytes(OBJECT_BYTES_MAX) };
        let Some(stored) = self.raw.read_at_most(name, bytes_max).await? else { return Ok(None) };
        let Some(cipher) = self.cipher_of(name, &stored, stored.len() as u64).await? else { return Ok(Some(stored)) };
        self.decrypt(name, &cipher, &(0..cipher.plain_bytes), &stored[HEADER_BYTES as usize..]).map(Some)
    }

    /// Reads what is left of an object that may be damaged, at its own offsets. The caller must check what it uses. An object that
    /// is missing or larger than 1 GiB is empty.
    #[boxed]
    pub async fn read_remains(&self, name: &str) -> anyhow::Result<Bytes> {
        let key = self.guard.for_reading(&self.raw).await?.into_data_key();
        let stored = self.raw.read_at_most(name, 1 << 30).await?.unwrap_or_default();
        let Some((key, header)) = key.zip(Header::decode(&stored)) else { return Ok(stored) };
        Ok(compute(stored.len(), || Cipher::new(&key, Path::from(name).as_ref(), &header).decrypt_remains(&stored)))
    }

    /// Reads a range of an object, with two requests if it is encrypted and one otherwise. Returns `None` if the object does
    /// not exist. An object that ends before the range does is [`Damaged`].
    #[boxed]
    pub async fn read_range(&self, name: &str, range: Range<u64>) -> anyhow::Result<Option<Bytes>> {
        let bytes = range.end.checked_sub(range.start).filter(|bytes| *bytes <= OBJECT_BYTES_MAX);
        let Some(bytes) = bytes else { bail!("cannot read the range {range:?} of {}", self.raw.path_of(name)) };
        self.check_keys().await?;
        if self.keys().is_empty() {
            // A request needs at least one byte.
            let asked = if bytes == 0 { 0..1 } else { range.clone() };
            let Some(piece) = self.raw.read_piece(name, asked).await? else { return Ok(None) };
            let is_complete = range.end <= piece.object_bytes && piece.data.len() as u64 >= bytes;
            ensure!(is_complete, self.damaged(name, TOO_SHORT));
            return Ok(Some(piece.data.slice(..bytes as usize)));
        }
        let Some(cipher) = self.read_header(name).await? else { return Ok(None) };
        ensure!(range.end <= cipher.plain_bytes, self.damaged(name, TOO_SHORT));
        self.read_chunks(name, &cipher, range).await
    }

    /// Reads the first bytes of an object, or all of a shorter one, with one request. Returns `None` if it does not exist.
    #[boxed]
    pub async fn read_start(&self, name: &str, bytes: u64) -> anyhow::Result<Option<Bytes>> {
        ensure!((1..=OBJECT_BYTES_MAX).contains(&bytes), "cannot read {bytes} bytes of {}", self.raw.path_of(name));
        self.check_keys().await?;
        if self.keys().is_empty() {
            return Ok(self.raw.read_piece(name, 0..bytes).await?.map(|piece| piece.data));
        }
        let stored = 0..cipher::stored_bytes(bytes.next_multiple_of(CHUNK_BYTES));
        let Some(piece) = self.raw.read_piece(name, stored).await? else { return Ok(None) };
        let cipher = self.cipher_of(name, &piece.data, piece.object_bytes).await?;
        let cipher = cipher.expect("a storage with keys has no plain object");
        self.decrypt(name, &cipher, &(0..bytes.min(cipher.plain_bytes)), &piece.data[HEADER_BYTES as usize..]).map(Some)
    }

    /// Reads an object of a known size in parts. A part is `None` if the object does not exist, has another size or is
    /// damaged.
    pub fn read_parts<'s>(&'s self, name: &'s str, bytes: u64) -> BoxStream<'s, anyhow::Result<Option<Bytes>>> {
        let parts = async move {
            self.check_keys().await?;
            if self.keys().is_empty() {
                return Ok(self.raw.read_parts(name, bytes).boxed());
            }
            // Some S3-compatible servers mishandle range requests, so small objects are read without a range.
            if bytes <= PART_BYTES {
                let whole = self.read(name).await?.filter(|data| data.len() as u64 == bytes);
                return Ok(stream::iter([Ok(whole)]).boxed());
            }
            let Some(cipher) = self.read_header(name).await?.filter(|cipher| cipher.plain_bytes == bytes) else {
                return Ok(stream::iter([Ok(None)]).boxed());
            };
            let cipher = Arc::new(cipher);
            let read = move |start: u64| {
                let cipher = cipher.clone();
                async move { self.read_chunks(name, &cipher, start..bytes.min(start + PART_BYTES)).await }
            };
            anyhow::Ok(stream::iter((0..bytes).step_by(PART_BYTES as usize)).map(read).buffered(PARTS_MAX).boxed())
        };
        parts.try_flatten_stream().map(Damaged::count_as_missing).boxed()
    }

    /// Reads an object that `write_plain` has written.
    #[boxed]
    pub async fn read_plain(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.check_keys().await?;
        self.raw.read(name).await
    }

    #[boxed]
    pub async fn write(&self, name: &str, data: Bytes) -> anyhow::Result<()> {
        let key = self.key_for_writing().await?;
        self.raw.write(name, encrypt(key.as_ref(), name, data)?).await?;
        self.confirm_key(name, key).await
    }

    /// Writes an object with the condition that it does not exist. Returns false if the storage says that it does.
    #[boxed]
    pub async fn create(&self, name: &str, data: Bytes) -> anyhow::Result<bool> {
        let key = self.key_for_writing().await?;
        let is_created = self.raw.create(name, encrypt(key.as_ref(), name, data)?).await?;
        self.confirm_key(name, key).await.map(|()| is_created)
    }

    /// Writes an object without encrypting it. Anybody who can reach the storage can read it, or change it unnoticed.
    #[boxed]
    pub async fn write_plain(&self, name: &str, data: Bytes) -> anyhow::Result<()> {
        self.key_for_writing().await?;
        self.raw.write(name, data).await
    }

    /// Starts uploading an object of a known size. The object becomes visible only when the upload is finished.
    pub async fn upload<'s>(&'s self, name: &'s str, bytes: u64) -> anyhow::Result<Upload<'s>> {
        let key = self.key_for_writing().await?;
        let encryptor = key.as_ref().map(|key| Encryptor::new(key, Path::from(name).as_ref(), bytes)).transpose()?;
        Ok(Upload { storage: self, name, key, raw: self.raw.upload(name, bytes).await?, encryptor })
    }

    #[boxed]
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.guard.for_changing(&self.raw, false).await?;
        self.raw.delete(name).await
    }

    /// Returns the data key, or `None` if the storage is plain.
    async fn key_for_writing(&self) -> anyhow::Result<Option<Key>> {
        let key = self.guard.for_changing(&self.raw, true).await?.into_data_key();
        assert_eq!(key.is_none(), self.keys().is_empty(), "a storage is encrypted exactly if it has keys");
        Ok(key)
    }

    /// Takes back an object that has gone to a folder with another data key, which was mounted during the write.
    async fn confirm_key(&self, name: &str, used: Option<Key>) -> anyhow::Result<()> {
        let Some(used) = used.filter(|_| self.raw.is_folder()) else { return Ok(()) };
        if self.key_for_writing().await?.is_some_and(|key| key.id() == used.id()) {
            return Ok(());
        }
        let start = self.raw.read_piece(name, 0..HEADER_BYTES).await?;
        if start.and_then(|start| Header::decode(&start.data)).is_some_and(|header| header.key == used.id()) {
            self.raw.delete(name).await?;
        }
        bail!("another folder has taken the place of {} during a write", self.raw)
    }

    /// Returns the cipher for an object that begins with `start`, or `None` if the object is rightly plain.
    async fn cipher_of(&self, name: &str, start: &[u8], stored_bytes: u64) -> anyhow::Result<Option<Cipher>> {
        let (header, mut key) = (Header::decode(start), self.guard.for_reading(&self.raw).await?.into_data_key());
        if key.as_ref().map(Key::id) != header.as_ref().map(|header| header.key) {
            // The storage may have been emptied and filled again since the last check.
            key = self.guard.check(&self.raw, false).await?.into_data_key();
        }
        match (key, header) {
            (None, None) if self.keys().is_empty() => Ok(None),
            (None, None) => Err(has_plain_data(&self.raw)),
            (Some(_), None) => bail!(self.damaged(name, "it is not encrypted, or its header was changed")),
            (Some(key), Some(header)) if key.id() == header.key => {
                ensure!(stored_bytes == cipher::stored_bytes(header.plain_bytes), self.damaged(name, WRONG_SIZE));
                Ok(Some(Cipher::new(&key, Path::from(name).as_ref(), &header)))
            }
            (_, Some(header)) => bail!(KeyError(format!(
                "{} was encrypted with the data key {}, which {} does not hold: the key object was lost or replaced, or \
                 the object comes from another storage",
                self.raw.path_of(name),
                header.key,
                self.raw.path_of(FOLDER)
            ))),
        }
    }

    /// Returns the cipher for an object of a storage with keys, or `None` if the object does not exist.
    async fn read_header(&self, name: &str) -> anyhow::Result<Option<Cipher>> {
        let Some(start) = self.raw.read_piece(name, 0..HEADER_BYTES).await? else { return Ok(None) };
        self.cipher_of(name, &start.data, start.object_bytes).await
    }

    async fn read_chunks(&self, name: &str, cipher: &Cipher, range: Range<u64>) -> anyhow::Result<Option<Bytes>> {
        let Some(piece) = self.raw.read_piece(name, cipher.stored_range(&range)).await? else { return Ok(None) };
        self.decrypt(name, cipher, &range, &piece.data).map(Some)
    }

    fn decrypt(&self, name: &str, cipher: &Cipher, range: &Range<u64>, stored: &[u8]) -> anyhow::Result<Bytes> {
        compute(stored.len(), || cipher.decrypt(range, stored)).ok_or_else(|| self.damaged(name, NOT_AUTHENTIC).into())
    }

    fn damaged(&self, name: &str, why: &'static str) -> Damaged {
        Damaged { object: self.raw.path_of(name), why }
    }
}

fn encrypt(key: Option<&Key>, name: &str, data: Bytes) -> anyhow::Result<Bytes> {
    let Some(key) = key else { return Ok(data) };
    compute(data.len(), || cipher::encrypt(key, Path::from(name).as_ref(), &data))
}

fn compute<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    match bytes <= INLINE_BYTES_MAX {
        true => work(),
        false => blocking::in_place(work),
    }
}

/// An object that is being written.
pub struct Upload<'s> {
    storage: &'s Storage,
    name: &'s str,
    key: Option<Key>,
    raw: RawUpload<'s>,
    encryptor: Option<Encryptor>,
}

impl Upload<'_> {
    pub async fn write(&mut self, data: Bytes) -> anyhow::Result<()> {
        let stored = match &mut self.encryptor {
            Some(encryptor) => compute(data.len(), || encryptor.push(&data))?,
            None => data,
        };
        self.raw.write(stored).await
    }

    pub async fn finish(mut self) -> anyhow::Result<()> {
        if self.encryptor.as_ref().is_some_and(|encryptor| !encryptor.is_finished()) {
            // An empty object has a header and a chunk too.
            self.write(Bytes::new()).await?;
        }
        if self.encryptor.as_ref().is_some_and(|encryptor| !encryptor.is_finished()) {
            self.abort().await;
            bail!("an object is smaller than announced");
        }
        self.raw.finish().await?;
        self.storage.confirm_key(self.name, self.key).await
    }

    pub async fn abort(self) {
        self.raw.abort().await;
    }
}
