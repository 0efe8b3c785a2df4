//! Tests of endpoints. The scripts `nexus_*.txt` test operations.

use proto::everstep::nexus::v1::{op::Kind, *};
use proto::temporal::api::nexus::v1::{EndpointSpec, EndpointTarget, endpoint_target as target};

use super::endpoint::{ENDPOINTS_MAX, allows};
use crate::op::{self, answer};
use crate::testing::Harness;

fn propose(harness: &mut Harness, kind: Kind) -> Result<Endpoint, String> {
    match harness.propose(op::op::Kind::Nexus(Op { kind: Some(kind) })).answer.kind {
        Some(answer::Kind::Endpoint(row)) => Ok(row),
        Some(answer::Kind::Reject(reject)) => Err(reject.message),
        other => panic!("{other:?}"),
    }
}

fn spec(name: &str) -> Option<EndpointSpec> {
    let variant = Some(target::Variant::External(target::External { url: "https://example.com".into() }));
    Some(EndpointSpec { name: name.into(), target: Some(EndpointTarget { variant }), ..Default::default() })
}

fn create(harness: &mut Harness, name: &str) -> Result<Endpoint, String> {
    propose(harness, Kind::CreateEndpoint(CreateEndpoint { spec: spec(name), any_caller: true }))
}

#[test]
fn a_renamed_endpoint_frees_its_name_and_keeps_its_callers() {
    let harness = &mut Harness::default();
    let id = create(harness, "old").expect("created").id;
    create(harness, "taken").expect("created");
    propose(harness, Kind::AllowCallers(AllowCallers { endpoint: "old".into(), ..Default::default() }))
        .expect("closed");
    let rename = |name| Kind::UpdateEndpoint(UpdateEndpoint { id: id.clone(), version: 1, spec: spec(name) });
    assert!(propose(harness, rename("taken")).is_err_and(|why| why.contains("already registered")));
    assert!(!allows(&propose(harness, rename("new")).expect("renamed"), "any namespace"));
    assert!(create(harness, "old").is_ok());
    assert!(create(harness, "new").is_err());
}

#[test]
fn the_number_of_endpoints_is_limited() {
    let harness = &mut Harness::default();
    let ids: Vec<_> = (0..ENDPOINTS_MAX).map(|n| create(harness, &format!("e{n}")).expect("room").id).collect();
    assert_eq!(create(harness, "more"), Err("a cluster has at most 1000 Nexus endpoints".into()));
    propose(harness, Kind::DeleteEndpoint(DeleteEndpoint { id: ids[0].clone() })).expect("deleted");
    assert!(create(harness, "more").is_ok());
}
