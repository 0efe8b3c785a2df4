//! Generates Rust types from the .proto files inside the crate `temporalio-protos` and from `internal/`.
//! No protoc runs, nothing of Temporal's is vendored, and the google.api.http options survive.
#![expect(clippy::disallowed_methods, reason = "a build script needs no better errors than the file name Cargo prints")]

use std::collections::BTreeSet;
use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

use prost_types::FileDescriptorSet;

mod build_shapes;
mod build_unary;

const ROOTS: &[&str] = &[
    "temporal/api/workflowservice/v1/service.proto",
    "temporal/api/operatorservice/v1/service.proto",
    "temporal/api/errordetails/v1/message.proto",
    "temporal/api/sdk/v1/workflow_metadata.proto",
    "health/v1/health.proto",
    "google/rpc/status.proto",
];
/// Messages that are written by hand (`history.rs`, `failure.rs`): the protobuf name, the Rust path, and the re-export
/// that is appended to the generated module.
const BY_HAND: &[(&str, &str, &str)] = &[
    (".temporal.api.history.v1.History", "crate::history::History", "pub use crate::history::History;\n"),
    (".temporal.api.failure.v1.Failure", "crate::failure::Failure", "pub use crate::failure::{failure, Failure};\n"),
];
/// Fields to box: they are large and usually absent, and inline they would be copied with every message.
const BOXED: &[&str] = &[
    ".temporal.api.history.v1.HistoryEvent.attributes.workflow_execution_started_event_attributes",
    ".temporal.api.history.v1.HistoryEvent.attributes.workflow_execution_continued_as_new_event_attributes",
    ".temporal.api.history.v1.HistoryEvent.attributes.workflow_execution_update_rejected_event_attributes",
    ".temporal.api.history.v1.HistoryEvent.attributes.start_child_workflow_execution_initiated_event_attributes",
    ".temporal.api.workflow.v1.WorkflowExecutionInfo.versioning_info",
    ".everstep.state.v1.Run.versioning",
    ".everstep.state.v1.Run.declined_target",
    ".everstep.state.v1.Run.notified_target",
    ".everstep.state.v1.Run.imported",
    ".everstep.state.v1.Run.place",
    ".everstep.state.v1.Activity.place",
    ".everstep.migration.v1.PutSchedule.described",
    ".everstep.migration.v1.Standalone.kind.activity",
    ".everstep.migration.v1.Standalone.kind.operation",
    ".everstep.migration.v1.Standalone.kind.batch",
    ".everstep.op.v1.StartChild.versioning",
    ".everstep.op.v1.Proposal.refusal",
    ".everstep.op.v1.Proposal.promise",
    ".everstep.op.v1.Reservation.task",
    ".everstep.op.v1.ActivityTaskStarted.response",
    ".everstep.op.v1.StartWorkflowAnswer.eager_task",
    ".everstep.op.v1.CompleteWorkflowTaskAnswer.new_task",
    ".everstep.op.v1.ReservationAnswer.workflow_task",
    ".everstep.op.v1.Answer.kind.workflow_task_started",
];
const INTERNAL: &[&str] = &[
    "metadata.proto",
    "op.proto",
    "state.proto",
    "schedule.proto",
    "batch.proto",
    "standalone.proto",
    "key.proto",
    "settings.proto",
    "concurrency.proto",
    "archive.proto",
    "trouble.proto",
    "standby.proto",
    "time_zones.proto",
    "deployment.proto",
    "nexus.proto",
    "quarantine.proto",
    "read.proto",
    "peer.proto",
    "admin.proto",
    "backup.proto",
    "lifecycle.proto",
    "migration.proto",
    "migration_service.proto",
    "temporal_admin.proto",
    "temporal/api/nexusservices/workerservice/v1/request_response.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=internal");
    let here = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let upstream = temporal_protos(&here)?;
    for document in ["openapiv2.json", "openapiv3.yaml"] {
        std::fs::write(out.join(document), std::fs::read(upstream.join("api_upstream/openapi").join(document))?)?;
    }
    let include = [upstream.join("api_upstream"), upstream.join("grpc"), upstream, here.join("internal")];

    let mut public = protox::Compiler::new(&include)?;
    public.include_imports(true).include_source_info(false).open_files(ROOTS)?;
    std::fs::write(out.join("public_descriptors.bin"), public.encode_file_descriptor_set())?;

    let mut all = protox::Compiler::new(&include)?;
    all.include_imports(true).include_source_info(false);
    all.open_files(ROOTS.iter().chain(INTERNAL))?;
    let mut config = tonic_prost_build::Config::new();
    config.bytes(["."]).btree_map(["."]).enable_type_names();
    for (name, path, _) in BY_HAND {
        config.extern_path(*name, *path);
    }
    for path in BOXED {
        config.boxed(path);
    }
    std::fs::write(out.join("all_descriptors.bin"), all.encode_file_descriptor_set())?;
    std::fs::write(out.join("shapes.rs"), build_shapes::generate(&all.file_descriptor_set()))?;
    tonic_prost_build::configure()
        .build_client(true)
        .build_server(true)
        .codec_path("crate::codec::Codec")
        .generate_default_stubs(true)
        .include_file("all.rs")
        .compile_fds_with_config(all.file_descriptor_set(), config)?;
    complete_modules(&out, &all.file_descriptor_set())
}

/// Adds to the generated modules what the generators have no option for.
fn complete_modules(out: &Path, files: &FileDescriptorSet) -> Result<(), Box<dyn Error>> {
    let packages: BTreeSet<_> = files.file.iter().map(|file| file.package()).collect();
    let mut redirected = 0;
    for package in packages {
        let module = out.join(format!("{package}.rs"));
        // A package of options or well-known types has no module.
        if !module.exists() {
            continue;
        }
        let (mut code, calls) = build_unary::redirect(&std::fs::read_to_string(&module)?);
        redirected += calls;
        code = code.split_inclusive('\n').map(with_message_trait).collect();
        let by_hand = BY_HAND.iter().filter(|(name, ..)| name.starts_with(&format!(".{package}.")));
        code.extend(by_hand.map(|(.., export)| *export));
        std::fs::write(&module, code)?;
    }
    let methods = files.file.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
    let unary = methods.filter(|method| !method.client_streaming() && !method.server_streaming()).count();
    assert_eq!(redirected, 2 * unary, "tonic's generated code has changed: adapt build_unary.rs");
    Ok(())
}

/// Implements `crate::Message` wherever a line of generated code implements `prost::Name`, which every message has.
fn with_message_trait(line: &str) -> String {
    match line.trim().strip_prefix("impl ::prost::Name for ").and_then(|rest| rest.strip_suffix(" {")) {
        Some(message) => format!("crate::impl_message!({message});\n{line}"),
        None => line.to_owned(),
    }
}

/// Returns the directory in which Cargo keeps the .proto files of `temporalio-protos`.
fn temporal_protos(here: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let output = Command::new(env::var("CARGO")?)
        .args(["metadata", "--format-version", "1", "--locked", "--manifest-path"])
        .arg(here.join("Cargo.toml"))
        .output()?;
    if !output.status.success() {
        return Err(format!("cargo metadata: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let manifest = metadata["packages"]
        .as_array()
        .and_then(|packages| packages.iter().find(|p| p["name"] == "temporalio-protos"))
        .and_then(|package| package["manifest_path"].as_str())
        .ok_or("cargo metadata does not list temporalio-protos")?;
    Ok(PathBuf::from(manifest).parent().ok_or("a manifest without a folder")?.join("protos"))
}
