//! Starts this node's shards, and creates the cluster if it does not exist yet. An empty node gets here only once
//! `lifecycle` has found it a cluster, or `everstep init` has asked for one.
//!
//! A node first asks the other nodes whether it may take part (`membership::greet`), because a node that was removed or
//! has lost its data must not vote. A new cluster is then created in three steps: the system shard, the cluster record,
//! and the data shards. A node that joins an existing cluster asks for admission and reads the rest from the system
//! shard.
//!
//! Every step is idempotent and may be run by any node. A restart, even after a crash in the middle of bootstrap,
//! simply runs the same steps again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::boxed;
use everstep_base::simulation::{self, Safeguard};
use everstep_raft::{Group, OpenError, Origin};
use everstep_storage::StoreError;
use everstep_storage::identity::Note;
use futures::future::try_join_all;
use proto::temporal::api::workflowservice::v1::RegisterNamespaceRequest;
use rand::Rng;
use statemachine::split::layout;
use statemachine::{Format, Rule, op, state, tables};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::only_voter::StoredMembers;
use super::{Admission, alone, founding, member_file, only_voter, origin, replicas, rival_recovery};
use crate::admin::{access, policy, time_zones};
use crate::{RouteError, SYSTEM_SHARD, Server, Target, health};

/// How long a Raft group may be leaderless before any voter initializes it, instead of only its designated first voter.
const INITIALIZE_AFTER: Duration = Duration::from_millis(1500);
/// Timeout of one bootstrap proposal. A proposal that times out is retried.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the other founding nodes before writing the cluster record.
const FIRST_NODES_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a starting node waits for the leaders of existing data shards.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The configuration that a starting node needs to create, join or rejoin a cluster.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    pub cluster_id: String,
    pub data_dir: PathBuf,
    /// Where the node records, outside its data directory, how new that is.
    pub member_file: Option<PathBuf>,
    /// Number of data shards of a new cluster. An existing cluster keeps its number.
    pub data_shards: u32,
    /// The founding nodes of a new cluster. Empty when joining an existing cluster.
    pub voters: BTreeSet<u64>,
    /// Peer addresses of an existing cluster to join.
    pub join: Vec<String>,
    /// Peer addresses of all pods that are not fenced, if this node is one of them.
    pub pods: Vec<String>,
    /// Namespaces to create if they are missing.
    pub namespaces: Vec<RegisterNamespaceRequest>,
    /// Custom search attributes to create in each of `namespaces`, as a map from name to `IndexedValueType`.
    pub search_attributes: BTreeMap<String, i32>,
}

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the data directory belongs to the cluster `{found}`, not to `{configured}`")]
    OtherCluster { found: String, configured: String },
    #[error("{0}")]
    Refused(String),
    #[error(
        "node {0} was removed from the cluster; a node id is used once: to add it again, start it with a new data_dir and \
         `join`. Keep the old one if a node was ever started from an older disk image: it may have the only copy of writes, \
         which `everstep inspect` prints with --log or --truncated"
    )]
    Removed(u64),
    #[error("the system shard cannot be read")]
    Read(#[from] statemachine::Fault),
}

/// Returns when this node has its replicas and the system shard's latest rows, every shard with a quorum has had time to
/// elect a leader, and the first namespaces exist. The node may lead data shards long before that. `on_open` runs before it
/// can, once the system shard's rows can be read.
#[boxed]
pub async fn bootstrap(
    server: &Arc<Server>,
    plan: &Bootstrap,
    on_open: &(dyn Fn() + Sync),
) -> Result<(), BootstrapError> {
    let (earlier, members) = check_directory(server, plan).await?;
    // These tasks call other nodes, which refuse a call without the origin. They cannot wait for the end of bootstrap,
    // because a joining node may lead a shard before it serves.
    super::keep_members(server);
    health::watch(server);
    if server.groups.has_data(SYSTEM_SHARD) {
        server.write_uptime().await;
    }
    server.tasks.spawn("uptime", health::rollback::record_uptime(server.clone()));
    if let Some(path) = plan.member_file.clone() {
        server.tasks.spawn("member file", member_file::keep(server.clone(), path));
    }
    // The admission check must finish before any local replica can vote.
    let greeted = other_addresses(server, plan);
    let plan = &check_admission(server, plan, earlier, &members).await?;
    if !plan.join.is_empty() && !origin::has_joined(server).await? {
        let joined = ask_to_join(server, plan, &plan.join).await?;
        origin::store(server, plan, joined).await?;
    }
    // A new node records its start before it can acknowledge anything.
    if !server.groups.has_data(SYSTEM_SHARD) {
        server.write_uptime().await;
    }
    if server.is_recovered() {
        server.tasks.spawn("check of the lost nodes", rival_recovery::watch_lost_nodes(server.clone()));
    }
    let system = server.start_shard(SYSTEM_SHARD).await?;
    server.write_note(Note::Started, String::new()).await?;
    server.directory.row_versions.cluster_changed();
    on_open();
    if let Some(cluster) = stored(server)? {
        check(&cluster, plan)?;
        // The stored record names the data shards, so all shards can elect their leaders at the same time.
        start_data_shards(server, plan).await?;
    }
    let mut recorded = pin!(async {
        wait_for_leader(server, SYSTEM_SHARD, plan).await?;
        wait_for_cluster(server, &system, plan).await
    });
    let cluster = tokio::select! {
        cluster = &mut recorded => cluster?,
        admitted = wait_for_admission(server, plan), if server.directory.peers.identity().origin().uuid.is_none() => {
            origin::store(server, plan, admitted?).await?;
            recorded.await?
        }
    };
    check(&cluster, plan)?;
    origin::learn_uuid(server, plan, &cluster).await?;
    // A member that only the system shard names may go on as a recovered cluster.
    server.directory.update_peers();
    if other_addresses(server, plan).iter().any(|address| !greeted.contains(address)) {
        check_admission_again(server, plan).await?;
    }
    start_data_shards(server, plan).await?;
    health::damage::verify_old_files(server);
    server.tasks.spawn("replicas", replicas::keep(server.clone()));
    put_node(server, plan).await?;
    catch_up(server, plan).await?;
    declare_file(server, plan).await?;
    server.tasks.spawn("declaration of the file", policy::keep_file_declared(server.clone()));
    wait_for_data_shards(server, plan).await?;
    // The first requests to a new cluster must not meet the built-in time zones. The loop reports and retries a failure.
    tokio::time::timeout(PROPOSE_TIMEOUT, time_zones::update_led_shards(server)).await.ok();
    server.tasks.spawn("time zones", time_zones::keep_up_to_date(server.clone()));
    tokio::time::timeout(PROPOSE_TIMEOUT, access::update_led_shards(server)).await.ok();
    server.tasks.spawn("slots and seals", access::keep_up_to_date(server.clone()));
    server.tasks.spawn("location", store_location(server.clone(), plan.clone()));
    server.tasks.spawn("check for another cluster", super::superseded::stop_if_superseded(server.clone()));
    if server.directory.read_only().is_none() {
        create_namespaces(server, plan).await?;
    } else {
        create_namespaces_later(server, plan);
    }
    server.starting_since.lock().take();
    Ok(())
}

/// Fails if the node must not run with its data directory, and otherwise finishes a recovery. Returns the address at which the node
/// listened when it last ran, and the members that it knows.
async fn check_directory(server: &Server, plan: &Bootstrap) -> Result<(Option<String>, StoredMembers), BootstrapError> {
    health::damage::refusal(&plan.data_dir)?.map_or(Ok(()), |why| Err(BootstrapError::Refused(why)))?;
    member_file::check(server, plan)?;
    alone::refuse_if_called(server)?;
    rival_recovery::load_lineage(server)?;
    super::recover::finish(server, &plan.voters, &[other_addresses(server, plan), plan.pods.clone()].concat()).await?;
    let earlier = origin::load(server, plan).await?;
    super::superseded::refuse_if_given_up(&plan.data_dir, server.directory.uuid().as_deref())?;
    rival_recovery::ask_lost_nodes(server).await?;
    let members = StoredMembers::read(server).await?;
    only_voter::ask_members(server, plan, &members).await?;
    Ok((earlier, members))
}

fn create_namespaces_later(server: &Arc<Server>, plan: &Bootstrap) {
    let (later, plan) = (server.clone(), plan.clone());
    server.tasks.spawn("first namespaces", async move {
        later.directory.until_running().await;
        if let Err(error) = create_namespaces(&later, &plan).await {
            tracing::error!(%error, "cannot create the configured namespaces");
        }
    });
}

/// Asks the other nodes whether this node may take part with its configuration and data directory. `earlier` is the
/// address at which it listened when it last ran.
async fn check_admission(
    server: &Server,
    plan: &Bootstrap,
    earlier: Option<String>,
    members: &StoredMembers,
) -> Result<Bootstrap, BootstrapError> {
    let is_new = !server.groups.has_data(SYSTEM_SHARD);
    // Also greet this node's previous address: if the data directory was copied, the original may still run there.
    let earlier = earlier.filter(|address| *address != server.metadata.node.peer_address);
    let addresses: Vec<String> = other_addresses(server, plan).into_iter().chain(earlier).collect();
    let greet = || super::greet(server, &plan.cluster_id, &addresses);
    // Compare clocks before this node can lead a shard with data, because a leader's clock sets the shard's time.
    let (mut admission, ()) = tokio::join!(greet(), super::compare_clocks(server, &plan.join));
    super::superseded::ask_pods(server, plan, members.is_only_voter).await?;
    alone::look_for_members(server, plan, members).await?;
    if is_new && plan.join.is_empty() {
        admission = founding::wait_until_recorded(server, plan, &addresses).await?;
    }
    while is_new && admission == Admission::Opening {
        tracing::info!("waiting for another node to open its data, to learn whether a cluster exists");
        sleep(RETRY_DELAY).await;
        admission = greet().await;
    }
    let known = server.directory.peers.identity().origin();
    let is_welcome = matches!(admission, Admission::Member(_));
    match admission {
        Admission::Refused(why) => return Err(BootstrapError::Refused(why)),
        Admission::Removed => return Err(BootstrapError::Removed(server.directory.this_node())),
        Admission::NotAMember if known.uuid.is_none() && plan.join.is_empty() => {
            return Err(BootstrapError::Refused(format!(
                "node {} is not a member of the cluster `{}`: to make it one, start it with `join` instead of `peers`",
                server.directory.this_node(),
                plan.cluster_id
            )));
        }
        Admission::Member(origin) if known.uuid.is_none() => origin::store(server, plan, origin).await?,
        Admission::Member(_) | Admission::NoCluster | Admission::Opening | Admission::NotAMember => {
            origin::store(server, plan, Origin::clone(&known)).await?;
        }
    }
    let voters = if is_new && is_welcome { BTreeSet::new() } else { plan.voters.clone() };
    Ok(Bootstrap { voters, ..plan.clone() })
}

/// Has the cluster record this node's directory, and returns the cluster's origin.
pub(super) async fn ask_to_join(
    server: &Server,
    plan: &Bootstrap,
    addresses: &[String],
) -> Result<Origin, BootstrapError> {
    match super::join(server, &plan.cluster_id, addresses).await {
        Ok(joined) => {
            rival_recovery::inherit(server, &joined)?;
            Ok(Origin::parse(&joined.origin))
        }
        // Only a handshake tells a removal from other refusals.
        Err(why) => check_admission_again(server, plan).await.and(Err(BootstrapError::Refused(why))),
    }
}

/// Returns every address at which another node may be listening.
pub(super) fn other_addresses(server: &Server, plan: &Bootstrap) -> Vec<String> {
    let all: BTreeSet<String> =
        server.directory.peers.addresses().all().into_iter().chain(plan.join.iter().cloned()).collect();
    all.into_iter().collect()
}

/// Repeats the admission check while bootstrap waits. The node may have been removed meanwhile or may belong to another
/// cluster, and would then wait forever.
pub(super) async fn check_admission_again(server: &Server, plan: &Bootstrap) -> Result<Admission, BootstrapError> {
    server.directory.update_peers();
    match super::greet(server, &plan.cluster_id, &other_addresses(server, plan)).await {
        Admission::Refused(why) => Err(BootstrapError::Refused(why)),
        Admission::Removed => Err(BootstrapError::Removed(server.directory.this_node())),
        admission => Ok(admission),
    }
}

/// Greets the other nodes until a member returns the cluster's UUID. Until it knows the UUID, this node refuses RPCs
/// from an existing cluster.
async fn wait_for_admission(server: &Server, plan: &Bootstrap) -> Result<Origin, BootstrapError> {
    loop {
        sleep(RETRY_DELAY).await;
        match check_admission_again(server, plan).await? {
            Admission::Member(origin) if origin.uuid.is_some() => return Ok(origin),
            _ => {}
        }
    }
}

fn stored(server: &Server) -> Result<Option<Arc<state::Cluster>>, BootstrapError> {
    let Some(rows) = server.directory.local(SYSTEM_SHARD) else { return Ok(None) };
    Ok(tables::cluster(&rows)?.map(Arc::new))
}

fn check(cluster: &state::Cluster, plan: &Bootstrap) -> Result<(), BootstrapError> {
    if cluster.cluster_id == plan.cluster_id {
        return Ok(());
    }
    Err(BootstrapError::OtherCluster { found: cluster.cluster_id.clone(), configured: plan.cluster_id.clone() })
}

async fn start_data_shards(server: &Arc<Server>, plan: &Bootstrap) -> Result<(), BootstrapError> {
    replicas::start_all(server).await?;
    let mut own = server.directory.data_shards();
    own.retain(|shard| first_voter(*shard, plan) == Some(server.directory.this_node()));
    try_join_all(own.into_iter().map(|shard| found(server, shard, plan))).await.map(drop)
}

/// Makes the founding nodes the first voters of a shard. A shard with a placement exists already, even if this node has no
/// log of it.
async fn found(server: &Arc<Server>, shard: u32, plan: &Bootstrap) -> Result<(), BootstrapError> {
    let rows = server.directory.rows();
    if simulation::omits(Safeguard::SingleFounding) {
        server.start_shard(shard).await?;
    } else if rows.placements.contains_key(&shard) || rows.is_split(shard) || server.groups.group(shard).is_none() {
        return Ok(());
    }
    Ok(server.groups.initialize(shard, plan.voters.clone()).await?)
}

/// Returns the node that initializes a group and so becomes its first leader. Groups are spread over all voters.
fn first_voter(shard: u32, plan: &Bootstrap) -> Option<u64> {
    let turn = (shard as usize).checked_rem(plan.voters.len())?;
    plan.voters.iter().nth(turn).copied()
}

/// Waits for what the system shard has committed while this node was down, such as a revoked key or a paused task queue. A
/// leader that the node merely remembers says nothing about that.
async fn catch_up(server: &Arc<Server>, plan: &Bootstrap) -> Result<(), BootstrapError> {
    while !simulation::omits(Safeguard::CatchUp) {
        let Err(error) = server.router.read(Target::System, Instant::now() + INITIALIZE_AFTER).await else { break };
        tracing::debug!(%error, "waiting for the system shard");
        sleep(RETRY_DELAY).await;
        check_admission_again(server, plan).await?;
    }
    Ok(())
}

/// Waits until this node follows the cluster's policy, so that it never serves by its file alone.
async fn declare_file(server: &Arc<Server>, plan: &Bootstrap) -> Result<(), BootstrapError> {
    while timeout(PROPOSE_TIMEOUT, policy::declare_file(server)).await.is_err() {
        check_admission_again(server, plan).await?;
    }
    Ok(())
}

/// Waits until the data shards have leaders. A shard that has lost its quorum must not keep the node from serving the others, so
/// only those that are being founded or restored are waited for without end.
async fn wait_for_data_shards(server: &Arc<Server>, plan: &Bootstrap) -> Result<(), BootstrapError> {
    let until = Instant::now() + LEADERS_TIMEOUT;
    for shard in server.directory.data_shards() {
        let mut led = pin!(wait_for_leader(server, shard, plan));
        let has_existed = || server.directory.rows().placements.get(&shard).is_some_and(|place| !place.from_backup);
        match timeout_at(until, &mut led).await {
            Ok(led) => led?,
            Err(_) if has_existed() => tracing::info!(shard, "the shard has no leader yet; starting without it"),
            Err(_) => led.await?,
        }
    }
    Ok(())
}

/// Waits until the Raft group has a leader. Initializes the group if this node is its designated first voter, or if no
/// leader appears within `INITIALIZE_AFTER`.
async fn wait_for_leader(server: &Arc<Server>, shard: u32, plan: &Bootstrap) -> Result<(), BootstrapError> {
    if first_voter(shard, plan) == Some(server.directory.this_node()) {
        found(server, shard, plan).await?;
    }
    let mut leadership = server.directory.leadership(shard);
    loop {
        if server.groups.group(shard).is_none() && server.directory.leader_of(shard).is_none() {
            // The statuses name the leaders.
            server.status().await;
        }
        let led = leadership.wait_for(|now| now.leader.is_some());
        if timeout(INITIALIZE_AFTER, led).await.is_ok() || server.directory.rows().is_split(shard) {
            return Ok(());
        }
        if plan.voters.contains(&server.directory.this_node()) {
            found(server, shard, plan).await?;
        }
        tracing::debug!(shard, "waiting for a leader");
        check_admission_again(server, plan).await?;
    }
}

async fn wait_for_cluster(
    server: &Arc<Server>,
    system: &Arc<Group>,
    plan: &Bootstrap,
) -> Result<Arc<state::Cluster>, BootstrapError> {
    let (mut changed, mut greeted) = (server.directory.row_versions.watch_cluster(), Instant::now());
    loop {
        // The leader may have been starting when this node told it of a new address.
        if !system.is_leader() && greeted.elapsed() >= INITIALIZE_AFTER {
            check_admission_again(server, plan).await?;
            greeted = Instant::now();
        }
        changed.mark_unchanged();
        let cluster = stored(server)?;
        // Rows from before a recovery may name shards that it has given up.
        let is_current = |cluster: &Arc<_>| server.directory.uuid().is_none_or(|uuid| uuid == origin::uuid_of(cluster));
        if let Some(cluster) = cluster.clone().filter(is_current) {
            server.directory.row_versions.cluster_changed();
            return Ok(cluster);
        }
        if cluster.is_none() && system.is_leader() {
            let format = first_format(server).await;
            let init = init_cluster(server, plan, format);
            match server.router.propose(Target::System, init, Instant::now() + PROPOSE_TIMEOUT).await {
                Ok(_) => continue,
                Err(error) => tracing::warn!(%error, "cannot write the cluster record yet; retrying"),
            }
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = sleep(Duration::from_millis(100)) => {}
        }
    }
}

/// Returns the data format for a new cluster: the newest that all founding nodes support. If a founder does not start
/// in time, returns the oldest format, because that node may run an earlier version.
async fn first_format(server: &Arc<Server>) -> Format {
    let until = Instant::now() + FIRST_NODES_TIMEOUT;
    loop {
        match super::newest_of_all(&server.status().await) {
            Ok(format) => return format,
            Err(_) if Instant::now() < until => sleep(Duration::from_millis(50)).await,
            Err(_) => return Format::OLDEST,
        }
    }
}

fn init_cluster(server: &Server, plan: &Bootstrap, format: Format) -> op::Op {
    let mut token_key = vec![0; 32];
    rand::rng().fill_bytes(&mut token_key);
    let cluster = state::Cluster {
        cluster_id: plan.cluster_id.clone(),
        token_key: Bytes::from(token_key),
        data_shards: plan.data_shards,
        feature_level: format.number(),
        created: crate::now(),
        first_format: Format::NEWEST.number(),
        ..Default::default()
    };
    let own = server.metadata.node.clone();
    let others = server.directory.peers.nodes().into_iter().filter(|node| node.node_id != own.node_id);
    let nodes = std::iter::once(own.clone()).chain(others).collect();
    let slots = layout::ranges(plan.data_shards, []);
    let namespaces = first_namespaces(plan);
    let init = op::InitCluster { cluster: Some(cluster), slots, nodes, namespaces };
    op::Op { kind: Some(op::op::Kind::InitCluster(init)) }
}

/// Returns the namespaces to create together with the cluster. If none are configured, this is `default`, which clients
/// use when they name no namespace. A deleted `default` is not created again.
fn first_namespaces(plan: &Bootstrap) -> Vec<RegisterNamespaceRequest> {
    match plan.namespaces.as_slice() {
        [] => vec![RegisterNamespaceRequest { namespace: "default".into(), ..Default::default() }],
        configured => configured.to_vec(),
    }
}

/// Stores this node's location once the cluster's format has locations.
async fn store_location(server: Arc<Server>, plan: Bootstrap) {
    server.directory.until_format_has(Rule::Locations).await;
    if let Err(error) = put_node(&server, &plan).await {
        tracing::error!(%error, "cannot store the location of this node");
    }
}

/// Stores this node's addresses and location in the system shard if they have changed.
async fn put_node(server: &Arc<Server>, plan: &Bootstrap) -> Result<(), BootstrapError> {
    let own = &server.metadata.node;
    loop {
        let rows = server.directory.local(SYSTEM_SHARD).expect("the system shard was started above");
        let member = tables::member(&rows, own.node_id)?.unwrap_or_default();
        if super::is_other_directory(&member.incarnation, &server.metadata.incarnation) {
            return Err(BootstrapError::Refused(super::other_directory(own.node_id)));
        }
        let location =
            if server.directory.format().has(Rule::Locations) { own.location.clone() } else { String::new() };
        if tables::nodes(&rows)?.contains(&state::Node { location, ..own.clone() }) && !member.incarnation.is_empty() {
            return Ok(());
        }
        let put = op::PutNode { node: Some(own.clone()), incarnation: server.metadata.incarnation.clone() };
        commit(server, op::Op { kind: Some(op::op::Kind::PutNode(put)) }).await;
        check_admission_again(server, plan).await?;
    }
}

async fn create_namespaces(server: &Arc<Server>, plan: &Bootstrap) -> Result<(), BootstrapError> {
    for request in &plan.namespaces {
        let mut accepted = true;
        while let Some(op) = missing(server, request, &plan.search_attributes)? {
            if !accepted {
                tracing::error!(
                    namespace = request.namespace,
                    "cannot create the namespace as configured; skipping it"
                );
                break;
            }
            // A Reject may only mean that another node created the namespace first. The next iteration finds out.
            accepted = commit(server, op).await;
        }
    }
    Ok(())
}

/// Returns the next op needed to create or complete the namespace as configured.
fn missing(
    server: &Server,
    request: &RegisterNamespaceRequest,
    search_attributes: &BTreeMap<String, i32>,
) -> Result<Option<op::Op>, BootstrapError> {
    let rows = server.directory.local(SYSTEM_SHARD).expect("the system shard was started above");
    let Some(found) = tables::namespace_by_name(&rows, &request.namespace)? else {
        let register = op::RegisterNamespace { request: Some(request.clone()), archive_root: None };
        return Ok(Some(op::Op { kind: Some(op::op::Kind::RegisterNamespace(register)) }));
    };
    let mut add = search_attributes.clone();
    add.retain(|name, _| !found.search_attributes.contains_key(name));
    if add.is_empty() {
        return Ok(None);
    }
    let change = op::ChangeSearchAttributes { namespace: request.namespace.clone(), add, remove: Vec::new() };
    Ok(Some(op::Op { kind: Some(op::op::Kind::ChangeSearchAttributes(change)) }))
}

/// Commits a system shard op and waits until this node has applied it. Returns false if the op was rejected, either
/// because another node did the same first or because the op is invalid. A routing error returns true: the caller
/// checks whether the op is still needed and retries.
async fn commit(server: &Arc<Server>, op: op::Op) -> bool {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let outcome: Result<_, RouteError> = async {
        let committed = server.router.propose(Target::System, op, deadline).await?;
        server.router.wait_applied(committed.shard, committed.index, deadline).await?;
        Ok(committed.answer)
    }
    .await;
    match outcome {
        Ok(op::Answer { kind: Some(op::answer::Kind::Reject(reject)), .. }) => {
            tracing::info!(message = reject.message, "a startup operation was rejected");
            sleep(Duration::from_millis(50)).await;
            false
        }
        Ok(_) => true,
        Err(error) => {
            tracing::warn!(%error, "a startup operation failed; retrying");
            sleep(RETRY_DELAY).await;
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(voters: &[u64]) -> Bootstrap {
        Bootstrap {
            cluster_id: "blue".into(),
            data_dir: PathBuf::new(),
            member_file: None,
            data_shards: 3,
            voters: voters.iter().copied().collect(),
            join: Vec::new(),
            pods: Vec::new(),
            namespaces: Vec::new(),
            search_attributes: BTreeMap::new(),
        }
    }

    #[test]
    fn a_new_cluster_has_a_namespace() {
        let names = |plan: &Bootstrap| -> Vec<String> {
            first_namespaces(plan).into_iter().map(|request| request.namespace).collect()
        };
        let mut plan = plan(&[1]);
        assert_eq!(names(&plan), ["default"]);
        plan.namespaces.push(RegisterNamespaceRequest { namespace: "orders".into(), ..Default::default() });
        assert_eq!(names(&plan), ["orders"]);
    }

    #[test]
    fn the_first_leaders_are_spread_over_the_voters() {
        let three = plan(&[1, 2, 5]);
        assert_eq!([0, 1, 2, 3].map(|shard| first_voter(shard, &three)), [Some(1), Some(2), Some(5), Some(1)]);
        assert_eq!(first_voter(3, &plan(&[7])), Some(7));
        assert_eq!(first_voter(3, &plan(&[])), None);
    }
}
