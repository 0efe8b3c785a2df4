//! Nexus endpoints on the system shard: a name for a task queue or a URL, and the namespaces that may call it.

use proto::everstep::nexus::v1::{AllowCallers, CreateEndpoint, DeleteEndpoint, Endpoint, UpdateEndpoint};
use proto::temporal::api::enums::v1::ResourceExhaustedCause;
use proto::temporal::api::nexus::v1::EndpointSpec;
use proto::temporal::api::nexus::v1::endpoint_target::Variant;

use crate::op::answer;
use crate::reject::{Decided, code};
use crate::{Context, Reject, Rule, tables};

pub const ENDPOINTS_MAX: usize = 1000;
pub const CALLERS_MAX: usize = 1000;

pub fn name(row: &Endpoint) -> &str {
    row.spec.as_ref().map_or("", |spec| &spec.name)
}

pub fn target(row: &Endpoint) -> Option<&Variant> {
    row.spec.as_ref()?.target.as_ref()?.variant.as_ref()
}

/// Describes an endpoint's target for people. A URL loses its credentials and its query, which may hold a key.
pub fn target_text(row: &Endpoint) -> String {
    match target(row) {
        Some(Variant::Worker(to)) => format!("task queue {:?} in {}", to.task_queue, to.namespace),
        Some(Variant::External(to)) => {
            let (scheme, rest) =
                to.url.split(['?', '#']).next().and_then(|url| url.split_once("://")).unwrap_or_default();
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            format!("{scheme}://{}/{path}", authority.rsplit('@').next().unwrap_or_default())
        }
        None => String::new(),
    }
}

pub fn callers_text(row: &Endpoint) -> String {
    let mut names: Vec<_> = row.callers.values().map(String::as_str).collect();
    names.sort_unstable();
    match (row.any_caller, names.is_empty()) {
        (true, _) => "any namespace".into(),
        (false, true) => "no namespace".into(),
        (false, false) => names.join(", "),
    }
}

pub fn allows(row: &Endpoint, namespace_id: &str) -> bool {
    row.any_caller || row.callers.contains_key(namespace_id)
}

pub fn create(ctx: &mut Context<'_, '_>, op: &CreateEndpoint) -> Decided<answer::Kind> {
    if tables::count_endpoints(ctx.txn, ENDPOINTS_MAX)? >= ENDPOINTS_MAX {
        let text = format!("a cluster has at most {ENDPOINTS_MAX} Nexus endpoints");
        return Err(Reject::resource_exhausted(ResourceExhaustedCause::PersistenceStorageLimit, text).into());
    }
    let row = Endpoint { id: ctx.new_id(), create_time: ctx.now, any_caller: op.any_caller, ..Default::default() };
    store(ctx, row, op.spec.as_ref(), "creating")
}

pub fn update(ctx: &mut Context<'_, '_>, op: &UpdateEndpoint) -> Decided<answer::Kind> {
    let missing = || Reject::not_found(format!("error updating Nexus endpoint. endpoint ID {} not found", op.id));
    let row = tables::endpoint(ctx.txn, &op.id)?.ok_or_else(missing)?;
    if row.version != op.version {
        let text = format!("nexus endpoint version mismatch. received: {} expected {}", op.version, row.version);
        return Err(Reject::failed_precondition(text).into());
    }
    tables::delete_endpoint(ctx.txn, &row);
    store(ctx, Endpoint { update_time: ctx.now, ..row }, op.spec.as_ref(), "updating")
}

/// Stores the next version of an endpoint.
fn store(ctx: &mut Context<'_, '_>, row: Endpoint, spec: Option<&EndpointSpec>, verb: &str) -> Decided<answer::Kind> {
    let mut row = Endpoint { version: row.version + 1, spec: spec.cloned(), ..row };
    row.target_namespace_id = match target(&row) {
        Some(Variant::Worker(worker)) => namespace_id(ctx, &worker.namespace)?.ok_or_else(|| {
            let text = "could not verify namespace referenced by target exists";
            Reject::failed_precondition(format!("{text}: Namespace {} is not found.", worker.namespace))
        })?,
        Some(Variant::External(_)) => String::new(),
        None => return Err(Reject::invalid_argument("empty target variant").into()),
    };
    if tables::endpoint_named(ctx.txn, name(&row))?.is_some() {
        let text = format!("error {verb} Nexus endpoint. Endpoint with name {} already registered", name(&row));
        return Err(Reject::new(code::ALREADY_EXISTS, text).into());
    }
    tables::put_endpoint(ctx.txn, &row);
    Ok(answer::Kind::Endpoint(row))
}

fn namespace_id(ctx: &Context<'_, '_>, name: &str) -> Decided<Option<String>> {
    let found = tables::namespace_by_name(ctx.txn, name)?;
    Ok(found.filter(|row| !crate::system::namespace::is_deleted(row)).map(|row| row.id))
}

pub fn delete(ctx: &mut Context<'_, '_>, op: &DeleteEndpoint) -> Decided<answer::Kind> {
    let missing = || Reject::not_found(format!("error deleting nexus endpoint with ID: {}", op.id));
    let row = tables::endpoint(ctx.txn, &op.id)?.ok_or_else(missing)?;
    tables::delete_endpoint(ctx.txn, &row);
    Ok(answer::Kind::Endpoint(row))
}

/// Callers are stored by id, so a new namespace does not inherit the permission of a deleted one with the same name.
pub fn allow_callers(ctx: &mut Context<'_, '_>, op: &AllowCallers) -> Decided<answer::Kind> {
    let missing = || Reject::not_found(format!("Nexus endpoint {:?} not found", op.endpoint));
    let mut row = tables::endpoint_named(ctx.txn, &op.endpoint)?.ok_or_else(missing)?;
    if op.namespaces.len() > CALLERS_MAX {
        return Err(Reject::invalid_argument(format!("an endpoint lists at most {CALLERS_MAX} namespaces")).into());
    }
    row.any_caller = op.any_caller;
    row.callers.clear();
    for name in &op.namespaces {
        let id = namespace_id(ctx, name)?.ok_or_else(|| Reject::namespace_not_found(name))?;
        row.callers.insert(id, name.clone());
        ctx.txn.budget.check()?;
    }
    tables::put_endpoint(ctx.txn, &row);
    Ok(answer::Kind::Endpoint(row))
}

/// Refuses the deletion of a namespace that is an endpoint's target.
pub fn check_not_a_target(ctx: &Context<'_, '_>, namespace_id: &str) -> Decided<()> {
    if !ctx.has(Rule::Nexus) {
        return Ok(());
    }
    let Some(name) = tables::endpoint_into(ctx.txn, namespace_id)? else { return Ok(()) };
    let text = format!("cannot delete a namespace that is a target of a Nexus endpoint {name}");
    Err(Reject::failed_precondition(text).into())
}
