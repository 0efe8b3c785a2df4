//! Pages of a lane whose tasks lie in many shards.

use std::cell::Cell;

use super::support::{pages_of, queue, task};
use crate::lane_pages::shorten;
use crate::{Page, Task};

/// Returns 2,000 tasks in ten shards, and the page of the first hundred.
fn spread(shard_of: fn(i64) -> i64) -> (Vec<Vec<Task>>, Page) {
    let nth = |time: i64| task(&queue("q"), &time.to_string(), 3, time);
    let shards = (0..10).map(|shard| (0..2000).filter(|time| shard_of(*time) == shard).map(nth).collect());
    (shards.collect(), Page { lane: nth(0).lane(), from: nth(0).place(), max: 100 })
}

fn read(shard: &[Task], page: &Page) -> Vec<Task> {
    pages_of(shard.iter(), &queue("q"), std::slice::from_ref(page))
}

#[test]
fn a_page_is_exact_and_costs_at_most_three_times_its_tasks() {
    for (shards, page) in [spread(|time| time % 10), spread(|time| time / 200)] {
        let rows = Cell::new(0);
        let counted = |tasks: &Vec<Task>| rows.set(rows.get() + tasks.len());
        let tasks = page.read(&shards, |shard, share| Ok::<_, ()>(read(shard, share)).inspect(counted));
        assert!(tasks.expect("no error").iter().map(|task| task.ready_time).eq(0..100));
        assert!(rows.get() <= 300, "{rows:?}");
    }
}

#[test]
fn a_page_ends_where_the_first_node_may_have_more() {
    for ((nodes, page), expected) in [(spread(|time| time % 10), 100), (spread(|time| time / 200), 20)] {
        let answers = Vec::from_iter(nodes.iter().map(|node| read(node, &page.share(nodes.len()))));
        let mut pages = [page];
        shorten(&mut pages, &answers);
        assert_eq!(pages[0].max, expected);
    }
}
