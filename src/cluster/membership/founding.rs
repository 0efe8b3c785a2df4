//! Decides when a node with `peers` and an empty data directory may vote.
//!
//! Such a node cannot know whether it had a directory before, with votes and entries that it has now forgotten. Nor can
//! a member that was away meanwhile. So a cluster is founded only when all founders answer, and each of them records the
//! incarnations of all before it votes. Whoever has worked with a founder can therefore tell its directory from a later one.
//!
//! A restored cluster, or one that an earlier version founded, has no such record. There the node first has its
//! incarnation committed, by a quorum that does not include it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use everstep_base::simulation::{self, Safeguard};
use everstep_base::telemetry::throttle::Throttle;
use everstep_storage::identity::Note;
use proto::everstep::admin::v1::GreetResponse;
use tokio::time::{Instant, sleep};

use super::admission::{Admission, decide, list, other_directory};
use super::bootstrap::{Bootstrap, BootstrapError, ask_to_join};
use super::handshake::greet_and;
use crate::Server;

const RETRY_DELAY: Duration = Duration::from_millis(100);
const WARN_AFTER: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The incarnation of each founder. That of a node before version 0.4.0 is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Founders(pub(crate) BTreeMap<u64, Bytes>);

impl Founders {
    pub(crate) fn parse(text: &str) -> Self {
        let founder = |word: &str| {
            let (node, incarnation) = word.split_once('=')?;
            Some((node.parse().ok()?, hex::decode(incarnation).ok()?.into()))
        };
        Self(text.split_whitespace().filter_map(founder).collect())
    }

    fn to_text(&self) -> String {
        Vec::from_iter(self.0.iter().map(|(node, incarnation)| format!("{node}={}", hex::encode(incarnation))))
            .join(" ")
    }
}

/// What one round of handshakes says about an empty directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Finding {
    /// The cluster has this directory on record. The founders are empty if it has no record of them.
    Recorded(Founders),
    OtherDirectory,
    /// A cluster exists, and has no directory of this node on record.
    Unrecorded,
    /// All founders answer, and none has begun.
    AllEmpty(Founders),
    Missing(BTreeSet<u64>),
}

fn find(node: u64, incarnation: &Bytes, founders: &BTreeSet<u64>, answers: &[GreetResponse]) -> Finding {
    let recorded = |answer: &GreetResponse| answer.founders.get(&node).filter(|known| !known.is_empty()).cloned();
    if answers.iter().filter_map(recorded).any(|known| known != incarnation) {
        return Finding::OtherDirectory;
    }
    if let Some(answer) = answers.iter().find(|answer| recorded(answer).is_some() || answer.incarnation == incarnation)
    {
        return Finding::Recorded(Founders(answer.founders.clone()));
    }
    if answers.iter().any(|answer| !answer.cluster_id.is_empty()) {
        return Finding::Unrecorded;
    }
    let others = answers.iter().filter(|answer| !answer.opening);
    let others = others.map(|answer| (answer.node_id, answer.own_incarnation.clone()));
    let found: BTreeMap<_, _> = others.chain([(node, incarnation.clone())]).collect();
    match founders - &found.keys().copied().collect() {
        missing if missing.is_empty() => Finding::AllEmpty(Founders(found)),
        missing => Finding::Missing(missing),
    }
}

/// Waits until this node may vote, or is not admitted. Returns what the other nodes have said last.
pub(super) async fn wait_until_recorded(
    server: &Server,
    plan: &Bootstrap,
    addresses: &[String],
) -> Result<Admission, BootstrapError> {
    let (node, incarnation) = (server.directory.this_node(), &server.metadata.incarnation);
    let (began, warnings, mut previous) = (Instant::now(), Throttle::new(WARNING_INTERVAL), None);
    loop {
        let (admission, finding) = greet_and(server, &plan.cluster_id, addresses, |own, answers| {
            (decide(own, answers), find(node, incarnation, &plan.voters, answers))
        })
        .await;
        let is_refused = matches!(admission, Admission::NotAMember | Admission::Removed | Admission::Refused(_));
        if is_refused || !server.founders.lock().0.is_empty() || simulation::omits(Safeguard::FoundersRecord) {
            return Ok(admission);
        }
        match finding {
            Finding::OtherDirectory => return Ok(Admission::Refused(other_directory(node))),
            Finding::Unrecorded => return ask_to_join(server, plan, addresses).await.map(Admission::Member),
            // Only two equal rounds show that all these directories were empty at the same time.
            Finding::AllEmpty(founders) if previous.as_ref() != Some(&founders) => previous = Some(founders),
            Finding::AllEmpty(founders) | Finding::Recorded(founders) => {
                server.write_note(Note::Founders, founders.to_text()).await?;
                *server.founders.lock() = founders;
                return Ok(admission);
            }
            Finding::Missing(nodes) => {
                if began.elapsed() >= WARN_AFTER && warnings.admit("missing").is_some() {
                    tracing::warn!(
                        nodes = list(&nodes),
                        "the data directory is empty, and a cluster is founded only when all `peers` answer; waiting"
                    );
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(node_id: u8) -> GreetResponse {
        GreetResponse { node_id: node_id.into(), own_incarnation: vec![node_id].into(), ..Default::default() }
    }

    fn as_third(answers: &[GreetResponse]) -> Finding {
        find(3, &vec![3].into(), &BTreeSet::from([1, 2, 3]), answers)
    }

    #[test]
    fn a_cluster_is_founded_only_when_every_founder_says_that_it_is_empty() {
        let missing = Finding::Missing(BTreeSet::from([1]));
        assert_eq!(as_third(&[empty(2)]), missing);
        assert_eq!(as_third(&[GreetResponse { opening: true, ..empty(1) }, empty(2)]), missing);
        let Finding::AllEmpty(founders) = as_third(&[empty(1), empty(2)]) else { panic!("all are empty") };
        assert_eq!(founders.to_text(), "1=01 2=02 3=03");
    }

    #[test]
    fn one_founder_that_has_applied_nothing_still_knows_the_directory() {
        let laggard = |text| [GreetResponse { founders: Founders::parse(text).0, ..empty(2) }];
        assert_eq!(as_third(&laggard("1=01 2=02 3=ff")), Finding::OtherDirectory);
        assert_eq!(as_third(&laggard("2=02 3=03")), Finding::Recorded(Founders::parse("2=02 3=03")));
    }

    #[test]
    fn a_member_without_a_record_cannot_vouch_for_a_directory() {
        assert_eq!(as_third(&[GreetResponse { cluster_id: "c".into(), known: true, ..empty(2) }]), Finding::Unrecorded);
    }
}
