//! temporal.api.operatorservice.v1.OperatorService: search attributes, deletion of namespaces, the list of clusters,
//! Nexus endpoints.

use std::sync::Arc;

use everstep_reads as reads;
use everstep_reads::search_attributes::is_reserved;
use proto::Message;
use proto::temporal::api::enums::v1::IndexedValueType;
use proto::temporal::api::operatorservice::v1 as service;
use statemachine::Reject;
use statemachine::op::op::Kind;
use statemachine::op::{ChangeSearchAttributes, DeleteNamespace, answer};
use statemachine::time::nanos_or_zero;

use super::call::Call;
use super::errors::ApiError;
use super::frontend::{CALL_TIMEOUT, Frontend, name_of};
use super::serve::serve;
use super::{nexus_endpoints, validate};

pub struct OperatorService {
    frontend: Arc<Frontend>,
}

impl OperatorService {
    pub fn new(frontend: Arc<Frontend>) -> Self {
        Self { frontend }
    }
}

serve! { operator_service_server::OperatorService {
    add_search_attributes(AddSearchAttributesRequest) -> AddSearchAttributesResponse = add_search_attributes;
    remove_search_attributes(RemoveSearchAttributesRequest) -> RemoveSearchAttributesResponse = remove_search_attributes;
    list_search_attributes(ListSearchAttributesRequest) -> ListSearchAttributesResponse = list_search_attributes;
    delete_namespace(DeleteNamespaceRequest) -> DeleteNamespaceResponse = delete_namespace;
    list_clusters(ListClustersRequest) -> ListClustersResponse = list_clusters;
    create_nexus_endpoint(CreateNexusEndpointRequest) -> CreateNexusEndpointResponse = nexus_endpoints::create;
    update_nexus_endpoint(UpdateNexusEndpointRequest) -> UpdateNexusEndpointResponse = nexus_endpoints::update;
    delete_nexus_endpoint(DeleteNexusEndpointRequest) -> DeleteNexusEndpointResponse = nexus_endpoints::delete;
    get_nexus_endpoint(GetNexusEndpointRequest) -> GetNexusEndpointResponse = nexus_endpoints::get;
    list_nexus_endpoints(ListNexusEndpointsRequest) -> ListNexusEndpointsResponse = nexus_endpoints::list;
} }

async fn add_search_attributes(
    frontend: &Frontend,
    call: Call<service::AddSearchAttributesRequest>,
) -> Result<service::AddSearchAttributesResponse, ApiError> {
    frontend.authorize(&call, &call.message.namespace)?;
    let op = ChangeSearchAttributes {
        namespace: call.message.namespace.clone(),
        add: call.message.search_attributes.clone(),
        ..Default::default()
    };
    check_added(&op)?;
    change_search_attributes(frontend, &call, op).await?;
    Ok(service::AddSearchAttributesResponse {})
}

async fn remove_search_attributes(
    frontend: &Frontend,
    call: Call<service::RemoveSearchAttributesRequest>,
) -> Result<service::RemoveSearchAttributesResponse, ApiError> {
    frontend.authorize(&call, &call.message.namespace)?;
    let op = ChangeSearchAttributes {
        namespace: call.message.namespace.clone(),
        remove: call.message.search_attributes.clone(),
        ..Default::default()
    };
    check_removed(&op)?;
    change_search_attributes(frontend, &call, op).await?;
    Ok(service::RemoveSearchAttributesResponse {})
}

async fn list_search_attributes(
    frontend: &Frontend,
    call: Call<service::ListSearchAttributesRequest>,
) -> Result<service::ListSearchAttributesResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    Ok(reads::namespaces::list_search_attributes(&namespace))
}

/// Lists this cluster only: there is no replication between clusters.
async fn list_clusters(
    frontend: &Frontend,
    _: Call<service::ListClustersRequest>,
) -> Result<service::ListClustersResponse, ApiError> {
    let router = &frontend.router;
    let cluster = router.directory.cluster().ok_or_else(|| router.not_ready())?;
    let only = service::ClusterMetadata {
        cluster_name: frontend.config.cluster_name.clone(),
        cluster_id: cluster.cluster_id.clone(),
        initial_failover_version: 1,
        history_shard_count: i32::try_from(
            statemachine::split::layout::ranges(cluster.data_shards, &cluster.splits).len(),
        )
        .unwrap_or(i32::MAX),
        is_connection_enabled: true,
        is_replication_enabled: true,
        ..Default::default()
    };
    Ok(service::ListClustersResponse { clusters: vec![only], ..Default::default() })
}

fn check_added(op: &ChangeSearchAttributes) -> Result<(), Reject> {
    if op.add.is_empty() {
        return Err(Reject::invalid_argument("SearchAttributes are not set on request."));
    }
    for (name, kind) in &op.add {
        validate::required("SearchAttribute name", name)?;
        if is_reserved(name) {
            return Err(Reject::invalid_argument(format!("Search attribute {name} is reserved by system.")));
        }
        // Temporal limits the number of attributes per type. Its limit for an unknown type is 0, hence this message.
        if !IndexedValueType::try_from(*kind).is_ok_and(|kind| kind != IndexedValueType::Unspecified) {
            let kind = if *kind == 0 { "Unspecified".into() } else { kind.to_string() };
            let text = "Unable to create search attributes: cannot have more than 0 search attribute of type";
            return Err(Reject::invalid_argument(format!("{text} {kind}.")));
        }
    }
    Ok(())
}

fn check_removed(op: &ChangeSearchAttributes) -> Result<(), Reject> {
    if op.remove.is_empty() {
        return Err(Reject::invalid_argument("SearchAttributes are not set on request."));
    }
    match op.remove.iter().find(|name| is_reserved(name)) {
        Some(name) => Err(Reject::invalid_argument(format!("Unable to remove non-custom search attributes: {name}."))),
        None => Ok(()),
    }
}

async fn change_search_attributes<T: Message + prost::Name>(
    frontend: &Frontend,
    call: &Call<T>,
    op: ChangeSearchAttributes,
) -> Result<(), ApiError> {
    let namespace = frontend.namespace(call, &op.namespace).await?;
    frontend.configure(&namespace.id, Kind::ChangeSearchAttributes(op), call.until(CALL_TIMEOUT)).await?;
    Ok(())
}

async fn delete_namespace(
    frontend: &Frontend,
    call: Call<service::DeleteNamespaceRequest>,
) -> Result<service::DeleteNamespaceResponse, ApiError> {
    let service::DeleteNamespaceRequest { namespace, namespace_id, namespace_delete_delay } = &call.message;
    match (namespace.is_empty(), namespace_id.is_empty()) {
        (true, true) => return Err(Reject::invalid_argument("Namespace not set on request.").into()),
        (false, false) => {
            let text = "Only one of namespace name or Id should be set on request.";
            return Err(Reject::invalid_argument(text).into());
        }
        (false, true) => {
            validate::length("Namespace", namespace)?;
            frontend.authorize(&call, namespace)?;
        }
        (true, false) => drop(frontend.namespace_by_id(&call, namespace_id).await?),
    }
    let op = DeleteNamespace {
        namespace: namespace.clone(),
        namespace_id: namespace_id.clone(),
        keep_for: nanos_or_zero(namespace_delete_delay.as_ref()),
    };
    let done = frontend.propose_to_system(Kind::DeleteNamespace(op), call.until(CALL_TIMEOUT)).await?;
    match done.answer {
        answer::Kind::Namespace(answer) => {
            let deleted = answer.namespace.unwrap_or_default();
            Ok(service::DeleteNamespaceResponse { deleted_namespace: name_of(&deleted).to_owned() })
        }
        _ => Err(ApiError::Internal("unexpected answer to DeleteNamespace")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn added(name: &str, kind: i32) -> Result<(), String> {
        let op = ChangeSearchAttributes { add: [(name.to_owned(), kind)].into(), ..Default::default() };
        check_added(&op).map_err(|reject| reject.message().to_owned())
    }

    fn removed(name: &str) -> Result<(), String> {
        let op = ChangeSearchAttributes { remove: vec![name.to_owned()], ..Default::default() };
        check_removed(&op).map_err(|reject| reject.message().to_owned())
    }

    #[test]
    fn names_of_the_system_are_neither_added_nor_removed() {
        for name in ["WorkflowId", "NamespaceId", "TemporalThing", "BuildIds"] {
            assert_eq!(added(name, 2), Err(format!("Search attribute {name} is reserved by system.")));
        }
        for name in ["WorkflowId", "BuildIds"] {
            assert_eq!(removed(name), Err(format!("Unable to remove non-custom search attributes: {name}.")));
        }
        assert_eq!((added("Color", 2), removed("Color")), (Ok(()), Ok(())));
    }

    #[test]
    fn a_type_must_exist() {
        let text = "Unable to create search attributes: cannot have more than 0 search attribute of type Unspecified.";
        assert_eq!(added("Color", 0), Err(text.into()));
        assert!(added("Color", 99).is_err());
    }
}
