//! Gives the dependencies the same features in the tests of every package.
//!
//! Cargo turns on only the features that the selected packages ask for. `cargo test -p A` and `cargo test -p B` would
//! each compile a tokio of their own, and everything that stands on it. This package asks for all features that differ,
//! and is a dev-dependency of the other packages, so it adds nothing to a release. `tests/tidy` names what is missing.
//!
//! It also lists the crates that both build scripts and tests use. Cargo compiles those differently if only a build script
//! needs them, and would then compile `proto` again.
