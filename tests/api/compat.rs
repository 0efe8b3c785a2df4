//! Compares COMPAT.md with the RPCs of Temporal's API. `tests/tidy` checks the tests that its rows name.

use prost::Message;

#[test]
fn every_rpc_has_a_row_in_compat() {
    let lines = include_str!("../../COMPAT.md").lines().filter_map(|line| line.strip_prefix("| "));
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split(" | ").map(str::trim).collect()).collect();
    let set = prost_types::FileDescriptorSet::decode(proto::PUBLIC_DESCRIPTORS).expect("generated descriptors decode");
    let mut wrong = Vec::new();
    let mut methods = 0;
    for service in set.file.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let name = match service.name() {
                "WorkflowService" | "OperatorService" => method.name().to_string(),
                "Health" => format!("grpc.health.v1.Health/{}", method.name()),
                _ => continue,
            };
            methods += 1;
            match rows.iter().filter(|row| row[0] == name).collect::<Vec<_>>().as_slice() {
                [row] if row.len() != 3 => wrong.push(format!("{name}: {} cells instead of 3", row.len())),
                [row] if !["works", "partly", "Unimplemented"].iter().any(|state| row[1].starts_with(state)) => {
                    wrong.push(format!("{name}: the state {:?} is none of works, partly, Unimplemented", row[1]));
                }
                [_] => {}
                rows => wrong.push(format!("{name}: {} rows", rows.len())),
            }
        }
    }
    assert!(methods > 130, "only {methods} methods in the descriptors");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
