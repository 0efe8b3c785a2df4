//! The first step of authorization: authenticates the client and checks that it has the RPC's role in some namespace.
//! The request is not decoded yet, so its namespace is unknown. This step attaches a [`Grant`] to the request, and the
//! handler later checks the namespace against that grant (see `frontend`).

use std::sync::Arc;

use everstep_auth::{Access, Authentication, Caller, Credentials, Grant, Refusal, Scope};
use everstep_base::audit::AuditLog;
use everstep_base::listener::Client;
use http::Request;
use http::header::AUTHORIZATION;
use proto::temporal::api::errordetails::v1::PermissionDeniedFailure;
use statemachine::Reject;
use statemachine::reject::code;
use tonic::body::Body;

use super::errors::ApiError;
use super::frontend::ApiParts;
use super::refused_change;

/// Decides which clients may call an RPC. Without an authenticator, every client may call every RPC.
#[derive(Clone)]
pub struct Authorization {
    authentication: Authentication,
    audit: Option<Arc<AuditLog>>,
    message_bytes_max: usize,
}

/// Why a request failed the first authorization check.
pub enum NotAdmitted {
    /// The client has no valid identity, as far as this node knows.
    Unidentified(Refusal),
    /// The caller lacks the RPC's role in every namespace.
    NoRole(Arc<Caller>),
}

/// Returns Temporal's PermissionDenied error, which is the same whatever the reason for the denial.
pub fn unauthorized() -> Reject {
    Reject::with_detail(code::PERMISSION_DENIED, "Request unauthorized.", &PermissionDeniedFailure::default())
}

/// Returns the error for a request whose credentials cannot be checked at the moment. Clients retry it.
pub fn unchecked() -> ApiError {
    ApiError::Unavailable("the credentials cannot be checked now, please retry".into())
}

impl Authorization {
    pub fn new(parts: &ApiParts) -> Self {
        let (authentication, audit) = (parts.authentication.clone(), parts.audit.clone());
        Self { authentication, audit, message_bytes_max: parts.config.frontend.message_bytes_max }
    }

    /// Authorizes a request using only the keys that this node already has, and attaches the [`Grant`] to the request.
    pub fn admit<B>(&self, request: &mut Request<B>) -> Result<(), NotAdmitted> {
        let Some(authenticator) = self.authentication.current() else { return Ok(()) };
        let access = Access::of(request.uri().path());
        if access.scope == Scope::Open {
            return Ok(());
        }
        let caller = authenticator.authenticate(&credentials(request));
        grant(request, access, caller)
    }

    /// Returns the name of a known caller.
    pub fn name_of<B>(&self, request: &Request<B>) -> Option<String> {
        Some(self.authentication.current()?.authenticate(&credentials(request)).ok()?.name.clone())
    }

    /// Makes the final decision on a request that [`Self::admit`] refused. An unknown API key or signing key may just
    /// be new, so it is looked up at its source first. Refusals are logged, and a known caller's refused changes are
    /// audited.
    pub async fn decide(&self, mut request: Request<Body>, first: NotAdmitted) -> Result<Request<Body>, ApiError> {
        let first = match first {
            NotAdmitted::Unidentified(Refusal::Unavailable(_)) if self.authentication.is_decided_soon().await => {
                match self.admit(&mut request) {
                    Ok(()) => return Ok(request),
                    Err(second) => second,
                }
            }
            first => first,
        };
        let decided = match (first, self.authentication.current()) {
            (NotAdmitted::Unidentified(Refusal::Unknown(_)), Some(authenticator)) => {
                let (access, credentials) = (Access::of(request.uri().path()), credentials(&request));
                let caller = authenticator.search(&credentials).await;
                grant(&mut request, access, caller)
            }
            (first, _) => Err(first),
        };
        let (refusal, caller) = match decided {
            Ok(()) => return Ok(request),
            Err(NotAdmitted::Unidentified(refusal)) => (refusal, None),
            Err(NotAdmitted::NoRole(caller)) => {
                (Refusal::Denied(format!("{:?} has no role for this call", caller.name)), Some(caller))
            }
        };
        let from = request.extensions().get::<Client>().and_then(|client| client.address);
        refusal.log("a call", request.uri().path(), from);
        if let (Some(log), Some(caller)) = (&self.audit, caller) {
            refused_change::record(log, &caller, request, self.message_bytes_max).await;
        }
        Err(if matches!(refusal, Refusal::Unavailable(_)) { unchecked() } else { unauthorized().into() })
    }
}

fn credentials<B>(request: &Request<B>) -> Credentials {
    Credentials {
        authorization: request.headers().get(AUTHORIZATION).cloned(),
        certificate: request.extensions().get::<Client>().and_then(|client| client.certificate.clone()),
    }
}

fn grant<B>(request: &mut Request<B>, access: Access, caller: Result<Arc<Caller>, Refusal>) -> Result<(), NotAdmitted> {
    let caller = caller.map_err(NotAdmitted::Unidentified)?;
    let grant = Grant::new(caller.clone(), access).ok_or(NotAdmitted::NoRole(caller))?;
    request.extensions_mut().insert(grant);
    Ok(())
}
