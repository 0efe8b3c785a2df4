//! Web UI sessions of users who have logged in by SSO. A session is a signed string, `session.CONTENT.SIGNATURE`, which
//! the browser stores; the server stores nothing.
//!
//! The provider's own tokens cannot serve as sessions: they last only minutes, and may be too large for a cookie. Every
//! node can verify a session, because the signing key is derived from the cluster's secret. The key also depends on the
//! secret files of `[login]`, so a cluster backup is not enough to forge a session, and changing one of them ends all
//! sessions.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::Refusal;
use super::claims::Identity;

const PREFIX: &str = "session.";

#[derive(Serialize, Deserialize)]
struct Content {
    identity: Identity,
    /// Login time, in seconds since the epoch.
    begun: i64,
}

pub(super) struct SessionKey([u8; 32]);

pub fn is_session(text: &str) -> bool {
    text.starts_with(PREFIX)
}

impl SessionKey {
    pub(super) fn derive(secrets: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("Everstep: sessions of the web pages");
        for secret in secrets {
            hasher.update(blake3::hash(secret).as_bytes());
        }
        Self(hasher.finalize().into())
    }

    /// Returns a session that begins at `now`, in seconds since the epoch.
    pub(super) fn sign(&self, identity: Identity, now: i64) -> String {
        let content = serde_json::to_vec(&Content { identity, begun: now }).expect("texts and a number");
        let signed = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(content));
        format!("{signed}.{}", blake3::keyed_hash(&self.0, signed.as_bytes()))
    }

    /// Verifies a session and returns its user. A session has expired unless it began after `since`, in seconds since
    /// the epoch.
    pub(super) fn check(&self, session: &str, since: i64) -> Result<Identity, Refusal> {
        let content = self.open(session).ok_or_else(|| Refusal::Denied("the session has a wrong signature".into()))?;
        match content.begun > since {
            true => Ok(content.identity),
            false => Err(Refusal::Denied(format!("the session of {:?} has expired", content.identity.name))),
        }
    }

    fn open(&self, session: &str) -> Option<Content> {
        let (signed, signature) = session.rsplit_once('.')?;
        // `blake3::Hash` compares in constant time, so this comparison leaks nothing about the correct signature.
        if blake3::Hash::from_hex(signature).ok()? != blake3::keyed_hash(&self.0, signed.as_bytes()) {
            return None;
        }
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(signed.strip_prefix(PREFIX)?).ok()?).ok()
    }
}
