//! Decides between a primary and its standbys which of them may accept writes.
//!
//! Each seal of the primary has an odd number, and an object `claims/<number>` in its backup that is written only once.
//! A promotion writes the standby's UUID there, and undoing the seal writes `unsealed`, so only one of them succeeds. A
//! primary that is not sealed watches the claim of its next seal, and seals itself if a standby has taken it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, Context};
use bytes::Bytes;
use tokio::time::{timeout, Instant};

use crate::backup::Storage;
use crate::cluster::Router;

const UNSEALED: &str = "unsealed";
/// How long a node waits for the storage before it goes on without knowing of a successor.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::backup) enum Claim {
    Unsealed,
    /// The standby with this UUID was promoted.
    Successor(String),
}

impl Claim {
    fn decode(object: &[u8]) -> Self {
        match String::from_utf8_lossy(object).trim() {
            UNSEALED => Self::Unsealed,
            uuid => Self::Successor(uuid.chars().take(64).collect()),
        }
    }
}

/// The claims of one primary.
pub(in crate::backup) struct Claims<'c> {
    pub(in crate::backup) storage: &'c Storage,
    pub(in crate::backup) primary: &'c str,
}

impl Claims<'_> {
    pub(super) fn path(&self, seal_number: u32) -> String {
        format!("{}/claims/{:010}", self.primary, seal_number | 1)
    }

    /// Makes a claim on the current or next seal, and returns the claim that stands.
    pub(super) async fn claim(&self, seal_number: u32, claim: &Claim) -> anyhow::Result<Claim> {
        let text = match claim {
            Claim::Unsealed => UNSEALED,
            Claim::Successor(uuid) => uuid,
        };
        Ok(Claim::decode(&self.storage.write_once(&self.path(seal_number), Bytes::from(format!("{text}\n"))).await?))
    }

    async fn successor_at(&self, path: &str) -> anyhow::Result<Option<String>> {
        Ok(match self.storage.read(path).await?.map(|object| Claim::decode(&object)) {
            Some(Claim::Successor(uuid)) => Some(uuid),
            Some(Claim::Unsealed) | None => None,
        })
    }

    /// Returns the UUID of the standby that has the latest claim.
    pub(in crate::backup) async fn successor(&self) -> anyhow::Result<Option<String>> {
        let folder = format!("{}/claims", self.primary);
        match self.storage.list(&folder).await?.into_iter().map(|object| object.name).max() {
            Some(name) => self.successor_at(&format!("{folder}/{name}")).await,
            None => Ok(None),
        }
    }
}

/// Seals this cluster if its backup storage names a promoted standby. Returns that standby's UUID.
pub async fn seal_if_succeeded(storage: &Storage, router: &Arc<Router>) -> anyhow::Result<Option<String>> {
    let (access, primary) = (router.directory.access(), router.directory.uuid().context("the cluster has no UUID")?);
    let claims = Claims { storage, primary: &primary };
    let found = timeout(CHECK_TIMEOUT, claims.successor_at(&claims.path(access.seal_number))).await;
    let Some(successor) = found.context("the backup storage does not answer")?? else { return Ok(None) };
    if !access.is_sealed() {
        tracing::error!(successor, "a standby of this cluster was promoted, so this cluster seals itself");
        let sealed = router.set_seal(access.seal_number | 1, Instant::now() + SEAL_TIMEOUT).await;
        sealed.map_err(|status| anyhow!("cannot seal the cluster: {}", status.message()))?;
    }
    Ok(Some(successor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_first_claim_on_a_seal_stands() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(&folder.path().to_string_lossy()).expect("it exists");
        let (claims, standby) = (Claims { storage: &storage, primary: "p" }, Claim::Successor("s".into()));
        let claim = async |number, claim: &Claim| claims.claim(number, claim).await.expect("it is writable");
        assert_eq!([claim(1, &Claim::Unsealed).await, claim(0, &standby).await], [Claim::Unsealed, Claim::Unsealed]);
        assert_eq!(claims.successor().await.ok(), Some(None));
        assert_eq!([claim(2, &standby).await, claim(3, &Claim::Unsealed).await], [standby.clone(), standby]);
        assert_eq!(claims.successor().await.ok(), Some(Some("s".into())));
    }
}
