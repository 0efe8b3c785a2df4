//! Objects in a local folder or an S3-compatible bucket, for data that leaves the cluster.

mod http;
mod storage;

pub use storage::{Inconclusive, Object, Storage, Upload};
