//! Limits that an operator sets for one namespace.

use super::namespace;
use crate::Context;
use crate::op::{NamespaceAnswer, SetNamespaceLimits, answer};
use crate::reject::Decided;
use crate::state::NamespaceLimits;

pub fn set(ctx: &mut Context<'_, '_>, op: &SetNamespaceLimits) -> Decided<answer::Kind> {
    let mut row = namespace::find(ctx, &op.namespace)?;
    let old = row.limits.unwrap_or_default();
    let new = NamespaceLimits {
        requests_per_second: op.requests_per_second.unwrap_or(old.requests_per_second),
        pollers: op.pollers.unwrap_or(old.pollers),
        open_workflows: op.open_workflows.unwrap_or(old.open_workflows),
        stored_bytes: op.stored_bytes.unwrap_or(old.stored_bytes),
        request_bytes: op.request_bytes.unwrap_or(old.request_bytes),
    };
    row.limits = (new != NamespaceLimits::default()).then_some(new);
    namespace::put(ctx, &row);
    Ok(answer::Kind::Namespace(NamespaceAnswer { namespace: Some(row) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::op::Kind;
    use crate::tables;
    use crate::testing::Harness;

    #[test]
    fn a_change_keeps_the_other_limits() {
        let mut harness = Harness::default();
        let register = crate::op::RegisterNamespace {
            request: Some(proto::temporal::api::workflowservice::v1::RegisterNamespaceRequest {
                namespace: "orders".into(),
                ..Default::default()
            }),
            archive_root: None,
        };
        harness.propose(Kind::RegisterNamespace(register));
        let named = || SetNamespaceLimits { namespace: "orders".into(), ..Default::default() };
        let mut limits = |op| {
            harness.propose(Kind::SetNamespaceLimits(op));
            tables::namespace_by_name(&harness.kv, "orders").expect("readable").expect("registered").limits
        };
        let pollers = SetNamespaceLimits { pollers: Some(5), ..named() };
        assert_eq!(limits(pollers), Some(NamespaceLimits { pollers: 5, ..Default::default() }));
        let both = NamespaceLimits { pollers: 5, open_workflows: 7, ..Default::default() };
        assert_eq!(limits(SetNamespaceLimits { open_workflows: Some(7), ..named() }), Some(both));
        let none = SetNamespaceLimits { open_workflows: Some(0), pollers: Some(0), ..named() };
        assert_eq!(limits(none), None);
    }
}
