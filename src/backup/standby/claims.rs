//! Decides between a primary and its standbys which of them may accept writes.
//!
//! Each seal of the primary has an odd number, and an object `claims/<number>` in its backup that only one party can
//! create. A promotion writes the standby's UUID there, undoing the seal writes `unsealed`, and a recovery writes
//! `recovered`. The primary watches all claims, and seals itself if a standby has one, or if it was recovered.
//!
//! A restore cannot make a claim, because it may be only a drill. It leaves an object `restores/<new UUID>`, which keeps
//! standbys from being promoted unless the primary's backup goes on. Restores, promotions and recoveries write before they
//! look, so of two at once, at least one sees the other.
//!
//! Claims are never encrypted, so a node with a wrong key, or with none, is fenced like any other.

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use everstep_base::boxed;
use everstep_cluster::{RecoveryPlan, SYSTEM_SHARD};
use everstep_objectstore::Object;
use proto::everstep::admin::v1::Survey;
use statemachine::access::RECOVERED;
use statemachine::time::SECOND;

use crate::metadata::{progress_file, read_description};
use crate::objects::{Members, PROGRESS, Progress};
use crate::{Storage, format_time};

const UNSEALED: &str = "unsealed";
/// The object with which a new standby tries the storage.
const PROBE: &str = "probe";
/// The object that a running standby writes again every few seconds.
const STANDBY: &str = "standby";
/// The object with which a primary says that all its nodes have `backup.lease`.
const LEASE: &str = "lease";
/// With a node's id, the object with which a survivor seals the nodes that its recovery has given up. The claim alone must not,
/// because a drill with an earlier version may have left one beside a cluster that runs.
const SURVIVOR: &str = "survivor-";
/// A primary that ends this soon after its backup was restored may have been stopped for the restored cluster.
const DRILL_OUTLIVED_BY: i64 = 3600 * SECOND;
/// A restored cluster that backs up into the same storage is a rival until the original's backup is this much newer.
const COPY_OUTLIVED_BY: i64 = 120 * SECOND;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Claim {
    Unsealed,
    /// One node of the primary goes on as a cluster with a new UUID.
    Recovered,
    /// The standby with this UUID was promoted.
    Successor(String),
}

impl Claim {
    fn decode(object: &[u8]) -> Self {
        match String::from_utf8_lossy(object).trim() {
            UNSEALED => Self::Unsealed,
            RECOVERED => Self::Recovered,
            uuid => Self::Successor(uuid.chars().take(64).collect()),
        }
    }

    fn encode(&self) -> Bytes {
        let text = match self {
            Self::Unsealed => UNSEALED,
            Self::Recovered => RECOVERED,
            Self::Successor(uuid) => uuid,
        };
        format!("{text}\n").into()
    }
}

/// The error for a primary whose place another cluster has taken.
#[derive(Debug, thiserror::Error)]
#[error("{what}: create a standby from that cluster's backup; if that cluster no longer runs, delete {object}")]
pub struct Succeeded {
    what: String,
    object: String,
}

/// What the storage says about a primary's standbys.
pub(crate) struct Standbys {
    /// One was created, and has not been removed.
    pub(crate) has_standby: bool,
    /// One has run, and has not been given up.
    pub(super) is_registered: bool,
    pub(super) has_lease: bool,
    /// Some of the primary's nodes go on as a cluster with a new UUID.
    pub(super) is_recovered: bool,
    /// The UUID of one that was promoted.
    pub(crate) successor: Option<String>,
}

impl Standbys {
    /// Returns the UUID of a standby that was promoted, or [`RECOVERED`].
    pub(crate) fn taken_by(&self) -> Option<String> {
        self.successor.clone().or_else(|| self.is_recovered.then(|| RECOVERED.into()))
    }
}

/// The claims of one primary.
pub(crate) struct Claims<'c> {
    pub(crate) storage: &'c Storage,
    pub(crate) primary: &'c str,
}

impl Claims<'_> {
    fn folder(&self) -> String {
        format!("{}/claims", self.primary)
    }

    pub(super) fn probe(&self) -> String {
        format!("{}/{PROBE}", self.folder())
    }

    /// Fails unless the storage lets only one writer create an object.
    pub(crate) async fn check_storage(&self) -> anyhow::Result<()> {
        const NEEDED: &str = "a standby needs storage that it can write with the condition `If-None-Match`";
        let path = self.probe();
        let create = || self.storage.raw().create(&path, Claim::Unsealed.encode());
        ensure!(
            !(create().await.context(NEEDED)? && create().await.context(NEEDED)?),
            "{NEEDED}, which this one ignores"
        );
        Ok(())
    }

    /// Fails if the storage is read-only. Only for a primary that has had a standby.
    pub(crate) async fn check_writable(&self) -> anyhow::Result<()> {
        self.storage.raw().write(&self.probe(), Claim::Unsealed.encode()).await
    }

    /// Returns the claims of successors and recoveries, each with its path.
    async fn taken(&self) -> anyhow::Result<Vec<(String, Claim)>> {
        self.read_taken(self.storage.raw().list(&self.folder()).await?).await
    }

    async fn read_taken(&self, listed: Vec<Object>) -> anyhow::Result<Vec<(String, Claim)>> {
        let (folder, mut taken) = (self.folder(), Vec::new());
        // The size tells a seal that was undone, so a long list of them costs no further requests.
        let unsealed = Claim::Unsealed.encode().len() as u64;
        for object in listed.into_iter().filter(|object| object.bytes != unsealed && object.name != PROBE) {
            let path = format!("{folder}/{}", object.name);
            let claim = self.storage.raw().read(&path).await?.map(|object| Claim::decode(&object));
            taken.extend(claim.filter(|claim| *claim != Claim::Unsealed).map(|claim| (path, claim)));
        }
        Ok(taken)
    }

    /// Returns the error about a cluster that has taken the primary's place, unless its claim is `own`.
    pub(crate) async fn rival(&self, own: Option<&Claim>) -> anyhow::Result<Option<Succeeded>> {
        self.rival_before(own, i64::MAX).await
    }

    /// Like `rival`, but counts only the restores `before` a time.
    pub(super) async fn rival_before(&self, own: Option<&Claim>, before: i64) -> anyhow::Result<Option<Succeeded>> {
        let (taken, restored) = tokio::try_join!(self.taken(), self.restored(before))?;
        let rival = taken.into_iter().find(|(_, claim)| Some(claim) != own);
        Ok(rival.map(|(path, claim)| self.error(&path, &claim)).or(restored))
    }

    /// Records that the primary's backup was restored as a cluster that accepts writes. If a standby or a recovery has
    /// taken the primary's place, returns that successor instead, and leaves no record.
    pub(crate) async fn record_restore(&self, uuid: &str) -> anyhow::Result<Option<String>> {
        let (path, time) = (format!("{}/restores/{uuid}", self.primary), self.copied_until(self.primary).await?);
        self.storage.raw().write(&path, format!("{}\n", everstep_base::clock::now().max(time)).into()).await?;
        let successor = self.successor().await?;
        if successor.is_some() {
            self.storage.raw().delete(&path).await?;
        }
        Ok(successor)
    }

    /// Returns the error about a restored cluster, unless the primary has outlived it.
    async fn restored(&self, before: i64) -> anyhow::Result<Option<Succeeded>> {
        let folder = format!("{}/restores", self.primary);
        let mut restores = self.storage.raw().list(&folder).await?;
        restores.sort_by_key(|object| std::cmp::Reverse(object.modified));
        if restores.is_empty() {
            return Ok(None);
        }
        let (original, backups) = tokio::try_join!(self.copied_until(self.primary), self.storage.raw().folders())?;
        let mut are_old = false;
        for Object { name: uuid, .. } in restores {
            // Years of drills cost no requests.
            if are_old && !backups.contains(&uuid) {
                continue;
            }
            let path = format!("{folder}/{uuid}");
            let (object, copy) = tokio::try_join!(self.storage.raw().read(&path), self.copied_until(&uuid))?;
            let Ok(time) = String::from_utf8_lossy(&object.unwrap_or_default()).trim().parse::<i64>() else { continue };
            are_old = original > time.saturating_add(DRILL_OUTLIVED_BY);
            if time < before && (!are_old || original <= copy.saturating_add(COPY_OUTLIVED_BY)) {
                let what = format!(
                    "{} was restored as {uuid} at {}, which may have taken its place",
                    self.primary,
                    format_time(time)
                );
                return Ok(Some(Succeeded { what, object: format!("{}/{path}", self.storage) }));
            }
        }
        Ok(None)
    }

    /// Returns the moment up to which a cluster has copied all its shards, or 0.
    async fn copied_until(&self, uuid: &str) -> anyhow::Result<i64> {
        Ok(Progress::of_all(&progress_file(self.storage, uuid).await?.unwrap_or_default().contents.shards))
    }

    pub(crate) async fn successor(&self) -> anyhow::Result<Option<String>> {
        Ok(self.standbys().await?.taken_by())
    }

    pub(crate) async fn standbys(&self) -> anyhow::Result<Standbys> {
        let listed = self.storage.raw().list(&self.folder()).await?;
        let [has_probe, has_lease, is_registered] =
            [PROBE, LEASE, STANDBY].map(|name| listed.iter().any(|it| it.name == name));
        let is_recovered = listed.iter().any(|object| object.name.starts_with(SURVIVOR));
        let uuid = |(_, claim)| if let Claim::Successor(uuid) = claim { Some(uuid) } else { None };
        let successor = self.read_taken(listed).await?.into_iter().find_map(uuid);
        Ok(Standbys { has_standby: has_probe || is_registered, is_registered, has_lease, is_recovered, successor })
    }

    /// Tells the primary that a standby runs. The random text is as long as `unsealed`, so that no version takes it for a claim.
    pub(super) async fn register(&self) -> anyhow::Result<()> {
        let text = format!("{:08x}\n", rand::random::<u32>());
        self.storage.raw().write(&format!("{}/{STANDBY}", self.folder()), text.into()).await
    }

    /// Returns what changes while a standby runs.
    pub(super) async fn registration(&self) -> anyhow::Result<Option<Bytes>> {
        self.storage.raw().read(&format!("{}/{STANDBY}", self.folder())).await
    }

    /// Withdraws the lease, and forgets that a standby has run. Returns who has taken the primary's place: a standby that has
    /// relied on the lease made its claim before.
    pub(super) async fn release(&self) -> anyhow::Result<Option<String>> {
        self.announce_lease(false).await?;
        self.storage.raw().delete(&format!("{}/{STANDBY}", self.folder())).await?;
        self.successor().await
    }

    pub(super) async fn announce_lease(&self, has_lease: bool) -> anyhow::Result<()> {
        let path = format!("{}/{LEASE}", self.folder());
        if !has_lease {
            return self.storage.raw().delete(&path).await;
        }
        self.storage.raw().write(&path, Claim::Unsealed.encode()).await
    }

    fn error(&self, path: &str, claim: &Claim) -> Succeeded {
        let what = match claim {
            Claim::Successor(uuid) => format!("a standby ({uuid}) of {} was promoted already", self.primary),
            _ => format!("{} was recovered from one node, and goes on with a new UUID", self.primary),
        };
        Succeeded { what, object: format!("{}/{path}", self.storage) }
    }

    fn path(&self, seal_number: u32) -> String {
        format!("{}/{:010}", self.folder(), seal_number | 1)
    }

    fn mark_path(&self, seal_number: u32) -> String {
        format!("{}/seals/{seal_number:010}", self.primary)
    }

    /// Records that the primary used this storage when it sealed itself.
    pub(super) async fn mark(&self, seal_number: u32) -> anyhow::Result<()> {
        self.storage.raw().write(&self.mark_path(seal_number), Bytes::from_static(b"sealed\n")).await
    }

    /// Makes a claim on the current or next seal, and returns the claim that stands.
    async fn claim(&self, seal_number: u32, claim: &Claim) -> anyhow::Result<Claim> {
        Ok(Claim::decode(&self.storage.raw().write_once(&self.path(seal_number), claim.encode()).await?))
    }

    /// Returns the primary's progress, which is empty if only `progress.json` is lost. Fails if its backup is not there.
    pub(super) async fn progress_in_backup(&self) -> anyhow::Result<Vec<Progress>> {
        let (raw, primary) = (self.storage.raw(), self.primary);
        let file = progress_file(self.storage, primary).await?;
        let has_snapshots =
            async || raw.list(&format!("{primary}/{SYSTEM_SHARD}/snapshots")).await.is_ok_and(|it| !it.is_empty());
        ensure!(file.is_some() || has_snapshots().await, "{}/{primary}/{PROGRESS} is missing", self.storage);
        Ok(file.unwrap_or_default().contents.shards)
    }

    /// Takes the primary's place under one seal. Returns false if the primary has undone that seal.
    pub(super) async fn take(&self, seal_number: u32, own: &Claim) -> anyhow::Result<bool> {
        // A directory that is not mounted is empty, and a claim there would decide nothing.
        self.progress_in_backup().await?;
        if let Some((path, other)) = self.taken().await?.into_iter().find(|(_, claim)| claim != own) {
            bail!(self.error(&path, &other));
        }
        match self.claim(seal_number, own).await? {
            claim if claim == *own => Ok(true),
            Claim::Unsealed => Ok(false),
            other => bail!(self.error(&self.path(seal_number), &other)),
        }
    }

    /// Takes the primary's place under the first seal from `seal_number` on that was not undone. Returns its number.
    pub(super) async fn take_next(&self, seal_number: u32, own: &Claim) -> anyhow::Result<u32> {
        let mut number = seal_number | 1;
        while !self.take(number, own).await? {
            number = number.checked_add(2).context("there are too many seals")?;
        }
        Ok(number)
    }

    /// Claims a seal for the primary, so that no standby is promoted under it. Returns the UUID of a standby that was
    /// promoted instead.
    pub(super) async fn undo(&self, seal_number: u32) -> anyhow::Result<Option<String>> {
        // The primary fills an empty directory with a new backup, which knows nothing of a promotion.
        ensure!(
            self.storage.raw().read(&self.mark_path(seal_number)).await?.is_some(),
            "{} lacks the record of this seal; is it the storage that the standby follows?",
            self.storage
        );
        match self.claim(seal_number, &Claim::Unsealed).await? {
            Claim::Successor(uuid) => Ok(Some(uuid)),
            Claim::Unsealed | Claim::Recovered => self.successor().await,
        }
    }

    /// Erases the claims of all successors, so that the primary goes on and can have standbys again.
    pub(super) async fn undo_by_force(&self, seal_number: u32) -> anyhow::Result<()> {
        self.storage.raw().write(&self.path(seal_number), Claim::Unsealed.encode()).await?;
        for (path, _) in self.taken().await? {
            self.storage.raw().write(&path, Claim::Unsealed.encode()).await?;
        }
        for node in self.survivors().await? {
            self.storage.raw().delete(&self.survivor_path(node)).await?;
        }
        Ok(())
    }

    fn survivor_path(&self, node: u64) -> String {
        format!("{}/{SURVIVOR}{node}", self.folder())
    }

    /// Returns the nodes from which the primary was recovered.
    async fn survivors(&self) -> anyhow::Result<Vec<u64>> {
        let listed = self.storage.raw().list(&self.folder()).await?;
        Ok(listed.iter().filter_map(|object| object.name.strip_prefix(SURVIVOR)?.parse().ok()).collect())
    }
}

/// Returns the members that the backup of a cluster names, if it knows more of the system shard than the survivors do.
#[boxed]
pub async fn later_members(location: &str, own: &Survey, plan: &RecoveryPlan) -> anyhow::Result<Members> {
    members_since(&Storage::open_existing(location)?, &own.uuid, plan.kept[&SYSTEM_SHARD].last.index).await
}

async fn members_since(storage: &Storage, uuid: &str, index: u64) -> anyhow::Result<Members> {
    if let Some(members) = progress_file(storage, uuid).await?.and_then(|file| file.contents.members_after(index)) {
        return Ok(members);
    }
    // Version 0.2.0 writes no `progress.json`.
    if read_description(storage, uuid).await?.is_some_and(|(file, _)| !file.contents.records_gaps) {
        return Ok(Members::new());
    }
    // An operator may go on without the members, but not beside a rival.
    if let Some(rival) = (Claims { storage, primary: uuid }).rival(Some(&Claim::Recovered)).await? {
        bail!(rival);
    }
    bail!(
        "{storage}/{uuid}/{PROGRESS} is missing or damaged, so it is unknown whether nodes have joined or this one was removed"
    )
}

/// Fails with [`Succeeded`] if another cluster has taken the place of one that is about to be recovered. Writes nothing.
#[boxed]
pub async fn refuse_rival(location: &str, own: &Survey) -> anyhow::Result<()> {
    let claims = Claims { storage: &Storage::open_existing(location)?, primary: &own.uuid };
    claims.rival(Some(&Claim::Recovered)).await?.map_or(Ok(()), |rival| Err(rival.into()))
}

/// Keeps the standbys of a cluster that is about to be recovered from being promoted, and its lost nodes from writing.
/// Fails with [`Succeeded`] if a standby was promoted, or if one of the lost nodes was recovered too.
#[boxed]
pub async fn claim_for_recovery(
    location: &str,
    own: &Survey,
    survivors: &[u64],
    seal_number: u32,
) -> anyhow::Result<()> {
    refuse_rival(location, own).await?;
    let claims = Claims { storage: &Storage::open_existing(location)?, primary: &own.uuid };
    claims.take_next(seal_number, &Claim::Recovered).await?;
    let mark = claims.survivor_path(own.node_id);
    let was_marked = claims.storage.raw().read(&mark).await?.is_some();
    claims.storage.raw().write(&mark, Claim::Unsealed.encode()).await?;
    let (all, restored) = tokio::try_join!(claims.survivors(), claims.restored(i64::MAX))?;
    let recovered = all.into_iter().find(|node| !survivors.contains(node)).map(|other| Succeeded {
        what: format!("{} was recovered from node {other} already, or that is planned", own.uuid),
        object: format!("{}/{}", claims.storage, claims.survivor_path(other)),
    });
    if let Some(rival) = recovered.or(restored) {
        // The cluster of an earlier recovery may still run.
        if !was_marked {
            claims.storage.raw().delete(&mark).await.ok();
        }
        bail!(rival);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::CLUSTER;
    use crate::test_storage::Flaw;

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
        assert_eq!(claim(5, &Claim::Unsealed).await, Claim::Unsealed);
        claims.check_storage().await.expect("a file system has conditional writes");
        assert_eq!(claims.successor().await.ok(), Some(Some("s".into())), "a later claim does not hide it");
        claims.undo_by_force(5).await.expect("it is writable");
        assert_eq!(claims.successor().await.ok(), Some(None));
    }

    #[tokio::test]
    async fn a_promotion_that_no_listing_shows_yet_keeps_the_seal() {
        let storage = Flaw::ListsNothing.storage();
        let (claims, standby) = (Claims { storage: &storage, primary: "p" }, Claim::Successor("s".into()));
        claims.mark(1).await.expect("it is writable");
        claims.claim(1, &standby).await.expect("it is writable");
        assert_eq!(claims.undo(1).await.ok(), Some(Some("s".into())));
        claims.undo_by_force(1).await.expect("it is writable");
        assert_eq!(claims.undo(1).await.ok(), Some(None));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn later_drills_do_not_hide_a_restored_cluster_that_runs() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(&folder.path().to_string_lossy()).expect("it exists");
        let claims = Claims { storage: &storage, primary: "p" };
        for uuid in ["real", "a", "b", "c", "d"] {
            claims.record_restore(uuid).await.expect("it is writable");
        }
        let later =
            Progress { last: 1, until: everstep_base::clock::now() + 2 * DRILL_OUTLIVED_BY, ..Progress::default() };
        for (uuid, has_rival) in [("p", false), ("real", true)] {
            let progress = Progress::encode(uuid, &[later], Members::new()).expect("it is JSON");
            storage.write(&format!("{uuid}/{PROGRESS}"), progress.into()).await.expect("it is writable");
            assert_eq!(claims.rival(None).await.expect("it is readable").is_some(), has_rival);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_refused_recovery_leaves_the_survivors_as_they_were() {
        let folder = tempfile::tempdir().expect("a directory");
        let location = folder.path().to_string_lossy();
        let storage = Storage::open(&location).expect("it exists");
        let claims = Claims { storage: &storage, primary: "p" };
        storage.raw().write(&format!("p/{PROGRESS}"), "{}".into()).await.expect("it is writable");
        let recovers = async |node_id, survivors: &[u64]| {
            let own = Survey { node_id, uuid: "p".into(), ..Survey::default() };
            claim_for_recovery(&location, &own, survivors, 0).await.is_ok()
        };
        assert!(recovers(1, &[1, 2]).await && recovers(2, &[1, 2]).await);
        assert!(!recovers(1, &[1]).await && !recovers(3, &[3]).await && !recovers(2, &[2]).await);
        let mut survivors = claims.survivors().await.expect("it is readable");
        survivors.sort_unstable();
        assert_eq!(survivors, [1, 2]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_recovery_does_without_progress_only_in_a_backup_of_version_0_2_0() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let location = folder.path().to_string_lossy();
        let (storage, own) = (Storage::open(&location)?, Survey { node_id: 1, uuid: "p".into(), ..Survey::default() });
        let describe = async |text: &'static str| storage.raw().write(&format!("p/{CLUSTER}"), text.into()).await;
        storage.raw().write("p/0/snapshots/1-1", Bytes::new()).await?;
        describe(r#"{"format":1,"cluster_id":"a","data_shards":1}"#).await?;
        assert_eq!(members_since(&storage, "p", 0).await?, Members::new());

        describe(r#"{"format":1,"cluster_id":"a","data_shards":1,"records_gaps":true}"#).await?;
        assert!(members_since(&storage, "p", 0).await.is_err());
        storage.raw().write(&format!("p/{PROGRESS}"), "{".into()).await?;
        assert!(members_since(&storage, "p", 0).await.is_err_and(|error| !error.is::<Succeeded>()));
        storage.raw().delete(&format!("p/{PROGRESS}")).await?;
        claim_for_recovery(&location, &own, &[1], 0).await?;

        Claims { storage: &storage, primary: "p" }.claim(3, &Claim::Successor("s".into())).await?;
        assert!(members_since(&storage, "p", 0).await.is_err_and(|error| error.is::<Succeeded>()));
        Ok(())
    }

    #[tokio::test]
    async fn storage_without_conditional_writes_is_refused() {
        for (flaw, why) in
            [(Flaw::IgnoresConditions, "which this one ignores"), (Flaw::RefusesConditions, "If-None-Match")]
        {
            let checked = Claims { storage: &flaw.storage(), primary: "p" }.check_storage().await;
            assert!(checked.expect_err("two standbys could be promoted").to_string().contains(why), "{flaw:?}");
        }
    }
}
