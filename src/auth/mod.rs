//! Identities and roles of callers.
//!
//! ```text
//! API key ──────────► KeyStore (rows of the system shard) ─┐
//! token (JWT) ──────► Tokens (keys from files or URLs) ────┼─► Caller ─► Grant: the caller, for one call
//! session of the pages ◄─ LoginProvider ───────────────────┤
//! client certificate ► settings ───────────────────────────┘
//! ```
//! `api` asks the [`Authenticator`] before each call, and the [`Grant`] once it knows the namespace. Nothing here knows a handler.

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
pub use authenticator::{check_files, Authenticator, Credentials, KeyStore};
pub use caller::{Caller, Grant};
pub use login::{Attempt, LoginProvider};
pub use refusal::Refusal;
pub use session::is_session;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
