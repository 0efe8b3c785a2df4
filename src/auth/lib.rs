//! Authentication and role-based access control (RBAC).
//!
//! ```text
//! API key ──────────► KeyStore (rows of the system shard) ─┐
//! token (JWT) ──────► Tokens (keys from files or URLs) ────┼─► Caller ─► Grant: the caller, for one request
//! web UI session (SSO) ◄─ LoginProvider ───────────────────┤
//! client certificate ► settings ───────────────────────────┘
//! ```
//! Authorization has two steps, because a request's namespace is known only after decoding. `api` first asks the
//! [`Authenticator`] who the caller is, and builds a [`Grant`] if the caller holds the RPC's role anywhere. The handler
//! then checks that grant against the namespace. Nothing in this folder depends on a handler.

mod access;
mod api_key;
mod authenticator;
mod caller;
mod claims;
mod https;
mod key_set;
mod login;
mod permissions;
mod refusal;
mod session;
mod signatures;
mod tokens;

pub use access::{Access, Scope};
pub use api_key::ApiKey;
pub use authenticator::{Authentication, Authenticator, Credentials, KeyStore, check_files};
pub use caller::{Caller, Grant};
pub use login::{Attempt, LoginProvider};
pub use refusal::Refusal;
pub use session::is_session;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
