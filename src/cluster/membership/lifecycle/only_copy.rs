//! Checks the data of a node that was removed while it was away. No leader calls such a node, so nothing else would
//! notice that its cluster has gone back to an old disk image.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::bail;
use everstep_base::{blocking, boxed};
use everstep_raft::applied_hash::{exclude_each_other, id, lacks_term_of, term_won_twice, with_log};
use everstep_raft::{Origin, too_old};
use everstep_storage::identity::{self, Note};
use everstep_storage::{LogId, StoppedNode, StoreError, truncated};
use futures::future::join_all;
use proto::everstep::admin::v1::{AppliedHash, GreetRequest, GreetResponse, Uptime};
use statemachine::split::layout;
use statemachine::tables;

use super::Neighbours;
use super::entry::is_obsolete;
use crate::SYSTEM_SHARD;
use crate::health::{replaced, rollback};
use crate::membership::revived_parent;

/// The members' answers, by their addresses.
type Answers = BTreeMap<String, GreetResponse>;

/// If the cluster has removed the data directory's node, or has given its id to another one, does what [`refuse_only_copy`] does.
pub async fn check_if_obsolete(neighbours: &Neighbours, directory: &Path) -> anyhow::Result<Option<bool>> {
    let Some((node_id, incarnation)) = identity::owner(directory)? else { return Ok(None) };
    let origin = Origin::parse(&identity::recorded_cluster(directory)?.unwrap_or_default());
    if !is_obsolete(neighbours, node_id, &incarnation, &origin).await {
        return Ok(None);
    }
    refuse_only_copy(neighbours, directory).await.map(Some)
}

/// Fails, and alarms the members, if the data directory may have a committed entry that its cluster lacks. Returns false if no member can
/// tell yet, or if the directory cannot be read.
#[boxed]
pub async fn refuse_only_copy(neighbours: &Neighbours, directory: &Path) -> anyhow::Result<bool> {
    let logs = match blocking::in_place(|| Logs::read(directory)) {
        Ok(logs) => logs,
        Err(error) => return Ok(unreadable(&error)),
    };
    let origin = identity::recorded_cluster(directory)?.unwrap_or_default();
    let request = GreetRequest { hashes_of: logs.last.keys().copied().collect(), origin, ..Default::default() };
    let answers = ask_members(neighbours, logs.addresses.clone(), &request).await;
    let own = rollback::stored(directory)?;
    // The cluster forgets its oldest terms, so the node remembers a confirmation. Versions before 0.4.0 stored neither terms nor uptimes.
    let ends = String::from_iter(logs.last.iter().map(|(shard, id)| format!("{shard}:{}:{};", id.term, id.index)));
    let may_be_old = own.written == 0 || Note::ConfirmedEnds.read(directory)?.as_ref() == Some(&ends);
    let node = identity::owner(directory)?.map_or(0, |(node, _)| node);
    let compare = || match has_entries_in_doubt(&logs.replaced, node, &own, &answers) {
        true => Err("it has replaced entries that are in doubt".into()),
        false => logs.compare(&own, &answers, may_be_old),
    };
    match blocking::in_place(compare) {
        Ok(true) => {
            let written = Note::ConfirmedEnds.write(directory, &ends);
            written.unwrap_or_else(|error| tracing::debug!(%error, "cannot record that the cluster has all writes"));
            Ok(true)
        }
        // Versions before 0.4.0 can never tell.
        Ok(false) => Ok(answers.values().any(|answer| answer.own_incarnation.is_empty())),
        Err(why) => {
            let alarm = GreetRequest { removed_with_writes: node, hashes_of: Vec::new(), ..request };
            join_all(answers.keys().map(|address| neighbours.greet_with(address, alarm.clone()))).await;
            bail!(
                "this node was removed, but {why}. This node may have the only copy of acknowledged writes: keep its data \
                 directory, and see docs/repair.md#a-removed-node-has-returned"
            )
        }
    }
}

/// Logs why the logs cannot be compared, and returns that they are not confirmed.
fn unreadable(error: &dyn std::fmt::Display) -> bool {
    tracing::warn!(%error, "cannot compare this removed node's data with its cluster; if it is damaged, delete it");
    false
}

fn has_entries_in_doubt(replaced: &[truncated::File], node: u64, own: &Uptime, answers: &Answers) -> bool {
    let uptimes = answers.values().flat_map(|answer| &answer.uptime).chain([own]);
    let starts = uptimes.flat_map(|uptime| uptime.unchecked_starts.iter().copied()).collect();
    replaced.iter().any(replaced::is_in_doubt(node, starts))
}

/// Asks the nodes that this one knows, and then the other members that they know. Any of them may have the only replica that answers.
async fn ask_members(neighbours: &Neighbours, mut addresses: BTreeSet<String>, request: &GreetRequest) -> Answers {
    let (origin, mut answers) = (Origin::parse(&request.origin), Answers::new());
    let mut asked = BTreeSet::from([neighbours.own.clone()]);
    addresses.extend(neighbours.others().cloned());
    for _ in 0..2 {
        addresses.retain(|address| asked.insert(address.clone()));
        let ask = async |address: String| Some((neighbours.greet_with(&address, request.clone()).await?, address));
        let answered = join_all(addresses.into_iter().map(ask)).await.into_iter().flatten();
        let ours = answered.filter(|(answer, _)| origin.agrees(&Origin::parse(&answer.origin)));
        answers.extend(ours.map(|(answer, address)| (address, answer)));
        addresses = answers.values().flat_map(|answer| answer.peer_addresses.iter().cloned()).collect();
    }
    answers
}

/// What a stopped node has, by shard.
struct Logs {
    node: StoppedNode,
    committed: BTreeMap<u32, LogId>,
    last: BTreeMap<u32, LogId>,
    replaced: Vec<truncated::File>,
    /// The peer addresses of the members that it remembers.
    addresses: BTreeSet<String>,
}

impl Logs {
    fn read(directory: &Path) -> Result<Self, StoreError> {
        let node = StoppedNode::open(directory)?;
        let (mut committed, mut last) = (BTreeMap::new(), BTreeMap::new());
        for shard in node.shards()? {
            let known = node.committed(shard)?;
            committed.extend(known.map(|id| (shard, id)));
            last.extend(node.last_entry(shard)?.or(known).map(|id| (shard, id)));
        }
        let members = node.rows(SYSTEM_SHARD).ok().and_then(|rows| tables::nodes(&rows).ok()).unwrap_or_default();
        let replaced = truncated::files(directory).map_err(|error| StoreError::io("truncated entries", error))?;
        let addresses = members.into_iter().map(|node| node.peer_address).collect();
        Ok(Self { node, committed, last, replaced, addresses })
    }

    fn history(&self, shard: u32) -> Result<Vec<AppliedHash>, StoreError> {
        let flushed = self.node.progress(shard)?;
        let following = flushed.applied.map_or(0, |id| id.index + 1)..;
        Ok(with_log(flushed.applied, flushed.meta, following.map_while(|index| self.node.entry(shard, index).ok()?)))
    }

    /// Returns whether the answers have all that may be committed here. An error says what they lack.
    fn compare(&self, own: &Uptime, answers: &Answers, may_be_old: bool) -> Result<bool, String> {
        let splits = answers.values().map(|answer| &answer.splits[..]).max_by_key(|all| all.len()).unwrap_or_default();
        let casts_doubt = |it: &GreetResponse| it.uptime.iter().any(|its| rollback::casts_doubt(own, it.node_id, its));
        // After a rollback, any entry may have been committed.
        let entries = if answers.values().any(casts_doubt) { &self.last } else { &self.committed };
        let mut is_confirmed = !answers.is_empty();
        for (&shard, &entry) in entries {
            let histories = answers.values().filter_map(|answer| answer.hashes.get(&shard));
            let history = Vec::from_iter(histories.flat_map(|all| all.entries.iter().copied()));
            let split = layout::end_of(splits, shard);
            let has_other_proposals = || {
                anyhow::Ok(
                    split.map_or(Ok(false), |it| revived_parent::is_revived(&self.node, it, &history, entry.index))?
                        || term_won_twice(&self.history(shard)?, &history).is_some(),
                )
            };
            let has_other_proposals = has_other_proposals().inspect_err(|error| is_confirmed = unreadable(error));
            if history.iter().any(|other| exclude_each_other(id(other), entry)) || has_other_proposals.unwrap_or(false)
            {
                return Err(format!(
                    "its cluster lacks entry {} of shard {shard}, which may be committed",
                    entry.index
                ));
            }
            if lacks_term_of(&history, entry) && !may_be_old {
                return Err(too_old(shard, entry));
            }
            is_confirmed &= split.is_some() || history.iter().any(|other| other.index >= entry.index);
        }
        Ok(is_confirmed)
    }
}
