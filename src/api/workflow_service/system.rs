//! Describes the server. Clients choose features by these capabilities, so only working ones may be listed.

use everstep_reads as reads;
use proto::temporal::api::workflowservice::v1::get_system_info_response::Capabilities;
use proto::temporal::api::workflowservice::v1::{
    GetClusterInfoRequest, GetClusterInfoResponse, GetSearchAttributesRequest, GetSearchAttributesResponse,
    GetSystemInfoRequest, GetSystemInfoResponse,
};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::Frontend;
use crate::versions::{SERVER_VERSION, SUPPORTED_CLIENTS};

pub async fn system_info(
    frontend: &Frontend,
    _: Call<GetSystemInfoRequest>,
) -> Result<GetSystemInfoResponse, ApiError> {
    let capabilities = Capabilities {
        signal_and_query_header: true,
        internal_error_differentiation: true,
        activity_failure_include_heartbeat: true,
        encoded_failure_attributes: true,
        supports_schedules: true,
        upsert_memo: true,
        eager_workflow_start: frontend.live.cluster().features.eager_workflow_start,
        // Without this, SDKs leave their build id out of the workflow tasks that they complete. It does not depend on
        // the format, because SDKs ask once, possibly before this node knows the cluster.
        build_id_based_versioning: true,
        sdk_metadata: true,
        count_group_by_execution_status: true,
        nexus: frontend.has(statemachine::Rule::Nexus),
        ..Default::default()
    };
    Ok(GetSystemInfoResponse { server_version: SERVER_VERSION.into(), capabilities: Some(capabilities) })
}

pub async fn cluster_info(
    frontend: &Frontend,
    _: Call<GetClusterInfoRequest>,
) -> Result<GetClusterInfoResponse, ApiError> {
    let cluster = frontend.router.directory.cluster().ok_or_else(|| frontend.router.not_ready())?;
    let clients = SUPPORTED_CLIENTS.iter().map(|(name, versions)| ((*name).to_owned(), (*versions).to_owned()));
    Ok(GetClusterInfoResponse {
        supported_clients: clients.collect(),
        server_version: SERVER_VERSION.into(),
        cluster_id: cluster.cluster_id.clone(),
        cluster_name: frontend.config.cluster_name.clone(),
        history_shard_count: i32::try_from(
            statemachine::split::layout::ranges(cluster.data_shards, &cluster.splits).len(),
        )
        .unwrap_or(i32::MAX),
        persistence_store: "everstep".into(),
        visibility_store: "everstep".into(),
        initial_failover_version: 1,
        failover_version_increment: 10,
        ..Default::default()
    })
}

pub async fn search_attributes(
    _: &Frontend,
    _: Call<GetSearchAttributesRequest>,
) -> Result<GetSearchAttributesResponse, ApiError> {
    Ok(reads::namespaces::get_search_attributes())
}
