//! Settings of Nexus operations.

use std::time::Duration;

use url::{Host, Url};

use super::Config;

setting::section! {
    /// [Nexus](nexus.md): who may call new endpoints, and the limits of requests to handlers.
    pub struct Nexus: "nexus." {
        /// Let every namespace call a new endpoint. If false, none may until `everstep nexus allow` names it.
        allow_any_caller: bool = true;
        /// URL at which the servers behind external endpoints reach `/nexus/callback` of this cluster's HTTP API. Without it,
        /// only servers on a loopback address are called.
        callback_url: Option<String> = None;
        /// Give the handlers on workers the callback URL `temporal://system`. If false, they get `callback_url`, to which another
        /// system can post the outcome.
        system_callback_url: bool = true;
        /// Timeout of one request to a handler. A synchronous operation must finish within it.
        request_timeout: Duration as "setting::duration" = Duration::from_secs(10), min Duration::from_millis(1);
        /// Maximum number of concurrent requests from this node.
        concurrent: usize = 256, min 1;
        /// Maximum number of concurrent requests from this node for one calling namespace and one endpoint.
        concurrent_per_destination: usize = 64, min 1;
    }
}

impl Config {
    /// Returns the URL to which the server at `target` sends its completions.
    pub fn nexus_callback_url(&self, target: &str) -> Option<String> {
        let is_loopback = |url: Url| match url.host() {
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        };
        self.nexus.callback_url.clone().or_else(|| {
            let own = self.listen.http.filter(|_| Url::parse(target).is_ok_and(is_loopback))?;
            let host = if own.ip().is_unspecified() { format!("localhost:{}", own.port()) } else { own.to_string() };
            Some(format!("{}://{host}/nexus/callback", if self.tls.certificate.is_some() { "https" } else { "http" }))
        })
    }
}
