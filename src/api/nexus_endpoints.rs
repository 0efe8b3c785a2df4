//! The RPCs that manage Nexus endpoints.

use everstep_base::token::{ListPage, TokenKind, bad_page_token};
use everstep_cluster::Target;
use everstep_raft::ReadView;
use proto::Message;
use proto::everstep::nexus::v1::{CreateEndpoint, DeleteEndpoint, Endpoint as Row, Op, UpdateEndpoint, op::Kind};
use proto::temporal::api::nexus::v1::{Endpoint, EndpointSpec, endpoint_target::Variant};
use proto::temporal::api::operatorservice::v1 as service;
use statemachine::nexus::endpoint::name;
use statemachine::op::{answer, op};
use statemachine::time::timestamp_if_set;
use statemachine::{Reject, Rule, tables};

use super::call::Call;
use super::errors::ApiError;
use super::frontend::{CALL_TIMEOUT, Frontend};
use super::validate;

const NAME_BYTES_MAX: usize = 200;
const QUEUE_BYTES_MAX: usize = 1000;
const URL_BYTES_MAX: usize = 4096;
const DESCRIPTION_BYTES_MAX: usize = 20_000;
const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1000;

pub async fn create(
    frontend: &Frontend,
    call: Call<service::CreateNexusEndpointRequest>,
) -> Result<service::CreateNexusEndpointResponse, ApiError> {
    check_spec(call.message.spec.as_ref())?;
    let op = CreateEndpoint { spec: call.message.spec.clone(), any_caller: frontend.config.nexus.allow_any_caller };
    Ok(service::CreateNexusEndpointResponse {
        endpoint: Some(change(frontend, &call, Kind::CreateEndpoint(op)).await?),
    })
}

pub async fn update(
    frontend: &Frontend,
    call: Call<service::UpdateNexusEndpointRequest>,
) -> Result<service::UpdateNexusEndpointResponse, ApiError> {
    let service::UpdateNexusEndpointRequest { id, version, spec } = call.message.clone();
    check_spec(spec.as_ref())?;
    // Temporal does not check an update's id, and so does not find it.
    check_id(&id).map_err(|malformed| Reject::not_found(malformed.message()))?;
    let op = Kind::UpdateEndpoint(UpdateEndpoint { id, version, spec });
    Ok(service::UpdateNexusEndpointResponse { endpoint: Some(change(frontend, &call, op).await?) })
}

/// As in Temporal, the version must be positive, but is not compared.
pub async fn delete(
    frontend: &Frontend,
    call: Call<service::DeleteNexusEndpointRequest>,
) -> Result<service::DeleteNexusEndpointResponse, ApiError> {
    check_id(&call.message.id)?;
    if call.message.version <= 0 {
        return Err(Reject::invalid_argument("endpoint version is non-positive").into());
    }
    change(frontend, &call, Kind::DeleteEndpoint(DeleteEndpoint { id: call.message.id.clone() })).await?;
    Ok(service::DeleteNexusEndpointResponse {})
}

pub async fn get(
    frontend: &Frontend,
    call: Call<service::GetNexusEndpointRequest>,
) -> Result<service::GetNexusEndpointResponse, ApiError> {
    let id = &call.message.id;
    check_id(id)?;
    let row = tables::endpoint(&read(frontend, &call).await?, id)?;
    let row = row.ok_or_else(|| Reject::not_found(format!("Nexus endpoint with ID `{id}` not found")))?;
    Ok(service::GetNexusEndpointResponse { endpoint: Some(shown(row)) })
}

/// Lists endpoints in the order of their names.
pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListNexusEndpointsRequest>,
) -> Result<service::ListNexusEndpointsResponse, ApiError> {
    let request = &call.message;
    let size = match usize::try_from(request.page_size) {
        Err(_) => return Err(Reject::invalid_argument("page_size is negative").into()),
        Ok(0) => PAGE_DEFAULT,
        Ok(size @ ..=PAGE_MAX) => size,
        Ok(_) => return Err(Reject::invalid_argument(format!("page_size exceeds limit of {PAGE_MAX}")).into()),
    };
    let (rows, tokens) = (read(frontend, &call).await?, frontend.tokens()?);
    let mut page = service::ListNexusEndpointsResponse::default();
    if !request.name.is_empty() {
        page.endpoints.extend(tables::endpoint_named(&rows, &request.name)?.map(shown));
        return Ok(page);
    }
    let from: ListPage = match request.next_page_token.is_empty() {
        true => ListPage::default(),
        false => tokens.open(TokenKind::ListPage, "", &request.next_page_token).map_err(bad_page_token)?,
    };
    let found = tables::endpoints_after(&rows, &String::from_utf8_lossy(&from.after), size)?;
    if let Some(last) = found.last().map(name)
        && !tables::endpoints_after(&rows, last, 1)?.is_empty()
    {
        page.next_page_token =
            tokens.seal(TokenKind::ListPage, "", &ListPage { after: last.to_owned().into(), as_of: None });
    }
    page.endpoints.extend(found.into_iter().map(shown));
    Ok(page)
}

async fn read<T>(frontend: &Frontend, call: &Call<T>) -> Result<ReadView, ApiError> {
    Ok(frontend.router.read(Target::System, call.until(CALL_TIMEOUT)).await?)
}

async fn change<T>(frontend: &Frontend, call: &Call<T>, kind: Kind) -> Result<Endpoint, ApiError> {
    // SDKs do not retry these calls, and a test makes them as soon as its server listens.
    frontend.namespaces.until_open(call.until(CALL_TIMEOUT)).await?;
    frontend.require("Nexus endpoints", Rule::Nexus)?;
    match frontend.propose_to_system(op::Kind::Nexus(Op { kind: Some(kind) }), call.until(CALL_TIMEOUT)).await?.answer {
        answer::Kind::Endpoint(row) => Ok(shown(row)),
        _ => Err(ApiError::Internal("unexpected answer to a change of an endpoint")),
    }
}

fn shown(row: Row) -> Endpoint {
    Endpoint {
        url_prefix: format!("/nexus/endpoints/{}/services", row.id),
        id: row.id,
        version: row.version,
        spec: row.spec,
        created_time: timestamp_if_set(row.create_time),
        last_modified_time: timestamp_if_set(row.update_time),
    }
}

pub(super) fn check_id(id: &str) -> Result<(), Reject> {
    let why = match (id.len(), tables::id_bytes(id)) {
        (0, _) => return Err(Reject::invalid_argument("endpoint ID not set")),
        (36, Some(_)) => return Ok(()),
        (36, None) => "invalid UUID format".to_owned(),
        (length, _) => format!("invalid UUID length: {length}"),
    };
    Err(Reject::invalid_argument(format!("malformed endpoint ID: {why:?}")))
}

/// Names all mistakes of a spec in one error, as Temporal does.
fn check_spec(spec: Option<&EndpointSpec>) -> Result<(), Reject> {
    let spec = spec.cloned().unwrap_or_default();
    let description = (spec.description.as_ref().map_or(0, Message::encoded_len) > DESCRIPTION_BYTES_MAX)
        .then(|| format!("description size exceeds limit of {DESCRIPTION_BYTES_MAX}"));
    let target = target_mistake(spec.target.and_then(|target| target.variant));
    match [name_mistake(&spec.name), target, description].into_iter().flatten().collect::<Vec<_>>().join(", ") {
        mistakes if mistakes.is_empty() => Ok(()),
        mistakes => Err(Reject::invalid_argument(mistakes)),
    }
}

fn name_mistake(name: &str) -> Option<String> {
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    Some(match name.as_bytes() {
        [] => "endpoint name not set".into(),
        long if long.len() > NAME_BYTES_MAX => format!("endpoint name exceeds length limit of {NAME_BYTES_MAX}"),
        [first, inner @ .., last]
            if first.is_ascii_alphabetic() && inner.iter().all(is_inner) && last.is_ascii_alphanumeric() =>
        {
            return None;
        }
        _ => format!("endpoint name must match the regex: {:?}", r"^[a-zA-Z][a-zA-Z0-9\-]*[a-zA-Z0-9]$"),
    })
}

fn target_mistake(target: Option<Variant>) -> Option<String> {
    let queue = |why: &str| format!("invalid target task queue: {why:?}");
    Some(match target {
        None => "empty target variant".into(),
        Some(Variant::Worker(to)) if to.namespace.is_empty() => "target namespace not set".into(),
        Some(Variant::Worker(to)) if to.task_queue.is_empty() => queue("taskQueue is not set"),
        Some(Variant::Worker(to)) if to.task_queue.len() > QUEUE_BYTES_MAX => queue("taskQueue length exceeds limit"),
        Some(Variant::Worker(to)) if to.task_queue.starts_with("/_sys/") => {
            queue("task queue name cannot start with reserved prefix /_sys/")
        }
        Some(Variant::Worker(_)) => return None,
        Some(Variant::External(to)) if to.url.is_empty() => "empty target URL".into(),
        Some(Variant::External(to)) if to.url.len() > URL_BYTES_MAX => {
            format!("target URL length exceeds limit of {URL_BYTES_MAX}")
        }
        Some(Variant::External(to)) => match validate::url::parse(&to.url) {
            Err(why) => format!("invalid target URL: {why}"),
            Ok(url) if url.scheme != "http" && url.scheme != "https" => {
                format!("invalid target URL scheme: {:?}, expected http or https", url.scheme)
            }
            Ok(url) if url.host.is_empty() => "invalid target URL: missing host".into(),
            Ok(_) => return None,
        },
    })
}
