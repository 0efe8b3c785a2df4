//! Describes and lists namespaces, from rows of the system shard.

use proto::temporal::api::enums::v1::ReplicationState;
use proto::temporal::api::operatorservice::v1::ListSearchAttributesResponse;
use proto::temporal::api::replication::v1::{ClusterReplicationConfig, NamespaceReplicationConfig};
use proto::temporal::api::workflowservice::v1::{DescribeNamespaceResponse, GetSearchAttributesResponse};
use statemachine::reject::Decided;
use statemachine::{Kv, Reject, state, tables};

use super::search_attributes::{PREDEFINED, SYSTEM};

/// Maximum and default number of namespaces in a page.
pub const PAGE_NAMESPACES_MAX: usize = 1000;

/// Describes a namespace, without the capabilities and limits that come from the configuration.
pub fn describe(row: &state::Namespace, cluster_name: &str) -> DescribeNamespaceResponse {
    let mut info = row.info.clone().unwrap_or_default();
    info.id.clone_from(&row.id);
    let mut config = row.config.clone().unwrap_or_default();
    config.bad_binaries.get_or_insert_default();
    DescribeNamespaceResponse {
        namespace_info: Some(info),
        config: Some(config),
        replication_config: Some(NamespaceReplicationConfig {
            active_cluster_name: cluster_name.to_owned(),
            clusters: vec![ClusterReplicationConfig { cluster_name: cluster_name.to_owned(), ..Default::default() }],
            state: ReplicationState::Normal as i32,
        }),
        is_global_namespace: row.is_global,
        ..Default::default()
    }
}

/// Returns a page of the namespaces that `shows` accepts, ordered by name. If more follow, also returns the page's last
/// name, which is the `token` for the next page.
pub fn list(
    kv: &dyn Kv,
    page_size: i32,
    token: &[u8],
    shows: impl Fn(&state::Namespace) -> bool,
) -> Decided<(Vec<state::Namespace>, Option<String>)> {
    let after = std::str::from_utf8(token).map_err(|_| Reject::invalid_argument("Invalid NextPageToken."))?;
    let size = usize::try_from(page_size).ok().filter(|size| (1..=PAGE_NAMESPACES_MAX).contains(size));
    let size = size.unwrap_or(PAGE_NAMESPACES_MAX);
    let name_of = |row: Option<&state::Namespace>| row?.info.as_ref().map(|info| info.name.clone());
    let mut after = (!after.is_empty()).then(|| after.to_owned());
    let mut rows = Vec::new();
    loop {
        let read = tables::namespaces(kv, after.as_deref(), size + 1)?;
        let is_end = read.len() <= size;
        after = name_of(read.last());
        rows.extend(read.into_iter().filter(&shows));
        if rows.len() > size {
            rows.truncate(size);
            let last = name_of(rows.last());
            return Ok((rows, last));
        }
        if is_end {
            return Ok((rows, None));
        }
    }
}

/// Lists a namespace's custom search attributes, and separately the built-in ones that every namespace has.
pub fn list_search_attributes(row: &state::Namespace) -> ListSearchAttributesResponse {
    let system = SYSTEM.iter().copied().chain(PREDEFINED.iter().map(|(name, kind, _)| (*name, *kind)));
    ListSearchAttributesResponse {
        custom_attributes: row.search_attributes.clone(),
        system_attributes: system.map(|(name, kind)| (name.to_owned(), kind as i32)).collect(),
        ..Default::default()
    }
}

/// Lists the search attributes that every namespace has.
pub fn get_search_attributes() -> GetSearchAttributesResponse {
    let none = list_search_attributes(&state::Namespace::default());
    GetSearchAttributesResponse { keys: none.system_attributes }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::enums::v1::NamespaceState;
    use proto::temporal::api::namespace::v1::NamespaceInfo;
    use statemachine::reject::Stop;
    use statemachine::{MemoryKv, Txn};

    use super::*;

    fn row(n: u8, name: &str, state: NamespaceState) -> state::Namespace {
        state::Namespace {
            id: tables::id_text(&[n; 16]),
            info: Some(NamespaceInfo { name: name.into(), state: state as i32, ..Default::default() }),
            ..Default::default()
        }
    }

    fn store(rows: &[state::Namespace]) -> MemoryKv {
        let mut kv = MemoryKv::default();
        let empty = MemoryKv::default();
        let mut txn = Txn::new(&empty);
        rows.iter().for_each(|row| tables::put_namespace(&mut txn, row));
        kv.write(txn.into_writes());
        kv
    }

    fn refusal<T: std::fmt::Debug>(found: Decided<T>) -> String {
        match found {
            Err(Stop::Reject(reject)) => reject.message().to_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn pages_give_every_name_once() {
        let rows: Vec<_> = (0..7).map(|n| row(n, &format!("ns-{n}"), NamespaceState::Registered)).collect();
        let kv = store(&rows);
        for (size, all) in [(1, false), (2, true), (3, false), (7, true), (0, false), (5000, true)] {
            let shows = |row: &state::Namespace| all || row.info.as_ref().is_some_and(|info| info.name != "ns-6");
            let (mut token, mut names) = (Vec::new(), Vec::new());
            loop {
                let (page, next) = list(&kv, size, &token, shows).expect("a page");
                names.extend(page.into_iter().filter_map(|row| row.info).map(|info| info.name));
                let Some(next) = next else { break };
                token = next.into_bytes();
            }
            assert_eq!(names.len(), if all { 7 } else { 6 }, "pages of {size}");
            assert!(names.is_sorted());
        }
        assert_eq!(refusal(list(&kv, 1, &[0xff], |_| true)), "Invalid NextPageToken.");
    }

    #[test]
    fn custom_and_system_attributes_are_listed_separately() {
        let mut namespace = row(1, "one", NamespaceState::Registered);
        namespace.search_attributes.insert("Color".into(), 2);
        let listed = list_search_attributes(&namespace);
        assert_eq!(listed.custom_attributes.len(), 1);
        assert_eq!(listed.system_attributes.len(), 33);
        assert_eq!(get_search_attributes().keys.get("StartTime"), Some(&6));
        assert!(!get_search_attributes().keys.contains_key("Color"));
    }
}
