//! Refuses a configuration that would serve other machines without knowing who calls, unless it says `insecure = true`.

use std::net::SocketAddr;

use anyhow::{bail, ensure};

use super::Config;

const OR_INSECURE: &str = "add the line `insecure = true` at the top of the file, or set EVERSTEP_INSECURE=true";

impl Config {
    /// Fails with the line to add if a port is open to anybody who reaches it.
    pub fn check_doors(&self) -> anyhow::Result<()> {
        if self.insecure {
            return Ok(());
        }
        let (listen, tls) = (&self.listen, &self.tls);
        let needs_credentials = self.auth.required || (tls.ca.is_some() && tls.client_certificates && tls.required);
        let for_clients = [("api", Some(listen.api)), ("http", listen.http), ("web", listen.web)];
        let open = for_clients.into_iter().find_map(|(key, address)| Some((key, address.filter(is_reachable)?)));
        if let Some((key, address)) = open.filter(|_| !needs_credentials) {
            bail!(
                "listen.{key}: {address} would serve other machines without authentication: add `required = true` to [auth]. If \
                 everybody who reaches it is trusted, {OR_INSECURE}"
            );
        }
        ensure!(
            !is_reachable(&listen.peer) || (self.peer_tls.certificate.is_some() && self.peer_tls.required),
            "listen.peer: whoever reaches {} would be an administrator: add [peer_tls] with `required = true` (`everstep tls init` \
             makes its files). If everybody who reaches it is trusted, {OR_INSECURE}",
            listen.peer
        );
        self.check_audience()
    }

    /// Fails if no token could be accepted, because nothing says for which application it must have been issued.
    pub fn check_audience(&self) -> anyhow::Result<()> {
        let has_audience = self.auth.token_audience.is_some() || self.login.issuer.is_some();
        ensure!(
            self.auth.token_keys.is_empty() || has_audience || self.insecure,
            "auth.token_keys: tokens for any other application would be accepted: add `token_audience = \"…\"` to [auth], with the \
             `aud` of your tokens. To accept them all, {OR_INSECURE}"
        );
        Ok(())
    }
}

fn is_reachable(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_key(lines: &[&str]) -> Option<String> {
        let error = Config::parse(&lines.join("\n")).expect("valid").check_doors().err()?.to_string();
        Some(error.split(':').next()?.into())
    }

    #[test]
    fn an_open_port_needs_credentials_or_the_setting() {
        let mtls = "tls = { certificate = 'c', key = 'k', ca = 'a' }";
        for key in ["listen.api", "listen.http", "listen.web"] {
            let open = format!("{key} = '10.0.0.1:1'");
            for weak in ["", "tls = { certificate = 'c', key = 'k' }", &mtls.replace('}', ", required = false }")] {
                assert_eq!(refused_key(&[&open, weak]).as_deref(), Some(key), "{weak}");
            }
            assert_eq!(
                ["insecure = true", "auth.required = true", mtls].map(|it| refused_key(&[&open, it])),
                [None, None, None]
            );
        }
        let (peer, peer_tls) = ("listen.peer = ':7234'", "peer_tls.certificate = 'c'");
        assert_eq!(refused_key(&[peer, "auth.required = true"]).as_deref(), Some("listen.peer"));
        assert_eq!(refused_key(&[peer, peer_tls, "peer_tls.required = false"]).as_deref(), Some("listen.peer"));
        assert_eq!([refused_key(&[peer, peer_tls]), refused_key(&["listen.metrics = ':9233'"])], [None, None]);
    }

    #[test]
    fn tokens_need_an_audience() {
        let keys = "auth.token_keys = ['keys.json']";
        assert_eq!(refused_key(&[keys]).as_deref(), Some("auth.token_keys"));
        assert_eq!(refused_key(&[keys, "auth.token_audience = 'a'"]), None);
    }
}
