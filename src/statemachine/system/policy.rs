//! The cluster's policy: the sections of the configuration that must not depend on one node's file, such as `[auth]`. Here they are
//! opaque texts; `everstep_base::config::policy` knows their keys.
//!
//! Each node declares the sections of its file. The first members' files set the policy. Afterwards only an operator's command
//! changes it, or an edit that most members' files have and none contradicts, unless it would undo a command. A missing section says nothing, so a node that joins
//! without `[auth]` cannot switch authentication off.

use std::collections::BTreeMap;

use super::members::refuse;
use crate::op::{Done, answer};
use crate::reject::{Decided, code};
use crate::settings::{DeclareFile, FileSections, Policy, PolicyOp, PutPolicy, policy_op};
use crate::{Context, Effect, Reject, tables};

/// Texts by the names of their sections.
pub type Sections = BTreeMap<String, String>;

/// The sections that name a storage, which two clusters must not share by accident.
pub const STORAGES: [&str; 2] = ["backup", "archive"];
/// Maximum size of the sections of one file, and of those in force.
pub const BYTES_MAX: usize = 64 << 10;
/// Far more sections than the configuration has.
const COMMANDED_MAX: usize = 32;

pub fn decide(ctx: &mut Context<'_, '_>, op: &PolicyOp) -> Decided<answer::Kind> {
    let Some(mut cluster) = tables::cluster(ctx.txn)? else { return refuse("there is no cluster yet") };
    let members = Vec::from_iter(tables::nodes(ctx.txn)?.into_iter().map(|node| node.node_id));
    let policy = cluster.policy.get_or_insert_with(|| Policy { founders: members.clone(), ..Default::default() });
    policy.files.retain(|node, _| members.contains(node));
    let before = policy.sections.clone();
    match op.kind.as_ref().ok_or_else(|| Reject::invalid_argument("unknown operation on the policy"))? {
        policy_op::Kind::Declare(file) if !members.contains(&file.node_id) => {
            return refuse(format!("node {} is not a member", file.node_id));
        }
        policy_op::Kind::Declare(file) => declare(policy, file, members.len())?,
        policy_op::Kind::Put(put) => replace(policy, put)?,
        policy_op::Kind::HasStandby(has_standby) => policy.has_standby = *has_standby,
    }
    policy.sections.retain(|_, text| !text.is_empty());
    policy.commanded.truncate(COMMANDED_MAX);
    check_size(&policy.sections)?;
    if policy.sections != before {
        policy.version = policy.version.saturating_add(1);
    }
    tables::put_cluster(ctx.txn, &cluster);
    ctx.txn.effect(Effect::ClusterChanged);
    Ok(answer::Kind::Done(Done {}))
}

pub fn check_size(sections: &Sections) -> Result<(), Reject> {
    if sections.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>() <= BYTES_MAX {
        return Ok(());
    }
    Err(Reject::invalid_argument(format!("the sections of the policy may have {BYTES_MAX} bytes together")))
}

fn declare(policy: &mut Policy, file: &DeclareFile, members: usize) -> Result<(), Reject> {
    check_size(&file.sections)?;
    let earlier = policy.files.insert(file.node_id, FileSections { sections: file.sections.clone() });
    let is_founder = policy.founders.contains(&file.node_id);
    policy.founders.retain(|node| *node != file.node_id);
    policy.has_standby |= is_founder && file.has_standby;
    for (name, text) in &file.sections {
        let is_edit = earlier.as_ref().is_some_and(|earlier| earlier.sections.get(name) != Some(text));
        let votes = Vec::from_iter(policy.files.values().filter_map(|file| file.sections.get(name)));
        let is_agreed = votes.len() > members / 2 && votes.iter().all(|vote| *vote == text);
        let has_majority = votes.iter().filter(|vote| **vote == text).count() > members / 2;
        if is_agreed && policy.sections.get(name).map_or("", String::as_str) == text {
            policy.commanded.retain(|other| other != name);
        }
        let may_edit = is_edit && is_agreed && !policy.commanded.contains(name);
        if may_edit || (is_founder && (has_majority || !policy.sections.contains_key(name))) {
            policy.sections.insert(name.clone(), text.clone());
        }
    }
    Ok(())
}

fn replace(policy: &mut Policy, put: &PutPolicy) -> Result<(), Reject> {
    let is_repeat =
        put.sections.iter().all(|(name, text)| policy.sections.get(name).map_or("", String::as_str) == text);
    if put.replaces != policy.version && !is_repeat {
        return Err(Reject::new(code::ABORTED, "the policy has changed meanwhile; try again"));
    }
    // A restore gives its first file's sections this way, before any file is declared.
    let is_in_no_file = |name: &&String| {
        !policy.files.is_empty()
            && policy.files.values().all(|file| file.sections.get(*name) != put.sections.get(*name))
    };
    policy.commanded.retain(|name| !put.sections.contains_key(name));
    policy
        .commanded
        .extend(put.sections.keys().filter(|name| is_in_no_file(name) || put.commanded.contains(name)).cloned());
    policy.sections.extend(put.sections.clone());
    // The file of a founder that has been down must not undo the operator's word.
    policy.founders.clear();
    Ok(())
}

/// Adjusts the policy of a recovered cluster, which begins a backup that no standby follows yet.
pub(super) fn recover(policy: &mut Policy, is_drill: bool) {
    policy.has_standby = false;
    if is_drill {
        policy.sections.retain(|name, _| !STORAGES.contains(&name.as_str()));
        policy.version = policy.version.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(policy: &mut Policy, members: usize, node_id: u64, auth: Option<&str>) -> Option<String> {
        let sections = Sections::from_iter(auth.map(|text| ("auth".into(), text.into())));
        declare(policy, &DeclareFile { node_id, sections, has_standby: false }, members).expect("it is small");
        policy.sections.get("auth").cloned()
    }

    fn founded(files: [Option<&str>; 3]) -> Policy {
        let mut policy = Policy { founders: vec![1, 2, 3], ..Default::default() };
        (1..).zip(files).for_each(|(node, auth)| drop(declared(&mut policy, 3, node, auth)));
        policy
    }

    #[test]
    fn any_founder_sets_a_section_and_no_later_node_does() {
        assert_eq!(founded([None, Some("a"), Some("b")]).sections["auth"], "a");
        assert_eq!(founded([Some("a"), Some("b"), Some("b")]).sections["auth"], "b");
        let mut open = founded([None; 3]);
        for node in 4..=7 {
            assert_eq!(declared(&mut open, node as usize, node, Some("a")), None);
        }
    }

    #[test]
    fn an_edit_counts_once_most_files_have_it_and_none_differs() {
        let mut policy = founded([Some("a"); 3]);
        declared(&mut policy, 4, 4, None);
        let after = [1, 2, 3].map(|node| declared(&mut policy, 4, node, Some("b")).unwrap_or_default());
        assert_eq!(after, ["a", "a", "b"]);
        let mut open = founded([None; 3]);
        assert_eq!([1, 2].map(|node| declared(&mut open, 3, node, Some("a"))), [None, Some("a".into())]);
    }

    #[test]
    fn a_command_outlasts_a_restore() {
        let mut policy = Policy::default();
        let put =
            PutPolicy { replaces: 0, sections: [("auth".into(), "b".into())].into(), commanded: vec!["auth".into()] };
        replace(&mut policy, &put).expect("it is the first");
        assert_eq!(
            ["a", "c"].map(|auth| declared(&mut policy, 1, 1, Some(auth))),
            [Some("b".into()), Some("b".into())]
        );
    }

    #[test]
    fn no_file_undoes_a_command() {
        let mut policy = founded([Some("a"); 3]);
        let put = |replaces, text: &str| PutPolicy {
            replaces,
            sections: [("auth".into(), text.into())].into(),
            commanded: Vec::new(),
        };
        replace(&mut policy, &put(0, "b")).expect("it has this version");
        assert!(replace(&mut policy, &put(7, "b")).is_ok() && replace(&mut policy, &put(7, "c")).is_err());
        for auth in [Some("a"), Some("c"), None] {
            assert!((1..=3).all(|node| declared(&mut policy, 3, node, auth).as_deref() == Some("b")));
        }
        for auth in ["b", "d"] {
            let after = [1, 2, 3].map(|node| declared(&mut policy, 3, node, Some(auth)));
            assert_eq!(after[2].as_deref(), Some(auth), "files that have caught up count again");
        }
    }
}
