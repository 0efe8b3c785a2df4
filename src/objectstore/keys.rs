//! Keys, and the files in which operators keep them.
//!
//! No message of this module quotes a file's contents, which may be a key with a typing mistake.

use std::fmt;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use everstep_base::config::at_home;
use everstep_base::config::file::decode;
use fs_err::os::unix::fs::OpenOptionsExt;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

use super::KeyError;

pub(super) const KEY_BYTES: usize = 32;
pub(super) const KEY_ID_BYTES: usize = 8;
/// Maximum number of key files, and of keys that open one storage.
pub(super) const KEYS_MAX: usize = 16;
const FILE_BYTES_MAX: u64 = 16 << 10;
const EXPECTED: &str =
    "a key is 32 random bytes, written as 64 hex digits or in base64; `everstep encryption new-key` makes one";

/// A secret key: that of a key file, or a storage's data key.
#[derive(Clone)]
pub struct Key {
    pub(super) secret: [u8; KEY_BYTES],
    id: KeyId,
}

/// A key's public name. It is derived from the key, and reveals nothing of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub(super) [u8; KEY_ID_BYTES]);

/// The keys with which a storage is opened. Without any, the storage is plain.
#[derive(Debug, Clone, Default)]
pub struct Keys(Arc<Vec<Key>>);

pub(super) fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| anyhow!("the system gives no random numbers"))?;
    Ok(bytes)
}

impl Key {
    pub(super) fn new(secret: [u8; KEY_BYTES]) -> Self {
        let derived = derive(&secret, b"everstep key id", &[]);
        Self { secret, id: KeyId(std::array::from_fn(|at| derived[at])) }
    }

    pub(super) fn generate() -> anyhow::Result<Self> {
        Ok(Self::new(random()?))
    }

    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Writes a new key to a file that only its owner can read. Fails if the file exists.
    pub fn create_file(path: &Path) -> anyhow::Result<Self> {
        let (key, path) = (Self::generate()?, std::path::absolute(at_home(path.into())?)?);
        let mut file = match fs_err::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                bail!("{} exists, and may be the only copy of a key: choose another name", path.display())
            }
            opened => opened?,
        };
        file.write_all(format!("{}\n", hex::encode(key.secret)).as_bytes())?;
        file.sync_all()?;
        if let Some(folder) = path.parent() {
            fs_err::File::open(folder)?.sync_all()?;
        }
        Ok(key)
    }

    /// Reads a key file. Every failure is a [`KeyError`].
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        if Self::parse(path.as_os_str().as_encoded_bytes()).is_ok() && !path.exists() {
            bail!(KeyError("a key was given in place of a key file: save it in a file, and name that".into()));
        }
        let read = || {
            let mut bytes = Vec::new();
            fs_err::File::open(at_home(path.into())?)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            Self::parse(&bytes).with_context(|| path.display().to_string())
        };
        read().map_err(|error| KeyError(format!("cannot read a key file: {error:#}")).into())
    }

    /// Accepts what editors, shells and secret stores add to a key: a byte-order mark, UTF-16, spaces, line breaks, quotes,
    /// and comments after `#`.
    pub(super) fn parse(file: &[u8]) -> anyhow::Result<Self> {
        ensure!(file.len() as u64 <= FILE_BYTES_MAX, "it is too large: {EXPECTED}");
        // Only a comment can have other characters than ASCII, so its encoding does not matter.
        let text = decode(file).unwrap_or_else(|_| String::from_utf8_lossy(file).into());
        let lines = text.split(['\n', '\r']).map(|line| line.split('#').next().unwrap_or_default());
        let is_visible = |found: &char| !found.is_whitespace() && !['\u{feff}', '\u{200b}', '\u{1a}'].contains(found);
        let text: String = lines.flat_map(str::chars).filter(is_visible).collect();
        let text = text.trim_matches(['"', '\'']);
        ensure!(!text.is_empty(), "it is empty: {EXPECTED}");
        let decoded = match text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true if text.len() != 2 * KEY_BYTES => bail!("it has {} hex digits: {EXPECTED}", text.len()),
            true => hex::decode(text).ok(),
            false => base64::engine::general_purpose::STANDARD.decode(text).ok(),
        };
        let secret = decoded.and_then(|bytes| bytes.try_into().ok());
        secret.map(Self::new).with_context(|| format!("it does not hold exactly one key: {EXPECTED}"))
    }
}

/// Derives a key with HKDF-SHA256.
pub(super) fn derive(secret: &[u8; KEY_BYTES], salt: &[u8], info: &[&[u8]]) -> [u8; KEY_BYTES] {
    let (extracted, mut derived) = (Salt::new(HKDF_SHA256, salt).extract(secret), [0; KEY_BYTES]);
    let expanded = extracted.expand(info, HKDF_SHA256).and_then(|expanded| expanded.fill(&mut derived));
    expanded.expect("a key is as long as a hash");
    derived
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.id)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for KeyId {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let bytes = hex::decode(text.trim()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).context("a key's id has 16 hex digits")
    }
}

impl Keys {
    /// Reads key files. No files mean no encryption.
    pub fn read(files: &[PathBuf]) -> anyhow::Result<Self> {
        ensure!(files.len() <= KEYS_MAX, KeyError(format!("there are more than {KEYS_MAX} key files")));
        files.iter().map(|file| Key::read(file)).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Key> {
        self.0.iter()
    }
}

impl FromIterator<Key> for Keys {
    fn from_iter<I: IntoIterator<Item = Key>>(keys: I) -> Self {
        Self(Arc::new(keys.into_iter().collect()))
    }
}
