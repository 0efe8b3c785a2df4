//! A namespace's archival states and URIs, on the system shard. As in Temporal, a URI never changes once it is set.

use proto::temporal::api::enums::v1::ArchivalState;
use proto::temporal::api::namespace::v1::NamespaceConfig;
use proto::temporal::api::workflowservice::v1::RegisterNamespaceRequest;

use super::{Archival, Configure, Root, op, to_op};
use crate::reject::Decided;
use crate::state::Namespace;
use crate::state::migration::Stage;
use crate::system::namespace::is_deleted;
use crate::{Context, Reject, Rule};

const FOLDER_BYTES_MAX: usize = 500;
/// The folders of the storage's markers and keys.
const RESERVED: [&str; 2] = ["archives", "everstep-keys"];

/// Returns the archival settings of a registration.
pub fn of_registration(request: &RegisterNamespaceRequest) -> NamespaceConfig {
    NamespaceConfig {
        history_archival_state: request.history_archival_state,
        history_archival_uri: request.history_archival_uri.clone(),
        visibility_archival_state: request.visibility_archival_state,
        visibility_archival_uri: request.visibility_archival_uri.clone(),
        ..Default::default()
    }
}

/// Returns whether either kind of archival is enabled.
pub fn is_enabled(config: &NamespaceConfig) -> bool {
    [config.history_archival_state(), config.visibility_archival_state()].contains(&ArchivalState::Enabled)
}

pub fn has_uri(config: &NamespaceConfig) -> bool {
    !config.history_archival_uri.is_empty() || !config.visibility_archival_uri.is_empty()
}

/// Returns whether runs that close now are archived.
pub fn archives(row: &Namespace) -> bool {
    row.config.as_ref().is_some_and(is_enabled) && !is_deleted(row)
}

/// Returns the op that tells a data shard whether to archive. The copies of an unfinished import are not archived.
pub fn for_shards(row: &Namespace) -> Option<crate::op::Op> {
    let is_own = row.migration.is_none_or(|migration| migration.stage() == Stage::Sealed);
    // A deletion waits for the uploads, so it must first end the supply of new runs, as if archival were disabled.
    let version = row.archival.as_ref().filter(|_| is_own)?.version.saturating_add(is_deleted(row).into());
    Some(to_op(&row.id, op::Kind::Configure(Configure { version, is_enabled: archives(row) })))
}

/// Returns the folder that a URI names, relative to the root and without slashes at its ends.
pub fn folder<'u>(root: &Root, uri: &'u str) -> Option<&'u str> {
    let rest = uri.trim_end_matches('/').strip_prefix(&root.uri)?;
    let is_name = |name: &str| {
        !name.is_empty()
            && !name.starts_with('.')
            && !RESERVED.contains(&name)
            && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
    };
    match rest {
        "" => Some(rest),
        _ => rest.strip_prefix('/').filter(|rest| rest.len() <= FOLDER_BYTES_MAX && rest.split('/').all(is_name)),
    }
}

/// Applies the archival settings of a request. Returns whether that has enabled or disabled archival.
pub(crate) fn change(
    ctx: &Context<'_, '_>,
    row: &mut Namespace,
    wanted: &NamespaceConfig,
    offered: &Option<Root>,
) -> Decided<bool> {
    let (before, config) = (row.archival.clone().unwrap_or_default(), row.config.get_or_insert_default());
    let Some(root) = before.root.or(ctx.kept(Rule::Archival, offered)) else { return Ok(false) };
    let was_enabled = is_enabled(config);
    change_uris(config, wanted, &root)?;
    for (stored, sent) in [
        (&mut config.history_archival_state, wanted.history_archival_state()),
        (&mut config.visibility_archival_state, wanted.visibility_archival_state()),
    ] {
        if sent != ArchivalState::Unspecified {
            *stored = sent.into();
        }
    }
    if is_enabled(config) && config.history_archival_state() != ArchivalState::Enabled {
        let why = "visibility archival needs history archival: enable both, or disable both";
        return Err(Reject::invalid_argument(why).into());
    }
    let is_switched = is_enabled(config) != was_enabled;
    let version = if is_switched { ctx.now.max(before.version.saturating_add(1)) } else { before.version };
    row.archival = Some(Archival { root: Some(root), version });
    Ok(is_switched)
}

/// The first change sets both URIs, because histories and their index are always written together.
fn change_uris(config: &mut NamespaceConfig, wanted: &NamespaceConfig, root: &Root) -> Result<(), Reject> {
    let mut default = root.uri.clone();
    for (stored, sent) in [
        (&mut config.history_archival_uri, &wanted.history_archival_uri),
        (&mut config.visibility_archival_uri, &wanted.visibility_archival_uri),
    ] {
        if stored.is_empty() {
            stored.clone_from(if sent.is_empty() { &default } else { sent });
            folder(root, stored).ok_or_else(|| outside(root))?;
        } else if !sent.is_empty() && folder(root, sent) != folder(root, stored) {
            return Err(Reject::invalid_argument("Cannot update existing archival URI"));
        }
        default.clone_from(stored);
    }
    Ok(())
}

fn outside(root: &Root) -> Reject {
    Reject::invalid_argument(format!(
        "an archival URI must be {}, or a folder below it whose names have only letters, digits, '.', '_' and '-', and are \
         none of {RESERVED:?}",
        root.uri
    ))
}

/// Gives an imported namespace the archival of its source. URIs that are not below the root are replaced by the root.
pub(crate) fn import(
    ctx: &Context<'_, '_>,
    row: &mut Namespace,
    source: &NamespaceConfig,
    offered: &Option<Root>,
) -> Decided<()> {
    row.archival = None;
    let Some(root) = offered.as_ref().filter(|_| is_enabled(source)) else { return Ok(()) };
    let kept = |uri: &String| folder(root, uri).map(|_| uri.clone()).unwrap_or_default();
    let wanted = NamespaceConfig {
        history_archival_state: ArchivalState::Enabled.into(),
        history_archival_uri: kept(&source.history_archival_uri),
        visibility_archival_state: source.visibility_archival_state,
        visibility_archival_uri: kept(&source.visibility_archival_uri),
        ..Default::default()
    };
    change(ctx, row, &wanted, offered).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_names_only_folders_below_the_root() {
        let root = Root { uri: "s3://bucket/archive".into(), id: String::new() };
        let below = |rest: &str| folder(&root, &format!("s3://bucket/archive{rest}")).map(str::to_owned);
        assert_eq!([below(""), below("/"), below("/a/b-1.x/")], ["", "", "a/b-1.x"].map(|it| Some(it.to_owned())));
        for rest in ["2", "/..", "/a/../../b", "//a", "/a//b", "/%2e%2e", "/a?b", "/a\\b", "/ü", "/day=1", "/archives"]
        {
            assert_eq!(below(rest), None, "{rest}");
        }
        assert_eq!(folder(&root, "s3://other/archive"), None);
    }
}
