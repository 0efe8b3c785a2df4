//! HTTP client for S3-compatible storage. It times out when the server goes silent, whether before the response headers
//! or in the middle of the body.

use std::time::Duration;

use everstep_base::http_client::{self, HttpClientError};
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use tokio::time::timeout;

const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Slowest tolerated upload rate. A request's timeout grows with its body size at this rate.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// So much of an answer is read before the request counts as answered. Only a request is retried, not a body that breaks off.
const FIRST_BYTES: usize = 1 << 20;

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
        let is_read = request.method().is_safe();
        let answer = timeout(SILENCE_MAX + sending, self.0.send(request)).await.map_err(|_| silence())?;
        let (parts, body) = answer.map_err(|error| HttpError::new(kind(&error), error))?.into_parts();
        let frames = stream::try_unfold(body, |mut body| async move {
            let frame = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silence())?.transpose();
            let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?;
            Ok(frame.map(|frame| (frame, body)))
        });
        let (mut frames, mut first, mut bytes) = (Box::pin(frames.fuse()), Vec::new(), 0);
        while is_read && bytes < FIRST_BYTES {
            let Some(frame) = frames.try_next().await? else { break };
            bytes += frame.data_ref().map_or(0, |data| data.len());
            first.push(Ok(frame));
        }
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(StreamBody::new(stream::iter(first).chain(frames)))))
    }
}

fn silence() -> HttpError {
    let why = format!("the server was silent for {} s", SILENCE_MAX.as_secs());
    HttpError::new(HttpErrorKind::Timeout, std::io::Error::other(why))
}

fn kind(error: &HttpClientError) -> HttpErrorKind {
    if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use object_store::ObjectStore;
    use object_store::aws::AmazonS3Builder;

    use super::*;

    #[tokio::test]
    async fn a_listing_that_breaks_off_is_asked_for_again() -> anyhow::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let store =
            AmazonS3Builder::new().with_endpoint(format!("http://{}", listener.local_addr()?)).with_allow_http(true);
        let store = store
            .with_bucket_name("b")
            .with_skip_signature(true)
            .with_access_key_id("id")
            .with_secret_access_key("key");
        let server = std::thread::spawn(move || {
            let body = "<ListBucketResult><CommonPrefixes><Prefix>a/</Prefix></CommonPrefixes></ListBucketResult>";
            [10, body.len()].into_iter().try_for_each(|sent| {
                let (mut connection, _) = listener.accept()?;
                BufReader::new(&connection).lines().map_while(Result::ok).find(String::is_empty);
                write!(connection, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{}", body.len(), &body[..sent])
            })
        });
        let listed = store.with_http_connector(Connector).build()?.list_with_delimiter(None).await?;
        assert_eq!(listed.common_prefixes, ["a".into()]);
        Ok(server.join().expect("it does not panic")?)
    }
}
