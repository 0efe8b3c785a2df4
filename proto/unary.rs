//! One copy of tonic's code for all unary RPCs.
//!
//! tonic's server and client are generic over the request and the response, and would be compiled again for each of
//! about 200 RPCs. `build_unary.rs` sends the generated services through this module, in which tonic sees the same two types
//! for every RPC: a boxed message that it sends, and the bytes that it receives.

use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tonic::client::GrpcService;
use tonic::codec::{self, BufferSettings, EnabledCompressionEncodings as Encodings, EncodeBuf};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

use crate::Message;
use crate::codec::{Undecoded, buffer_settings, decode, encode};

type Handling = BoxFuture<Response<Outgoing>, Status>;
type Serving<'a> = Pin<Box<dyn Future<Output = http::Response<tonic::body::Body>> + Send + 'a>>;

/// Stands in for `tonic::server::Grpc` in unary RPCs.
pub(crate) struct Server(Grpc<Untyped>);

impl Server {
    pub(crate) fn new() -> Self {
        Self(Grpc::new(Untyped))
    }

    pub(crate) fn apply_compression_config(self, accept: Encodings, send: Encodings) -> Self {
        Self(self.0.apply_compression_config(accept, send))
    }

    pub(crate) fn apply_max_message_size_config(self, decoding: Option<usize>, encoding: Option<usize>) -> Self {
        Self(self.0.apply_max_message_size_config(decoding, encoding))
    }

    pub(crate) fn unary<M, S, B>(&mut self, mut service: S, request: http::Request<B>) -> Serving<'_>
    where
        M: Message + Default,
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
        B: Body<Data = Bytes, Error: Into<StdError>> + Send + 'static,
    {
        let handler = Handler(Box::new(move |request| {
            let (metadata, extensions, encoded) = request.into_parts();
            let response = service.call(Request::from_parts(metadata, extensions, decode(encoded)?));
            Ok(Box::pin(async { Ok(response.await?.map(Outgoing::new)) }))
        }));
        self.serve(handler, request.map(tonic::body::Body::new))
    }

    fn serve(&mut self, handler: Handler, request: http::Request<tonic::body::Body>) -> Serving<'_> {
        Box::pin(self.0.unary(handler, request))
    }
}

/// A request with the extension `Arc<dyn Check>` is decoded only if its message passes the check.
pub trait Check: Send + Sync {
    fn check(&self, encoded: &[u8]) -> Result<(), Status>;
}

/// Decodes a request, and starts to handle it.
struct Handler(Box<dyn FnMut(Request<Bytes>) -> Result<Handling, Status> + Send>);

impl UnaryService<Bytes> for Handler {
    type Response = Outgoing;
    type Future = Handling;

    fn call(&mut self, request: Request<Bytes>) -> Handling {
        let checked =
            request.extensions().get::<Arc<dyn Check>>().map_or(Ok(()), |check| check.check(request.get_ref()));
        checked.and_then(|()| (self.0)(request)).unwrap_or_else(|status| Box::pin(ready(Err(status))))
    }
}

/// Stands in for `tonic::client::Grpc::unary`.
pub async fn call<T, M, R>(
    client: &mut tonic::client::Grpc<T>,
    request: Request<M>,
    path: PathAndQuery,
) -> Result<Response<R>, Status>
where
    T: GrpcService<tonic::body::Body, ResponseBody: Body<Error: Into<StdError>> + Send + 'static>,
    M: Message + 'static,
    R: Message + Default,
{
    let response = client.unary(request.map(Outgoing::new), path, Untyped).await?;
    let (metadata, encoded, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(encoded)?, extensions))
}

/// A message of any type.
struct Outgoing(Box<dyn Message>);

impl Outgoing {
    fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(message))
    }
}

/// The codec that sends any message, and leaves received messages encoded.
struct Untyped;

impl codec::Codec for Untyped {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Undecoded;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Undecoded {
        Undecoded
    }
}

impl codec::Encoder for Untyped {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        encode(&*message.0, buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
