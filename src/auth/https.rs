//! The HTTP client for requests to an identity provider.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use everstep_base::config::Auth;
use everstep_base::http_client::HttpClient;
use everstep_base::version::VERSION;
use http::header::{ACCEPT, LOCATION, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use serde_json::Value;
use statemachine::text::truncate;
use url::Url;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 5;
/// Maximum length of the provider's error text that is quoted in an error.
const REASON_BYTES_MAX: usize = 500;

#[derive(Clone)]
pub(super) struct Https {
    client: Arc<HttpClient<Full<Bytes>>>,
}

/// An HTTP response with a status other than 2xx.
#[derive(Debug, thiserror::Error)]
#[error("the server answered {status}{reason}")]
pub(super) struct Failure {
    status: StatusCode,
    reason: String,
}

impl Failure {
    /// Returns true if the same request would be refused again.
    pub(super) fn is_final(&self) -> bool {
        self.status.is_client_error() && self.status != StatusCode::TOO_MANY_REQUESTS
    }
}

impl Https {
    pub(super) fn new(settings: &Auth) -> Self {
        let proxy = settings.proxy.as_ref().map(|proxy| proxy.parse().expect("the configuration was checked"));
        Self { client: Arc::new(proxy.map_or_else(HttpClient::direct, HttpClient::through)) }
    }

    /// Sends a request and returns the body of a successful response. Follows no redirects, because the request may
    /// contain a secret.
    pub(super) async fn call(&self, request: Request<Full<Bytes>>) -> anyhow::Result<Bytes> {
        body_of(self.send(request).await?)
    }

    /// Fetches a public document, such as a key set. Follows redirects, but never from HTTPS to plain HTTP.
    pub(super) async fn get(&self, url: &str) -> anyhow::Result<Bytes> {
        let mut url = Url::parse(url)?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(Request::get(url.as_str()).body(Full::default())?).await?;
            let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
            let Some(location) = location else { return body_of(response) };
            let next = url.join(location.to_str()?)?;
            let is_safe = Auth::is_safe_url(next.as_str()) && (next.scheme() == "https" || url.scheme() == "http");
            ensure!(is_safe, "the server redirects to {next}, which has no TLS");
            url = next;
        }
        bail!("the server redirects more than {REDIRECTS_MAX} times")
    }

    async fn send(&self, mut request: Request<Full<Bytes>>) -> anyhow::Result<Response<Bytes>> {
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_str(&format!("everstep/{VERSION}"))?);
        request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/json, */*;q=0.5"));
        let answer = async {
            let (head, body) = self.client.send(request).await?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        tokio::time::timeout(ANSWER_TIMEOUT, answer).await.context("the server did not answer in time")?
    }
}

fn body_of(response: Response<Bytes>) -> anyhow::Result<Bytes> {
    let status = response.status();
    if status.is_success() {
        return Ok(response.into_body());
    }
    // Quote the OAuth error fields (RFC 6749, section 5.2), if the body has them.
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let texts = ["error", "error_description"].into_iter().filter_map(|field| body.get(field)?.as_str());
    let reason = texts.map(|text| format!(": {}", truncate(text, REASON_BYTES_MAX).escape_debug())).collect();
    Err(Failure { status, reason }.into())
}
