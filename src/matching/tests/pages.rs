//! The pages of a workflow task's completion may arrive at different nodes.

use bytes::Bytes;

use super::three_nodes::cluster;
use crate::Limits;

const BYTES_MAX: usize = 1 << 20;

#[tokio::test(start_paused = true)]
async fn a_page_is_taken_once_from_the_node_that_has_it() {
    let cluster = cluster(Limits::default());
    for (node, number) in cluster.nodes.iter().zip(0_i32..) {
        assert!(node.keep_page(b"task", number, number.to_string().into(), BYTES_MAX));
    }
    assert_eq!(cluster.nodes[2].take_page("another task".into(), 0).await, None);
    for number in 0..3_i32 {
        assert_eq!(cluster.nodes[2].take_page("task".into(), number).await, Some(Bytes::from(number.to_string())));
        assert_eq!(cluster.nodes[2].take_page("task".into(), number).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_completion_that_exceeds_the_limit_loses_its_pages() {
    let cluster = cluster(Limits::default());
    let (node, half) = (&cluster.nodes[0], Bytes::from(vec![0_u8; BYTES_MAX / 2]));
    assert!(node.keep_page(b"small", 0, half.clone(), BYTES_MAX));
    assert_eq!([0, 1].map(|number| node.keep_page(b"large", number, half.clone(), BYTES_MAX)), [true, false]);
    assert!(node.take_page("large".into(), 0).await.is_none());
    assert!(node.take_page("small".into(), 0).await.is_some());
}
