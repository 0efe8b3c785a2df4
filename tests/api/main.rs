//! Tests of the gRPC API. Most start a single node in this process and call it over gRPC, as clients do.

mod abuse;
mod batches;
mod commands;
mod compat;
mod completions;
mod compression;
mod deep_failures;
mod deployments;
mod health;
mod history;
mod http;
mod limits;
mod lists;
mod namespaces;
mod newer_fields;
mod nexus;
mod permissions;
mod queries;
mod queues;
mod reflection;
mod refusals;
mod schedules;
mod settings;
mod sorted_lists;
mod standalone;
mod support;
