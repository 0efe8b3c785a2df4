//! Loads the public keys that verify JWTs from JSON Web Key Set files and URLs. Each source is reloaded independently,
//! and keeps its last good keys while it is unreachable.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::config::file::decode;
use everstep_base::config::{Auth, at_home};
use everstep_base::telemetry::throttle::Throttle;
use futures::future::join_all;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::https::Https;

const READ_INTERVAL: Duration = Duration::from_secs(300);
/// Interval between reads of a key source after a failed read.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between two reads of a key source, however many tokens with unknown keys arrive.
const READ_INTERVAL_MIN: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct SigningKey {
    /// The key id (`kid`) by which tokens name this key. A key without an id is tried for every token.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    pub(super) key: DecodingKey,
}

pub(super) struct KeySets {
    https: Https,
    sources: Vec<Source>,
    /// Incremented whenever keys are replaced, which invalidates the cache of verified tokens.
    version: AtomicU64,
    warnings: Throttle,
}

struct Source {
    location: String,
    state: watch::Sender<State>,
    /// Wakes the source's reload loop ahead of schedule.
    wanted: Notify,
}

#[derive(Default)]
struct State {
    keys: Vec<SigningKey>,
    /// Start time of the source's last finished read.
    read_at: Option<Instant>,
    /// The error of the source's last read, if it failed.
    failure: Option<String>,
}

impl KeySets {
    pub(super) fn new(settings: &Auth) -> Self {
        let source = |location: &String| Source {
            location: location.clone(),
            state: watch::Sender::new(State::default()),
            wanted: Notify::new(),
        };
        Self {
            https: Https::new(settings),
            sources: settings.token_keys.iter().map(source).collect(),
            version: AtomicU64::new(0),
            warnings: Throttle::new(WARNING_INTERVAL),
        }
    }

    /// Reloads the key sources periodically, and whenever [`Self::refresh`] asks for it.
    pub(super) async fn keep_current(&self) {
        join_all(self.sources.iter().map(|source| self.follow(source))).await;
    }

    async fn follow(&self, source: &Source) {
        loop {
            let begun = Instant::now();
            let read = read(&self.https, &source.location).await;
            let interval = if read.is_ok() { READ_INTERVAL } else { RETRY_INTERVAL };
            self.record(source, begun, read);
            sleep(READ_INTERVAL_MIN).await;
            timeout(interval - READ_INTERVAL_MIN, source.wanted.notified()).await.ok();
        }
    }

    fn record(&self, source: &Source, begun: Instant, read: anyhow::Result<Vec<SigningKey>>) {
        let failure = read.as_ref().err().map(|error| format!("{error:#}"));
        match &failure {
            Some(failure) if self.warnings.admit(&source.location).is_some() => tracing::warn!("{failure}"),
            None if source.state.borrow().failure.is_some() => {
                tracing::info!(source = source.location, "the keys of tokens can be read again");
            }
            _ => {}
        }
        source.state.send_modify(|state| {
            (state.read_at, state.failure) = (Some(begun), failure);
            if let Ok(keys) = read {
                state.keys = keys;
                self.version.fetch_add(1, Ordering::SeqCst);
            }
        });
    }

    /// Asks every key source to reload, and waits for reads that began after this call. The caller must apply a
    /// timeout.
    pub(super) async fn refresh(&self) {
        let asked = Some(Instant::now());
        let waits = self.sources.iter().map(|source| async move {
            let mut state = source.state.subscribe();
            source.wanted.notify_one();
            drop(state.wait_for(|state| state.read_at >= asked).await);
        });
        join_all(waits).await;
    }

    /// Returns the keys that `fits` selects.
    pub(super) fn select(&self, fits: impl Fn(&SigningKey) -> bool) -> Vec<SigningKey> {
        let mut keys = Vec::new();
        for source in &self.sources {
            keys.extend(source.state.borrow().keys.iter().filter(|key| fits(key)).cloned());
        }
        keys
    }

    /// Returns the error of a source whose last read has failed.
    pub(super) fn failure(&self) -> Option<String> {
        self.sources.iter().find_map(|source| source.state.borrow().failure.clone())
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// Replaces the keys of the first source.
    #[cfg(test)]
    pub(super) fn set(&self, keys: Vec<SigningKey>) {
        self.record(&self.sources[0], Instant::now(), Ok(keys));
    }
}

pub(super) fn is_url(location: &str) -> bool {
    location.contains("://")
}

async fn read(https: &Https, location: &str) -> anyhow::Result<Vec<SigningKey>> {
    match is_url(location) {
        true => https.get(location).await.and_then(|content| parse(&content)).with_context(|| failed(location)),
        false => read_file(location),
    }
}

pub(super) fn read_file(location: &str) -> anyhow::Result<Vec<SigningKey>> {
    at_home(location.into()).and_then(|path| parse(&fs_err::read(path)?)).with_context(|| failed(location))
}

fn failed(location: &str) -> String {
    format!("cannot read the keys of tokens from {location}")
}

fn parse(content: &[u8]) -> anyhow::Result<Vec<SigningKey>> {
    let text = decode(content)?;
    let set = serde_json::from_str::<JwkSet>(text.trim_start_matches('\u{feff}'));
    let usable: Vec<_> = set.context("this is not a JSON Web Key Set")?.keys.iter().filter_map(signing_key).collect();
    ensure!(!usable.is_empty(), "it has no key for RS256, ES256 or EdDSA");
    Ok(usable)
}

/// Converts a JWK to a verification key. Returns `None` for encryption keys and unsupported algorithms.
fn signing_key(jwk: &Jwk) -> Option<SigningKey> {
    if matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption)) {
        return None;
    }
    let algorithm = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => Algorithm::RS256,
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => Algorithm::ES256,
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => Algorithm::EdDSA,
        _ => return None,
    };
    Some(SigningKey { id: jwk.common.key_id.clone(), algorithm, key: DecodingKey::from_jwk(jwk).ok()? })
}
