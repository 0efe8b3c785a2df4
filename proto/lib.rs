//! Protobuf types: Temporal's public API (`temporal`, `google`, `grpc`) and Everstep's own messages (`everstep`).
//!
//! The crate has no server logic. Everything is generated except [`buffer`], [`codec`], [`message`], [`unary`],
//! [`weight`] and two messages ([`history`], [`failure`]). Maps are ordered, so that a message has the same encoding on
//! every replica. Byte fields are [`bytes::Bytes`], so that payloads are slices of the request that carried them.
#![allow(clippy::all, clippy::pedantic, rustdoc::all, reason = "generated code")]

pub mod buffer;
pub mod codec;
pub mod failure;
pub mod history;
pub mod message;
pub mod unary;
pub mod weight;

pub use message::Message;

include!(concat!(env!("OUT_DIR"), "/all.rs"));

/// The public API as an encoded `FileDescriptorSet`, including its options. gRPC server reflection serves it.
pub static PUBLIC_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/public_descriptors.bin"));

/// All messages, including Everstep's own, as an encoded `FileDescriptorSet`.
pub static ALL_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/all_descriptors.bin"));

/// Temporal's description of its HTTP API as OpenAPI 2, in JSON.
pub static OPENAPI_V2: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/openapiv2.json"));

/// Temporal's description of its HTTP API as OpenAPI 3, in YAML.
pub static OPENAPI_V3: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/openapiv3.yaml"));
