//! Seals a primary whose standby was promoted, and the nodes that a recovery has given up.
//!
//! A check waits for the storage as long as a copy does, and one that fails or hangs is a problem in the status. The
//! system shard's leader checks; the other nodes join in while it cannot.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use everstep_base::simulation::{self, Safeguard};
use everstep_base::{clock, periodic};
use everstep_cluster::{ReadOnly, SYSTEM_SHARD, Server};
use parking_lot::Mutex;
use statemachine::access::RECOVERED;
use statemachine::op::SealShard;
use tokio::time::{Instant, sleep, timeout};

use super::claims::{Claims, Standbys};
use crate::Storage;

const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A check that takes longer is reported, and goes on.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// After an outage of this length, an operator may have promoted a standby.
const OUTAGE_MIN: Duration = Duration::from_secs(10);
/// For this long after the beginning of a successful check, a cluster with `backup.lease` accepts writes.
pub(super) const LEASE: Duration = Duration::from_secs(60);
/// A standby that has not run for this long no longer binds its primary.
const STANDBY_GONE_AFTER: Duration = Duration::from_hours(1);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Fence {
    storage: Arc<Storage>,
    server: Arc<Server>,
    /// The standby's latest sign of life, and when this node has first seen it.
    registration: Mutex<Option<(Bytes, Instant)>>,
}

impl Fence {
    pub fn new(storage: Arc<Storage>, server: Arc<Server>) -> Self {
        Self { storage, server, registration: Mutex::default() }
    }

    /// Returns when this node may accept writes. A cluster that was down is the one whose standby is likely to be promoted,
    /// so its nodes wait for the storage's answer. They go on without it if the cluster is serving anyway, or if the
    /// storage fails and has never shown a standby.
    pub async fn wait_until_checked(&self) {
        self.server.set_unchecked(true);
        let checked = async {
            loop {
                // A check during an outage says nothing about the rest of it.
                let had_leader = !self.lacks_leader();
                let is_checked = (self.check().await && had_leader) || !self.may_have_rival();
                if is_checked && !self.server.directory.has_lease_ended() {
                    return;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let is_needless = async {
            sleep(RETRY_DELAY).await;
            let is_serving =
                || !self.lacks_leader() && self.server.fencing_of_others().iter().any(|(_, other)| other.is_serving);
            let directory = &self.server.directory;
            while directory.read_only() != Some(ReadOnly::Sealed) && (!is_serving() || directory.has_lease_ended()) {
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            () = checked => {}
            () = is_needless => {}
        }
        self.server.set_unchecked(false);
    }

    /// Ends this node's lease if `backup.lease` is off, once the storage no longer promises one. A standby that has relied on it
    /// made its claim before, so the check afterwards finds that.
    pub async fn give_up_unwanted_lease(&self) {
        let Some(primary) = self.server.directory.uuid() else { return };
        let claims = Claims { storage: &self.storage, primary: &primary };
        while self.server.neglects_lease(false).await.unwrap_or(true) {
            match claims.announce_lease(false).await {
                Ok(()) if self.check().await && self.server.forget_lease().is_ok() => {
                    return tracing::warn!("this node now accepts writes without a lease");
                }
                Ok(()) => {}
                Err(error) => self.report(format!("cannot give up the lease: {error:#}")).await,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Checks at this interval, and after every outage. Never returns.
    pub async fn watch(&self, interval: Duration) {
        loop {
            tokio::select! {
                () = self.check_every(interval) => {}
                () = self.until_outage() => self.wait_until_checked().await,
            }
        }
    }

    /// Returns when a cluster with a standby has long lacked a leader, or this node was paused for as long.
    async fn until_outage(&self) {
        let (directory, mut has_begun) = (&self.server.directory, false);
        while !directory.is_unchecked() || directory.read_only() == Some(ReadOnly::Sealed) {
            if self.may_have_rival() && !(has_begun && self.lacks_leader()) {
                directory.stay_checked_for(OUTAGE_MIN);
                has_begun = true;
            }
            periodic::wait(RETRY_DELAY).await;
        }
    }

    fn lacks_leader(&self) -> bool {
        self.server.alarms().borrow().leaderless_shards().contains(&SYSTEM_SHARD)
    }

    async fn check_every(&self, interval: Duration) {
        loop {
            sleep(interval.min(CHECK_INTERVAL_MAX)).await;
            if self.is_in_charge() || self.server.directory.lease_left().is_some_and(|left| left < LEASE / 2) {
                self.check().await;
            } else {
                self.report(String::new()).await;
            }
        }
    }

    fn may_have_rival(&self) -> bool {
        self.server.has_standby() || self.server.fencing().rival == RECOVERED
    }

    /// Returns true unless another node leads the system shard, and its checks work.
    fn is_in_charge(&self) -> bool {
        let leader = self.server.directory.leader_of(SYSTEM_SHARD);
        !self.server.fencing_of_others().iter().any(|(node, other)| Some(*node) == leader && other.error.is_empty())
    }

    /// Checks once, and publishes the outcome. Returns false if it is unknown whether a standby was promoted.
    pub(super) async fn check(&self) -> bool {
        let mut check = pin!(self.seal_if_succeeded());
        if simulation::omits(Safeguard::PatientFencing) {
            timeout(RETRY_DELAY, check).await.ok();
            return true;
        }
        let checked = match timeout(REPORT_AFTER, &mut check).await {
            Ok(checked) => checked,
            Err(_) => {
                self.report(format!("{} does not answer", self.storage)).await;
                check.await
            }
        };
        self.report(checked.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default()).await;
        checked.is_ok()
    }

    async fn report(&self, error: String) {
        if self.server.fencing().error.is_empty() && !error.is_empty() {
            tracing::error!(error, "cannot check whether a standby was promoted");
        }
        // This begins the node's lease. Another node's status has told it how long that lasts.
        let has_standby = self.server.has_standby() && self.server.has_heard_of_standby();
        self.server.update_fencing(|own| (own.has_standby, own.error) = (has_standby, error)).await;
    }

    async fn seal_if_succeeded(&self) -> anyhow::Result<()> {
        let (directory, lease_end) = (&self.server.directory, clock::lease_time() + LEASE);
        if self.server.successor().is_some() || !matches!(directory.read_only(), None | Some(ReadOnly::Sealed)) {
            directory.extend_lease(lease_end);
            return Ok(());
        }
        let (access, primary) = (directory.access(), directory.uuid().context("the cluster has no UUID")?);
        let claims = Claims { storage: &self.storage, primary: &primary };
        let had_standby = self.server.has_standby();
        let Standbys { has_standby, is_registered, has_lease, is_recovered, successor } = claims.standbys().await?;
        if let Some(successor) = successor {
            if !access.is_sealed() {
                tracing::error!(successor, "a standby of this cluster was promoted, so this cluster seals itself");
            }
            let sealed = seal(&self.server, SealShard { number: access.seal_number | 1, successor }).await;
            self.server.update_fencing(|own| own.has_standby = true).await;
            return sealed;
        }
        if is_recovered != (self.server.fencing().rival == RECOVERED) {
            // This holds the node back even if the seal finds no quorum.
            self.server.update_fencing(|own| own.rival = if is_recovered { RECOVERED } else { "" }.into()).await;
        }
        if is_recovered {
            if !access.is_sealed() {
                tracing::error!("this cluster was recovered from other nodes, so these nodes seal themselves");
            }
            return seal(&self.server, SealShard { number: access.seal_number | 1, successor: RECOVERED.into() }).await;
        }
        // A directory that is not mounted is empty, and shows no promotion either.
        ensure!(
            has_standby || !had_standby,
            "{}/{} is missing, although this cluster had a standby: is the storage mounted? If no standby was promoted, \
             stop all standbys, and run `everstep standby remove`",
            self.storage,
            claims.probe()
        );
        directory.extend_lease(lease_end);
        let has_standby = match directory.policy() {
            Some(policy) => self.follow_registration(&claims, policy.has_standby, is_registered).await?,
            None => has_standby,
        };
        self.server.update_fencing(|own| own.has_standby |= has_standby).await;
        if let Some(wanted) = self.server.do_all_need_the_lease().filter(|wanted| *wanted != has_lease) {
            claims.announce_lease(wanted).await.context("cannot tell standbys of `backup.lease`")?;
        }
        Ok(())
    }

    /// Records in the policy whether a standby runs, and returns that.
    async fn follow_registration(
        &self,
        claims: &Claims<'_>,
        had_standby: bool,
        is_registered: bool,
    ) -> anyhow::Result<bool> {
        if !self.server.directory.leads(SYSTEM_SHARD) {
            return Ok(had_standby);
        }
        let registration = if is_registered { claims.registration().await? } else { None };
        let has_standby = registration.is_some_and(|text| {
            let mut known = self.registration.lock();
            known.take_if(|(before, _)| *before != text);
            known.get_or_insert_with(|| (text, Instant::now())).1.elapsed() < STANDBY_GONE_AFTER
        });
        if has_standby == had_standby {
            return Ok(had_standby);
        }
        if has_standby {
            // The probe outlasts the registration, and shows that the storage is mounted.
            claims.check_writable().await?;
        } else {
            ensure!(claims.release().await?.is_none(), "a standby has just been promoted");
            tracing::warn!("no standby runs any more, so this cluster no longer depends on its backup storage");
        }
        let recorded = self.server.set_has_standby(has_standby).await;
        recorded.map_err(|status| anyhow!("cannot record whether there is a standby: {}", status.message()))?;
        Ok(has_standby)
    }
}

pub(super) async fn seal(server: &Server, seal: SealShard) -> anyhow::Result<()> {
    let sealed = server.set_seal(seal, Instant::now() + SEAL_TIMEOUT).await;
    sealed.map_err(|status| anyhow!("cannot seal the cluster: {}", status.message()))
}
