//! Runs a single node in this process.

use std::time::Instant;

use anyhow::Context;
use everstep_node as node;
use tokio_util::sync::CancellationToken;

use super::layout::Layout;
use super::ready;

pub(super) async fn run(layout: Layout, stop: CancellationToken) -> anyhow::Result<()> {
    let started = Instant::now();
    let config = layout.configs.first().context("a plan has a node")?.clone();
    let address = config.listen.api;
    let mut node = tokio::spawn(node::run(config, node::Options { init: true, ..Default::default() }, stop));
    tokio::select! {
        ended = &mut node => return ended?,
        () = ready::serving(&layout, address) => ready::announce(&layout, &layout.state, started),
    }
    node.await?
}
