//! Registers the task queues that a version's workers poll.
//!
//! All polls of a new version arrive together. They take turns, and the one whose turn it is registers the queues of those
//! that wait too, so that a release costs a few log entries however many queues it has.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};

use everstep_reads::requests::CountUnregistered;
use proto::everstep::deployment::v1::op::Kind;
use proto::everstep::deployment::v1::{Queue, Register};
use statemachine::deployment::routing::is_registered;
use statemachine::deployment::{MORE_QUEUES_MAX, Version};
use statemachine::reject::code;
use statemachine::{QueueKey, Rule, tables};
use tokio::time::{Instant, sleep, timeout_at};

use super::{COPY_CHECK_INTERVAL, COPY_TIMEOUT, Changer, local_rows};
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend};

/// This node's requests that add to deployments. Deployments share the lines by a hash of their names.
#[derive(Default)]
pub struct Registrations {
    hasher: RandomState,
    lines: [Line; 32],
}

#[derive(Default)]
struct Line {
    turn: tokio::sync::Mutex<()>,
    waiting: parking_lot::Mutex<Vec<Weak<(QueueKey, Version)>>>,
}

pub(super) type Turn<'l> = tokio::sync::MutexGuard<'l, ()>;

impl Line {
    /// Offers a queue to the polls in front, for as long as the result lives. In a full line, a poll registers its own.
    fn join(&self, queue: &QueueKey, version: &Version) -> Arc<(QueueKey, Version)> {
        let (place, mut waiting) = (Arc::new((queue.clone(), version.clone())), self.waiting.lock());
        waiting.retain(|other| other.strong_count() > 0);
        if let Some(shared) = waiting.iter().filter_map(Weak::upgrade).find(|other| *other == place) {
            return shared;
        }
        if waiting.len() < MORE_QUEUES_MAX {
            waiting.push(Arc::downgrade(&place));
        }
        place
    }

    /// Takes the version's other queues that wait.
    fn take_beside(&self, own: &QueueKey, version: &Version) -> Vec<Queue> {
        let mut taken = BTreeSet::new();
        self.waiting.lock().retain(|other| {
            let same = other.upgrade().filter(|other| other.0.namespace_id == own.namespace_id && other.1 == *version);
            same.map(|other| taken.insert(other.0.clone())).is_none()
        });
        taken.remove(own);
        taken
            .into_iter()
            .map(|key| Queue { task_type: key.task_type as i32, name: key.name, ..Default::default() })
            .collect()
    }
}

impl<'r> Changer<'r> {
    fn line(self) -> &'r Line {
        let Registrations { hasher, lines } = &self.frontend.registrations;
        &lines[hasher.hash_one((self.namespace_id, self.name)) as usize % lines.len()]
    }

    pub(super) async fn turn(self) -> Result<Turn<'r>, ApiError> {
        timeout_at(self.deadline, self.line().turn.lock()).await.map_err(|_| ApiError::DeadlineExceeded)
    }

    async fn register_in_turn(self, queue: &QueueKey, version: &Version) -> Result<(), ApiError> {
        let _place = self.line().join(queue, version);
        let turn = self.turn().await?;
        if is_registered(&local_rows(self.frontend)?, queue, version)? {
            return Ok(());
        }
        let own = Register {
            build_id: version.build_id.clone(),
            task_type: queue.task_type as i32,
            task_queue: queue.name.clone(),
            ..Default::default()
        };
        let (more, is_compact) = (self.line().take_beside(queue, version), self.frontend.has(Rule::CompactRouting));
        if !is_compact && self.looks_complete(&version.build_id)? {
            // Before format 4 each queue needs an entry, so they are proposed side by side.
            drop(turn);
            return self.propose_or_make_room(Kind::Register(own)).await.map(drop);
        }
        if is_compact && !more.is_empty() {
            match self.propose_with_room(Kind::Register(Register { more, ..own.clone() }), &turn).await {
                // Not all fit, so each poll finds out about its own queue.
                Err(ApiError::Reject(_)) => {}
                answer => return answer.map(drop),
            }
        }
        let answer = self.propose_with_room(Kind::Register(own.clone()), &turn).await;
        let is_at_limit = matches!(&answer, Err(ApiError::Reject(reject)) if reject.code() == code::RESOURCE_EXHAUSTED);
        if is_compact && is_at_limit && self.looks_complete(&version.build_id)? {
            self.propose(Kind::Register(Register { is_refused: true, ..own })).await?;
        }
        answer.map(drop)
    }

    /// Returns whether a version exists, and has no refused queue on record.
    fn looks_complete(self, build_id: &str) -> Result<bool, ApiError> {
        let found = tables::deployment(&local_rows(self.frontend)?, self.namespace_id, self.name)?.unwrap_or_default();
        Ok(found.versions.iter().any(|row| row.build_id == build_id && row.refused_queue.is_empty()))
    }
}

/// Adds a polled task queue to the worker's version, unless it is there already.
pub async fn register(
    frontend: &Frontend,
    queue: &QueueKey,
    version: &Version,
    poll_end: Instant,
) -> Result<(), ApiError> {
    if is_registered(&local_rows(frontend)?, queue, version)? {
        return Ok(());
    }
    let (namespace_id, name, begun) = (&queue.namespace_id, &version.deployment_name, Instant::now());
    let worker = Changer { frontend, namespace_id, name, identity: "", deadline: begun + CALL_TIMEOUT };
    worker.register_in_turn(queue, version).await?;
    // Whoever sees the poller can pin a workflow to its version. A poll that its worker gives up is never seen at all.
    let until = poll_end.min(Instant::now() + COPY_TIMEOUT);
    let lacking = CountUnregistered {
        namespace_id: namespace_id.clone(),
        queue: queue.name.clone(),
        task_type: queue.task_type as i32,
        version: Some(version.clone()),
    };
    loop {
        // The pause grows with the wait, because all polls of a release wait here together.
        sleep(begun.elapsed().clamp(COPY_CHECK_INTERVAL, COPY_CHECK_INTERVAL * 20)).await;
        if Instant::now() >= until
            || !frontend.search(lacking.clone(), until).await.is_ok_and(|shards| shards.value > 0)
        {
            return Ok(());
        }
    }
}
