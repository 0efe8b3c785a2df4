//! Decides whether a storage's keys fit its contents, and keeps its data key.
//!
//! | the storage has | without keys | with keys |
//! |---|---|---|
//! | a key object | refused | encrypted, if one of the keys opens it |
//! | no data | plain | the first write creates the key object |
//! | plain data | plain | refused |
//! | encrypted data, but no key object | refused | refused, unless a writer still knows the data key |
//!
//! Readers trust an earlier check, because each object's header names its data key. Writers check again every few seconds,
//! so that they do not fill a storage that has lost its key object, or has got another one. They do so at once
//! if another folder is mounted in its place.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cipher::{HEADER_BYTES, Header};
use super::key_object::{self, FOLDER, KeyObject};
use super::keys::{Key, KeyId, Keys};
use super::{KeyError, RawStorage};

/// For this long after a check, objects are written and deleted without another one.
pub(super) const TRUSTED_FOR: Duration = Duration::from_secs(10);
/// Number of objects whose headers show whether a storage without a key object has encrypted data.
const SAMPLES_MAX: usize = 8;
/// Number of objects that are listed in each folder at the top, to find those samples.
const LISTED_MAX: usize = 1000;

/// A storage that fits its keys.
#[derive(Clone)]
pub(super) enum State {
    /// It has neither a key object nor data.
    Empty,
    Plain,
    /// It has this data key.
    Encrypted(Key),
}

impl State {
    pub(super) fn into_data_key(self) -> Option<Key> {
        match self {
            Self::Encrypted(key) => Some(key),
            Self::Empty | Self::Plain => None,
        }
    }
}

/// What the samples of a storage's data show.
#[derive(Clone, Copy, PartialEq)]
enum Contents {
    Nothing,
    Plain,
    Encrypted(KeyId),
}

pub(super) struct Guard {
    pub(super) keys: Keys,
    pub(super) is_data: fn(&str) -> bool,
    /// The result of the last check that has succeeded, and its time. The time is `None` if a later check has failed.
    known: Mutex<Option<(State, Option<Instant>)>>,
    /// The generation of the folder when that check began.
    generation: AtomicU64,
    /// Locked while the key object is created.
    creating: tokio::sync::Mutex<()>,
}

impl Guard {
    pub(super) fn new(keys: Keys, is_data: fn(&str) -> bool) -> Self {
        Self {
            keys,
            is_data,
            known: Mutex::default(),
            generation: AtomicU64::default(),
            creating: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn for_reading(&self, raw: &RawStorage) -> anyhow::Result<State> {
        let known = self.known.lock().clone();
        match known {
            Some((state @ State::Encrypted(_), _) | (state @ State::Plain, Some(_))) => Ok(state),
            Some((State::Empty, time)) if self.keys.is_empty() && is_recent(time) => Ok(State::Empty),
            _ => self.check(raw, false).await,
        }
    }

    /// With `may_create`, the result is never `Empty` if there are keys.
    pub(super) async fn for_changing(&self, raw: &RawStorage, may_create: bool) -> anyhow::Result<State> {
        let is_same = raw.folder_generation().await? == self.generation.load(Ordering::Acquire);
        let known = self.known.lock().clone();
        match known {
            Some((state @ (State::Plain | State::Encrypted(_)), time)) if is_same && is_recent(time) => Ok(state),
            _ => self.check(raw, may_create).await,
        }
    }

    /// Looks at the storage, whatever is known of it.
    pub(super) async fn check(&self, raw: &RawStorage, may_create: bool) -> anyhow::Result<State> {
        let (begun, before) = (Instant::now(), self.known.lock().clone().map(|(state, _)| state));
        // A folder that is gone reads as an empty one.
        let generation = raw.folder_generation().await.unwrap_or_default();
        let found = Box::pin(self.look(raw, before, may_create)).await;
        let mut known = self.known.lock();
        match (&found, &mut *known) {
            // The data key outlasts an emptied storage, so that objects which are still on their way stay readable.
            (Ok(State::Empty), Some((State::Encrypted(_), time))) | (Err(_), Some((_, time))) => *time = None,
            (Ok(state), known) => *known = Some((state.clone(), Some(begun))),
            (Err(_), None) => {}
        }
        self.generation.store(generation, Ordering::Release);
        found
    }

    pub(super) async fn look(
        &self,
        raw: &RawStorage,
        before: Option<State>,
        may_create: bool,
    ) -> anyhow::Result<State> {
        let was_plain = matches!(before, Some(State::Plain));
        let known_key = before.and_then(State::into_data_key);
        let open = |object: KeyObject| match known_key.clone().filter(|key| key.id() == object.data_key) {
            // A node whose key was removed too early goes on until it restarts.
            Some(key) => Ok(State::Encrypted(key)),
            None => object.open(&self.keys, raw).map(State::Encrypted),
        };
        if let Some(object) = KeyObject::newest(raw).await? {
            return open(object);
        }
        let contents = match self.keys.is_empty() {
            true if was_plain => Contents::Plain,
            // A plain storage may be shared with files that this user cannot read.
            true => self.sample(raw).await.unwrap_or(Contents::Plain),
            false => self.sample(raw).await?,
        };
        let is_own = known_key.as_ref().is_some_and(|key| contents == Contents::Encrypted(key.id()));
        if may_create && !self.keys.is_empty() && (contents == Contents::Nothing || is_own) {
            return open(self.create(raw, known_key.as_ref()).await?);
        }
        match contents {
            Contents::Nothing => return Ok(State::Empty),
            Contents::Plain if self.keys.is_empty() => return Ok(State::Plain),
            Contents::Plain | Contents::Encrypted(_) => {}
        }
        // Another writer may have created the key object, and then the sampled data, since the first look.
        match KeyObject::newest(raw).await? {
            Some(object) => open(object),
            None if contents == Contents::Plain => Err(has_plain_data(raw)),
            None => bail!(KeyError(format!(
                "{raw} has encrypted data, but its key object in {} is missing: put a copy back",
                raw.path_of(FOLDER)
            ))),
        }
    }

    /// Creates the key object, unless another writer does. Returns the one that counts.
    async fn create(&self, raw: &RawStorage, known_key: Option<&Key>) -> anyhow::Result<KeyObject> {
        let _creating = self.creating.lock().await;
        if let Some(object) = KeyObject::newest(raw).await? {
            return Ok(object);
        }
        key_object::require_conditions(raw).await?;
        let data_key = known_key.cloned().map_or_else(Key::generate, Ok)?;
        let created = KeyObject::new(&data_key, &self.keys)?.create(raw).await;
        if created.context("cannot create the key object")? && known_key.is_some() {
            tracing::warn!(
                folder = raw.path_of(FOLDER),
                "the storage has lost its key object; it is written again, with the same data key, for this node's keys only"
            );
        }
        KeyObject::newest(raw).await?.with_context(|| format!("{} was written, but is not there", raw.path_of(FOLDER)))
    }

    async fn sample(&self, raw: &RawStorage) -> anyhow::Result<Contents> {
        // File systems and file managers put these into a folder that a user takes for empty.
        let counts =
            |name: &String| !name.starts_with('.') && name != "lost+found" && name != FOLDER && (self.is_data)(name);
        let (folders, objects) = raw.entries("").await?;
        let mut names = Vec::new();
        for folder in folders.into_iter().filter(counts) {
            let listed = raw.list_some(&folder, "", LISTED_MAX).await?;
            names.extend(listed.iter().map(|object| format!("{folder}/{}", object.name)).filter(counts));
            if names.len() >= SAMPLES_MAX {
                break;
            }
        }
        let mut contents = Contents::Nothing;
        for name in names.into_iter().chain(objects.into_iter().filter(counts)).take(SAMPLES_MAX).collect::<Vec<_>>() {
            let Some(start) = raw.read_piece(&name, 0..HEADER_BYTES).await? else { continue };
            match Header::decode(&start.data) {
                Some(header) => return Ok(Contents::Encrypted(header.key)),
                None => contents = Contents::Plain,
            }
        }
        Ok(contents)
    }
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.elapsed() < TRUSTED_FOR)
}

pub(super) fn has_plain_data(raw: &RawStorage) -> anyhow::Error {
    KeyError(format!(
        "{raw} has unencrypted data, but a key file was given: read it without a key, and encrypt into an empty location"
    ))
    .into()
}
