//! The objects of a local folder or an S3-compatible bucket, exactly as they are stored. Every request has a timeout.

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use chrono::{DateTime, TimeDelta, Utc};
use everstep_base::blocking;
use everstep_base::storage_location::StorageLocation;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, WriteMultipart};
use parking_lot::Mutex;

use super::bucket;
use super::outage::{self, Outage};

/// Size of the parts in which large objects are sent and read.
pub(super) const PART_BYTES: u64 = 8 << 20;
/// Maximum number of an object's parts that are transferred concurrently.
pub(super) const PARTS_MAX: usize = 4;
/// Largest object that is read into memory with a single request.
pub(super) const OBJECT_BYTES_MAX: u64 = 128 << 20;
/// Timeout of one storage request, including its retries. The `http` module gives up sooner on a silent server.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The error of a request that has timed out, or met an overloaded server. It says nothing about what the storage has.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Inconclusive(pub String);

/// A storage without encryption and without any check of keys.
pub struct RawStorage {
    /// The folder, or the whole bucket.
    top: Arc<dyn ObjectStore>,
    prefix: String,
    /// The objects below the prefix, from the first request on.
    store: OnceLock<Arc<dyn ObjectStore>>,
    location: String,
    /// The local directory; `None` for a bucket.
    folder: Option<PathBuf>,
    /// The folder's device and inode at the latest look, and how often they have changed.
    identity: Mutex<((u64, u64), u64)>,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
}

/// A listed object. Its name is relative to the listed folder.
pub struct Object {
    pub name: String,
    /// The size of the contents. An encrypted storage assumes that the object is encrypted.
    pub bytes: u64,
    /// The size in the storage, which is also that of the contents after `write_plain`.
    pub stored_bytes: u64,
    pub modified: DateTime<Utc>,
}

/// Some bytes of an object.
pub(super) struct Piece {
    pub(super) data: Bytes,
    pub(super) object_bytes: u64,
}

impl fmt::Display for RawStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl RawStorage {
    pub(super) fn open(location: &str) -> anyhow::Result<Self> {
        if let StorageLocation::Folder(folder) = location.parse()? {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder);
            created.with_context(|| format!("cannot create {}", folder.display()))?;
        }
        Self::open_existing(location)
    }

    pub(super) fn open_existing(location: &str) -> anyhow::Result<Self> {
        match location.parse()? {
            StorageLocation::Bucket { name, prefix } => {
                Ok(Self::in_bucket(bucket::connect(&name).map_err(explain)?, prefix, location))
            }
            StorageLocation::Folder(folder) => {
                ensure!(!matches!(folder.try_exists(), Ok(false)), "there is no folder {}", folder.display());
                ensure!(fs_err::metadata(&folder)?.is_dir(), "{} is not a folder", folder.display());
                let store = Arc::new(LocalFileSystem::new_with_prefix(&folder)?.with_fsync(true));
                Ok(Self::new(store, location, Some(folder)))
            }
        }
    }

    pub(super) fn in_bucket(bucket: Arc<dyn ObjectStore>, prefix: String, location: &str) -> Self {
        Self { prefix, store: OnceLock::new(), ..Self::new(bucket, location, None) }
    }

    pub(super) fn new(store: Arc<dyn ObjectStore>, location: &str, folder: Option<PathBuf>) -> Self {
        let (prefix, identity, read_bytes, written_bytes) = Default::default();
        let (top, store) = (store.clone(), store.into());
        Self { top, prefix, store, location: location.into(), folder, identity, read_bytes, written_bytes }
    }

    async fn store(&self) -> anyhow::Result<&dyn ObjectStore> {
        if let Some(store) = self.store.get() {
            return Ok(store.as_ref());
        }
        // Each caller looks by itself, so that one with a deadline does not queue behind a patient one.
        let found = self.call("", Box::pin(bucket::below(&self.top, &self.prefix))).await?;
        Ok(self.store.get_or_init(|| found).as_ref())
    }

    pub(super) fn check(location: &str) -> anyhow::Result<()> {
        match location.parse()? {
            StorageLocation::Folder(folder) if matches!(folder.try_exists(), Ok(false)) => Ok(()),
            StorageLocation::Folder(_) | StorageLocation::Bucket { .. } => Self::open_existing(location).map(|_| ()),
        }
    }

    pub(super) fn transferred(&self) -> (u64, u64) {
        (self.read_bytes.load(Ordering::Relaxed), self.written_bytes.load(Ordering::Relaxed))
    }

    /// Lists all objects below a folder.
    pub async fn list(&self, folder: &str) -> anyhow::Result<Vec<Object>> {
        self.list_from(folder, "").await
    }

    /// Lists the objects below a folder whose names sort after `offset`.
    pub async fn list_from(&self, folder: &str, offset: &str) -> anyhow::Result<Vec<Object>> {
        self.list_some(folder, offset, usize::MAX).await
    }

    /// Like `list_from`, but stops after `count` objects.
    pub(super) async fn list_some(&self, folder: &str, offset: &str, count: usize) -> anyhow::Result<Vec<Object>> {
        let (store, prefix, mut objects) = (self.store().await?, Path::from(folder), Vec::new());
        let listed = match offset {
            "" => store.list(Some(&prefix)),
            _ => store.list_with_offset(Some(&prefix), &Path::from(format!("{folder}/{offset}"))),
        };
        let mut listed = listed.take(count);
        while let Some(found) = self.call(folder, listed.try_next()).await? {
            let Some(parts) = found.location.prefix_match(&prefix) else { continue };
            let name = parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/");
            objects.push(Object { name, bytes: found.size, stored_bytes: found.size, modified: found.last_modified });
        }
        Ok(objects)
    }

    /// Lists the names of the folders at the top.
    pub async fn folders(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.entries("").await?.0)
    }

    /// Lists the names of the folders, and of the objects, that are directly in a folder.
    pub(super) async fn entries(&self, folder: &str) -> anyhow::Result<(Vec<String>, Vec<String>)> {
        let prefix = (!folder.is_empty()).then(|| Path::from(folder));
        let found = self.call(folder, self.store().await?.list_with_delimiter(prefix.as_ref())).await?;
        let name = |path: &Path| path.filename().map(str::to_owned);
        let objects = found.objects.iter().filter_map(|object| name(&object.location));
        Ok((found.common_prefixes.iter().filter_map(name).collect(), objects.collect()))
    }

    /// Reads an object into memory. Returns `None` if it does not exist or is larger than `OBJECT_BYTES_MAX`.
    pub async fn read(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.read_at_most(name, OBJECT_BYTES_MAX).await
    }

    pub(super) async fn read_at_most(&self, name: &str, bytes_max: u64) -> anyhow::Result<Option<Bytes>> {
        let store = self.store().await?;
        let object = async {
            let found = store.get(&Path::from(name)).await?;
            match found.meta.size <= bytes_max {
                true => found.bytes().await.map(Some),
                false => Ok(None),
            }
        };
        self.call_to_read(name, object).await
    }

    /// Reads as much of a range, which must not be empty, as the object has. Returns `None` if the object does not exist.
    pub(super) async fn read_piece(&self, name: &str, range: Range<u64>) -> anyhow::Result<Option<Piece>> {
        let (store, path, start, mut object_bytes) = (self.store().await?, Path::from(name), range.start, 0);
        let piece = async {
            let options = object_store::GetOptions { range: Some(range.into()), ..Default::default() };
            let error = match store.get_opts(&path, options).await {
                Ok(found) => {
                    object_bytes = found.meta.size;
                    return found.bytes().await.map(Some);
                }
                Err(error) => error,
            };
            // A range that begins at or after the object's end has no error variant of its own.
            let is_answer = Outage::behind(&error).is_none() && !has_cause(&error, is_timeout);
            if !matches!(error, object_store::Error::Generic { .. }) || !is_answer {
                return Err(error);
            }
            object_bytes = size_of(store, &path).await?;
            (object_bytes <= start).then(Bytes::new).map(Some).ok_or(error)
        };
        let data = self.call_to_read(name, piece).await?;
        Ok(data.map(|data| Piece { data, object_bytes }))
    }

    /// Reads an object of a known size in parts. A part is `None` if the object does not exist or has another size.
    pub(super) fn read_parts<'s>(
        &'s self,
        name: &'s str,
        bytes: u64,
    ) -> impl Stream<Item = anyhow::Result<Option<Bytes>>> + Send + 's {
        let read = move |start: u64| async move {
            let store = self.store().await?;
            let part = async move {
                // Some S3-compatible servers mishandle range requests, so small objects are read without a range.
                let range = (bytes > PART_BYTES).then(|| (start..bytes.min(start + PART_BYTES)).into());
                let options = object_store::GetOptions { range, ..Default::default() };
                let path = Path::from(name);
                if start == 0 && options.range.is_some() && size_of(store, &path).await? != bytes {
                    return Ok(None);
                }
                let found = store.get_opts(&path, options).await?;
                match found.meta.size == bytes {
                    true => found.bytes().await.map(Some),
                    false => Ok(None),
                }
            };
            self.call_to_read(name, part).await
        };
        stream::iter((0..bytes.max(1)).step_by(PART_BYTES as usize)).map(read).buffered(PARTS_MAX)
    }

    pub async fn write(&self, name: &str, data: Bytes) -> anyhow::Result<()> {
        let bytes = data.len() as u64;
        self.folder_generation().await?;
        self.call(name, self.store().await?.put(&Path::from(name), data.into())).await?;
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Writes an object unless it exists. Returns the contents that it has afterwards.
    pub async fn write_once(&self, name: &str, data: Bytes) -> anyhow::Result<Bytes> {
        if let Some(found) = self.read(name).await? {
            return Ok(found);
        }
        self.create(name, data).await?;
        self.read(name).await?.with_context(|| format!("{self}/{name} was written, but is not there"))
    }

    /// Writes an object with the condition that it does not exist. Returns false if the storage says that it does.
    pub async fn create(&self, name: &str, data: Bytes) -> anyhow::Result<bool> {
        self.folder_generation().await?;
        let store = self.store().await?;
        let created = async {
            match store.put_opts(&Path::from(name), data.into(), PutMode::Create.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                written => written.map(|_| true),
            }
        };
        self.call(name, created).await
    }

    /// Returns whether an object exists, whatever its contents.
    pub async fn has(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self.read_piece(name, 0..1).await?.is_some())
    }

    pub(super) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    pub(super) fn absolute_location(&self) -> anyhow::Result<String> {
        match &self.folder {
            Some(folder) => Ok(std::path::absolute(folder)?.display().to_string()),
            None => Ok(self.location.clone()),
        }
    }

    /// Starts uploading an object of a known size. The object becomes visible only when the upload is finished.
    pub(super) async fn upload<'s>(&'s self, name: &'s str, bytes: u64) -> anyhow::Result<RawUpload<'s>> {
        let mut parts = None;
        if bytes > PART_BYTES {
            self.folder_generation().await?;
            let upload = self.call(name, self.store().await?.put_multipart(&Path::from(name))).await?;
            parts = Some(WriteMultipart::new_with_chunk_size(upload, PART_BYTES as usize));
        }
        Ok(RawUpload { storage: self, name, parts, whole: Vec::new() })
    }

    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let store = self.store().await?;
        let deleted = async { store.delete(&Path::from(name)).await.map(|()| None) };
        self.call_to_read(name, deleted).await.map(|_| ())
    }

    /// Deletes the temporary files that interrupted uploads have left in a folder. In a bucket, a lifecycle rule must
    /// do this.
    ///
    /// Returns the files that are younger than `age`, with the times of their last change. They may be in use: a writer whose
    /// file is deleted would publish the half-written file of the next writer, which gets the same name.
    pub fn delete_unfinished(&self, folder: &str, age: TimeDelta) -> anyhow::Result<Vec<(PathBuf, DateTime<Utc>)>> {
        let Some(top) = &self.folder else { return Ok(Vec::new()) };
        blocking::in_place(|| {
            let (entries, mut young) = (fs_err::read_dir(top.join(folder)).into_iter().flatten().flatten(), Vec::new());
            for entry in entries.filter(|entry| entry.file_name().to_string_lossy().contains('#')) {
                match entry.metadata().and_then(|file| file.modified()).map(DateTime::<Utc>::from) {
                    Ok(changed) if Utc::now() - changed >= age => fs_err::remove_file(entry.path())?,
                    changed => young.extend(changed.ok().map(|changed| (entry.path(), changed))),
                }
            }
            Ok(young)
        })
    }

    /// Removes a local directory after its objects were deleted. Buckets have no directories to remove.
    pub fn delete_folder(&self, name: &str) -> anyhow::Result<()> {
        let Some(folder) = self.folder.as_ref().map(|top| top.join(name)).filter(|it| it.exists()) else {
            return Ok(());
        };
        Ok(blocking::in_place(|| fs_err::remove_dir_all(folder))?)
    }

    /// Returns a number that grows when another folder takes this one's place, as by a mount. Fails if the folder is gone, because a
    /// write would create it, although it may only be unmounted.
    pub async fn folder_generation(&self) -> anyhow::Result<u64> {
        let Some(folder) = &self.folder else { return Ok(0) };
        let found = match self.call("", async { Ok(tokio::fs::metadata(folder).await) }).await? {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                bail!("the folder {} is gone: mount it, or create it anew", folder.display())
            }
            found => found.with_context(|| folder.display().to_string())?,
        };
        let (found, mut identity) = ((found.dev(), found.ino()), self.identity.lock());
        *identity = (found, identity.1 + u64::from(identity.0 != found));
        Ok(identity.1)
    }

    async fn call<T>(&self, name: &str, call: impl Future<Output = object_store::Result<T>>) -> anyhow::Result<T> {
        let answer = tokio::time::timeout(CALL_TIMEOUT, call).await;
        let answer =
            answer.map_err(|_| anyhow!(Inconclusive(format!("no answer within {} s", CALL_TIMEOUT.as_secs()))));
        let answer = answer.and_then(|answer| answer.map_err(explain));
        answer.with_context(|| self.path_of(name))
    }

    /// Returns an object's full name, for messages.
    pub(super) fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.location.trim_end_matches('/'))
    }

    /// Like `call`, but a missing object is no error. Of a bucket's 404s, `outage` lets only its own "no such key" through.
    async fn call_to_read(
        &self,
        name: &str,
        call: impl Future<Output = object_store::Result<Option<Bytes>>>,
    ) -> anyhow::Result<Option<Bytes>> {
        let call = async {
            match call.await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                answer => answer,
            }
        };
        let data = self.call(name, call).await?;
        self.read_bytes.fetch_add(data.as_ref().map_or(0, |data| data.len() as u64), Ordering::Relaxed);
        Ok(data)
    }
}

/// Returns an object's size. The answer to HEAD has no body, so only GET tells a missing object from a gateway's 404 page.
async fn size_of(store: &dyn ObjectStore, path: &Path) -> object_store::Result<u64> {
    match store.head(path).await {
        Err(object_store::Error::NotFound { .. }) => Ok(store.get(path).await?.meta.size),
        found => Ok(found?.size),
    }
}

/// Shortens a storage error to its root cause, or to the message and code in an S3 XML error response.
fn explain(error: object_store::Error) -> anyhow::Error {
    let is_inconclusive = match Outage::behind(&error) {
        Some(outage) => outage.kind == outage::Kind::Unanswered,
        None => {
            // "Not found" and "forbidden" have variants of their own.
            let is_unspecific = matches!(error, object_store::Error::Generic { store: "S3", .. });
            has_cause(&error, is_timeout) || is_unspecific && !has_cause(&error, is_unreachable)
        }
    };
    let cause = anyhow::Error::from(error).root_cause().to_string();
    let text = outage::error_in(&cause).unwrap_or(cause);
    if is_inconclusive { Inconclusive(text).into() } else { anyhow!(text) }
}

type Cause = dyn std::error::Error + 'static;

fn has_cause(error: &Cause, test: fn(&Cause) -> bool) -> bool {
    std::iter::successors(Some(error), |cause| cause.source()).any(test)
}

fn is_timeout(error: &Cause) -> bool {
    error.downcast_ref::<HttpError>().is_some_and(|error| error.kind() == HttpErrorKind::Timeout)
        || error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::TimedOut)
}

fn is_unreachable(error: &Cause) -> bool {
    error.downcast_ref::<HttpError>().is_some_and(|error| error.kind() == HttpErrorKind::Connect)
}

/// An object that is being written.
pub(super) struct RawUpload<'s> {
    storage: &'s RawStorage,
    name: &'s str,
    /// The multipart upload; `None` for a small object, which is buffered in `whole`.
    parts: Option<WriteMultipart>,
    whole: Vec<u8>,
}

impl RawUpload<'_> {
    pub(super) async fn write(&mut self, data: Bytes) -> anyhow::Result<()> {
        let Some(parts) = &mut self.parts else {
            self.whole.extend_from_slice(&data);
            return Ok(());
        };
        self.storage.call(self.name, parts.wait_for_capacity(PARTS_MAX)).await?;
        self.storage.written_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        parts.put(data);
        Ok(())
    }

    pub(super) async fn finish(self) -> anyhow::Result<()> {
        match self.parts {
            Some(parts) => self.storage.call(self.name, parts.finish()).await.map(|_| ()),
            None => self.storage.write(self.name, self.whole.into()).await,
        }
    }

    pub(super) async fn abort(self) {
        let Some(parts) = self.parts else { return };
        if let Err(error) = self.storage.call(self.name, parts.abort()).await {
            tracing::debug!(%error, "cannot remove the parts of an upload");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_creates_a_folder_and_mistyped_buckets_are_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let folder = directory.path().join("new");
        let location = folder.to_string_lossy();
        assert!(
            RawStorage::open_existing(&location).is_err() && RawStorage::check(&location).is_ok() && !folder.exists()
        );
        RawStorage::open(&location).expect("it is created");
        let mode = fs_err::metadata(&folder).expect("it exists").mode();
        assert_eq!(mode & 0o777, 0o700);
        for location in ["s3:/bucket/x", "S3:bucket", "s3://", "gs://bucket", ""] {
            assert!(RawStorage::check(location).is_err(), "{location}");
        }
    }
}
