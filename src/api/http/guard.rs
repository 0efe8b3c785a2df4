//! Gives a request that is no RPC what the gRPC layers give an RPC: authentication, metrics and a line in the audit log.
//! A route has no other way to the [`Call`] that it needs for a namespace and its quotas.

use everstep_auth::Access;
use everstep_base::audit::Record;
use everstep_base::telemetry::requests::Timed;
use http::request::Parts;
use http::{Request, Uri};
use tonic::Code;
use tonic::body::Body;

use super::{Gateway, transcode};
use crate::call::Call;
use crate::errors::ApiError;
use crate::interceptor::method_of;

pub(super) struct Guard<'g> {
    pub(super) gateway: &'g Gateway,
    request: Request<()>,
    timed: Option<Timed>,
    record: Option<Record>,
}

impl<'g> Guard<'g> {
    /// `rpc` is the gRPC path under which the request is authorized, counted and audited.
    pub(super) fn new(gateway: &'g Gateway, rpc: &'static str, head: &Parts) -> Self {
        let mut request = transcode::grpc_request(Uri::from_static(rpc), head, Body::empty()).map(drop);
        Self { gateway, timed: Timed::begin(method_of(rpc), request.extensions_mut()), request, record: None }
    }

    /// Requires the RPC's role in some namespace.
    pub(super) async fn authenticate(&mut self) -> Result<Call<()>, ApiError> {
        let (authorization, mut request) = (&self.gateway.authorization, self.request.clone().map(|()| Body::empty()));
        let admitted = match authorization.admit(&mut request) {
            Ok(()) => Ok(request),
            Err(refusal) => authorization.decide(request, refusal).await,
        };
        if let Some(caller) = authorization.name_of(&self.request).or(admitted.is_ok().then(String::new)) {
            self.audit(&caller);
        }
        Ok(Call::new(tonic::Request::from_http(admitted?.map(drop))))
    }

    /// Admits a request whose token is its only credential.
    pub(super) fn admit_by_token(&mut self) -> Call<()> {
        self.audit("");
        Call::new(tonic::Request::from_http(self.request.clone()))
    }

    fn audit(&mut self, caller: &str) {
        let (path, log) = (self.request.uri().path(), self.gateway.frontend.audit.as_ref());
        self.record = log
            .filter(|_| Access::of(path).is_change())
            .map(|log| log.record(method_of(path), caller, self.request.extensions().get()));
    }

    /// Adds names and ids to the line in the audit log.
    pub(super) fn note(&mut self, fields: &[(&str, &str)]) {
        if let Some(record) = &mut self.record {
            fields.iter().for_each(|(name, value)| record.add(name, value));
        }
    }

    pub(super) fn end(self, code: Code) {
        self.timed.into_iter().for_each(|timed| timed.end(code));
        self.record.into_iter().for_each(|record| record.end(code));
    }
}
