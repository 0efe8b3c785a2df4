//! Sends an HTTP request to an address that a user has given, within limits of time and size.

#![expect(clippy::result_large_err, reason = "a Failure is the error of Nexus, and is made at most once per request")]

use std::error::Error;
use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::config::Callbacks;
use everstep_base::http_client::HttpClient;
use everstep_base::nexus::client::HttpRequest;
use everstep_base::nexus::failure::call_error;
use http::Response;
use http::header::CONTENT_ENCODING;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use proto::temporal::api::failure::v1::Failure;
use tokio::time::timeout;

/// Refuses an address that this node's settings do not allow. The error is retried, so that an operator can mend them.
pub fn check_allowed(request: &HttpRequest, settings: &Callbacks) -> Result<(), Failure> {
    let scheme = request.uri().scheme_str().unwrap_or_default();
    let host = request.uri().authority().map_or("", |host| host.as_str());
    match settings.allowed_addresses.iter().find(|rule| rule.matches(host)) {
        Some(rule) if rule.allow_insecure || scheme == "https" => Ok(()),
        Some(_) => Err(call_error(
            &format!("callbacks.allowed_addresses does not allow {scheme}://{host} without allow_insecure"),
            true,
        )),
        None => Err(call_error(&format!("callbacks.allowed_addresses does not allow {scheme}://{host}"), true)),
    }
}

/// Returns the response, whose body is an error if it has more than `bytes_max` bytes or is cut off.
pub async fn exchange(
    client: &HttpClient<Full<Bytes>>,
    request: HttpRequest,
    bytes_max: usize,
    time_limit: Duration,
) -> Result<Response<Result<Bytes, Failure>>, Failure> {
    let exchange = async {
        let (mut head, body) = client.send(request).await.map_err(|error| retryable(&error))?.into_parts();
        let body = match Limited::new(body, bytes_max).collect().await {
            Ok(body) if head.headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding == "gzip") => {
                head.headers.remove(CONTENT_ENCODING);
                unzipped(&body.to_bytes(), bytes_max)
            }
            Ok(body) => Ok(body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => Err(too_large()),
            Err(error) => Err(retryable(error.as_ref())),
        };
        Ok(Response::from_parts(head, body))
    };
    let late = |_| Err(call_error(&format!("no answer within {time_limit:?}"), true));
    timeout(time_limit, exchange).await.unwrap_or_else(late)
}

/// Temporal's error for a result that is too large for a history.
pub fn too_large() -> Failure {
    call_error("http: response body too large", false)
}

fn retryable(error: &dyn Error) -> Failure {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    call_error(&chain.map(ToString::to_string).collect::<Vec<_>>().join(": "), true)
}

fn unzipped(body: &[u8], bytes_max: usize) -> Result<Bytes, Failure> {
    let (mut plain, decoder) = (Vec::new(), flate2::read::MultiGzDecoder::new(body));
    decoder.take((bytes_max as u64).saturating_add(1)).read_to_end(&mut plain).map_err(|error| retryable(&error))?;
    (plain.len() <= bytes_max).then(|| plain.into()).ok_or_else(too_large)
}
