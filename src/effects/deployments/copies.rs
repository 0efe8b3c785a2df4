//! Keeps a data shard's copy of all deployments' routing equal to the system shard's.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_cluster::{Router, SYSTEM_SHARD, Target};
use proto::everstep::deployment::v1::op::Kind;
use proto::everstep::deployment::v1::{CopyRouting, Routing};
use statemachine::{Fault, Kv, tables};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{CALL_TIMEOUT, Interrupted, propose, repeat};

/// Interval between comparisons, in case an Effect was lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Runs while this node leads the data shard.
pub async fn copy_routing(shard: u32, router: Arc<Router>, changed: Arc<Notify>) {
    repeat(shard, changed, || copy_differing(shard, &router)).await;
}

async fn copy_differing(shard: u32, router: &Arc<Router>) -> Result<Duration, Interrupted> {
    let (Some(system), Some(own)) = (router.directory.local(SYSTEM_SHARD), router.directory.local(shard)) else {
        return Ok(CALL_TIMEOUT);
    };
    let names = blocking::in_place(|| differing(&system, &own))?;
    drop((system, own));
    for (namespace_id, name) in names {
        // The copy is read first, so the system shard's row is at least as new as the one that the copy was made from.
        let deadline = Instant::now() + CALL_TIMEOUT;
        let copy = tables::routing(&router.read(Target::Shard(shard), deadline).await?, &namespace_id, &name)?;
        let original = tables::routing(&router.read(Target::System, deadline).await?, &namespace_id, &name)?;
        let (copy, routing) = (copy.unwrap_or_default(), original.and_then(|stored| stored.routing));
        if copy.routing != routing {
            let kind = Kind::CopyRouting(CopyRouting { routing, serial: copy.serial });
            propose(router, shard, (&namespace_id, &name), kind).await?;
        }
    }
    Ok(CHECK_INTERVAL)
}

/// Returns the namespace id and name of each deployment whose routing is not the same on both shards.
fn differing(one: &dyn Kv, other: &dyn Kv) -> Result<Vec<(String, String)>, Fault> {
    let name = |routing: &Routing| (routing.namespace_id.clone(), routing.name.clone());
    let (mut names, mut last) = (Vec::new(), None::<(String, String)>);
    loop {
        let next = |kv| {
            let row = tables::next_routing(kv, last.as_ref().map(|(id, name)| (id.as_str(), name.as_str())))?;
            row.map(|row| row.routing.ok_or_else(|| Fault::corrupt("routing row", "empty"))).transpose()
        };
        let (here, there) = (next(one)?, next(other)?);
        let Some(first) = here.iter().chain(&there).map(name).min() else { return Ok(names) };
        if here != there {
            names.push(first.clone());
        }
        last = Some(first);
    }
}
