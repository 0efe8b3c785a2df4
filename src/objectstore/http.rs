//! HTTP client for S3-compatible storage. It times out when the server goes silent, whether before the response headers
//! or in the middle of the body.

use std::time::Duration;

use everstep_base::http_client::{self, HttpClientError};
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::ClientOptions;
use tokio::time::timeout;

const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Slowest tolerated upload rate. A request's timeout grows with its body size at this rate.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;

#[derive(Debug)]
pub(super) struct Connector;

#[derive(Debug)]
struct Service(http_client::HttpClient<HttpRequestBody>);

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(http_client::HttpClient::direct())))
    }
}

#[tonic::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let sending = Duration::from_secs(request.body().content_length() as u64 / BYTES_PER_SECOND_MIN);
        let answer = timeout(SILENCE_MAX + sending, self.0.send(request)).await.map_err(|_| silence())?;
        let (parts, body) = answer.map_err(|error| HttpError::new(kind(&error), error))?.into_parts();
        let frames = stream::try_unfold(body, |mut body| async move {
            let frame = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silence())?.transpose();
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
            Ok(frame.map(|frame| (frame, body)))
        });
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(StreamBody::new(frames))))
    }
}

fn silence() -> HttpError {
    let why = format!("the server was silent for {} s", SILENCE_MAX.as_secs());
    HttpError::new(HttpErrorKind::Timeout, std::io::Error::other(why))
}

fn kind(error: &HttpClientError) -> HttpErrorKind {
    if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        HttpErrorKind::Interrupted
    }
}
