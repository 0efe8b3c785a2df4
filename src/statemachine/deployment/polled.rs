//! Which versions of a deployment poll which of its task queues.
//!
//! A routing lists each build id once, and has a bit for it in each queue. Before format 4, each queue lists its build ids;
//! such a routing is converted by its next change.

use proto::everstep::deployment::v1::{Queue, Routing};

use super::fingerprint::fingerprint32;
use crate::{QueueKey, TaskType};

fn has_bit(queue: &Queue, at: usize) -> bool {
    queue.versions.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
}

fn set_bit(queue: &mut Queue, at: usize, is_set: bool) {
    let mut bits = queue.versions.to_vec();
    bits.resize(bits.len().max(at / 8 + 1), 0);
    bits.get_mut(at / 8).into_iter().for_each(|byte| *byte = *byte & !(1 << (at % 8)) | u8::from(is_set) << (at % 8));
    queue.versions = bits.into();
}

/// Returns the items that stand for the versions of a queue. `all` has one for each of the routing's build ids.
pub(super) fn selected<'a, T>(queue: &'a Queue, all: &'a [T]) -> impl Iterator<Item = &'a T> {
    all.iter().enumerate().filter(|(at, _)| has_bit(queue, *at)).map(|(_, item)| item)
}

/// Returns the queues that a version polls.
pub fn queues<'r>(routing: &'r Routing, build_id: &'r String) -> impl Iterator<Item = &'r Queue> {
    let at = routing.build_ids.iter().position(|known| known == build_id);
    routing
        .queues
        .iter()
        .filter(move |queue| at.is_some_and(|at| has_bit(queue, at)) || queue.build_ids.contains(build_id))
}

/// Returns the keys of the task queues that a version polls.
pub fn keys<'r>(routing: &'r Routing, build_id: &'r String) -> impl Iterator<Item = QueueKey> + 'r {
    queues(routing, build_id).filter_map(|queue| {
        let task_type = TaskType::from_number(queue.task_type)?;
        Some(QueueKey { namespace_id: routing.namespace_id.clone(), task_type, name: queue.name.clone() })
    })
}

/// Lists a build id in a queue, which is added if it is new.
pub(super) fn add(Routing { queues, .. }: &mut Routing, key: QueueKey, build_id: &String) {
    let task_type = key.task_type as i32;
    let at = queues.binary_search_by_key(&(task_type, &key.name), |queue| (queue.task_type, &queue.name));
    if let Err(at) = at {
        queues.insert(at, Queue { task_type, name: key.name, ..Default::default() });
    }
    if let Some(queue) = queues.get_mut(at.unwrap_or_else(|at| at)).filter(|queue| !queue.build_ids.contains(build_id))
    {
        queue.build_ids.push(build_id.clone());
    }
}

/// Returns the number that stands for a build id in the rows of task queues, which every task reads.
pub(super) fn hash(build_id: &str) -> u64 {
    let salted = [b"build:", build_id.as_bytes()].concat();
    u64::from(fingerprint32(build_id.as_bytes())) << 32 | u64::from(fingerprint32(&salted))
}

/// Turns the build ids that queues list into bits.
pub(super) fn compact(Routing { queues, build_ids, .. }: &mut Routing) {
    for queue in queues {
        for build_id in std::mem::take(&mut queue.build_ids) {
            let find = |wanted: &str| build_ids.iter().position(|known| known == wanted);
            let at = find(&build_id).or_else(|| find("")).unwrap_or(build_ids.len());
            match build_ids.get_mut(at) {
                Some(place) => *place = build_id,
                None => build_ids.push(build_id),
            }
            set_bit(queue, at, true);
        }
    }
}

/// Removes a version, and the queues that no other version polls.
pub(super) fn remove(routing: &mut Routing, build_id: &str) {
    let at = routing.build_ids.iter().position(|known| known == build_id);
    at.and_then(|at| routing.build_ids.get_mut(at)).into_iter().for_each(String::clear);
    routing.queues.retain_mut(|queue| {
        queue.build_ids.retain(|known| known != build_id);
        at.into_iter().for_each(|at| set_bit(queue, at, false));
        !queue.build_ids.is_empty() || queue.versions.iter().any(|bits| *bits != 0)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_version_takes_the_place_of_a_deleted_one_but_not_its_queues() {
        let queue = |name: &str, builds: std::ops::Range<u32>| Queue {
            name: name.into(),
            build_ids: builds.map(|build| build.to_string()).collect(),
            ..Default::default()
        };
        let names = |routing: &Routing, build: &str| {
            String::from_iter(queues(routing, &build.into()).map(|queue| &*queue.name))
        };
        let mut routing = Routing { queues: vec![queue("a", 0..20), queue("b", 9..10)], ..Default::default() };
        assert_eq!(names(&routing, "9"), "ab");
        compact(&mut routing);
        assert_eq!(["8", "9", "20"].map(|build| names(&routing, build)), ["a", "ab", ""]);
        remove(&mut routing, "9");
        routing.queues.push(queue("c", 20..21));
        compact(&mut routing);
        assert_eq!(["8", "9", "20"].map(|build| names(&routing, build)), ["a", "", "c"]);
        assert_eq!((routing.queues.len(), routing.build_ids.len()), (2, 20));
    }
}
