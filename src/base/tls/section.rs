//! The runtime state of `[tls]` or `[peer_tls]`: the loaded files, the TLS server and client that use them, and checks
//! for defective or expiring certificates.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;

use super::certificate::{DAY, date};
use super::server::has_name;
use super::{ClientTls, Clients, Credentials, Files, ServerTls, provider};
use crate::config::{PeerTls, Tls};

/// A certificate that expires within this time causes a warning.
const CERTIFICATE_NOTICE: i64 = 14 * DAY;
/// A CA that expires within this time causes a warning. The notice is longer than for a certificate, because every
/// client has a copy of the CA to replace.
const CA_NOTICE: i64 = 90 * DAY;

pub struct Section {
    pub server: Arc<ServerTls>,
    /// The TLS client for connections to other nodes. `None` for `[tls]`.
    pub caller: Option<Arc<ClientTls>>,
    pub(super) files: Files,
    pub(super) credentials: Credentials,
    /// Contents of the files in use.
    contents: Vec<Vec<u8>>,
    /// The DNS name that every node certificate must contain. `None` for `[tls]`.
    peer_name: Option<ServerName<'static>>,
}

impl Section {
    /// Reads `[tls]`. Returns `None` if it names no files.
    pub fn for_clients(settings: &Tls) -> anyhow::Result<Option<Self>> {
        let Some(files) = settings.files()? else { return Ok(None) };
        let contents = files.contents()?;
        let credentials = files.parse(&contents)?;
        let clients = match files.trusted_cas {
            Some(_) => Clients::Certified { required: settings.client_certificates },
            None => Clients::Anyone,
        };
        let server = ServerTls::new(&credentials, clients, settings.required).context("tls")?;
        Ok(Some(Self { server, caller: None, files, credentials, contents, peer_name: None }))
    }

    /// Reads `[peer_tls]`. Returns `None` if it names no files.
    pub fn for_peers(settings: &PeerTls) -> anyhow::Result<Option<Self>> {
        let Some(files) = settings.files()? else { return Ok(None) };
        let name = ServerName::try_from(settings.name.clone());
        let name = name.map_err(|_| anyhow!("peer_tls.name: must be a DNS name, not {:?}", settings.name))?;
        let contents = files.contents()?;
        let (credentials, required) = (files.parse(&contents)?, settings.required);
        require_node(&files, &credentials, &name)?;
        let server = ServerTls::new(&credentials, Clients::Named(name.clone()), required).context("peer_tls")?;
        let caller = ClientTls::of_node(&credentials, name.clone(), required).context("peer_tls")?;
        Ok(Some(Self { server, caller: Some(caller), files, credentials, contents, peer_name: Some(name) }))
    }

    /// Uses changed files for new connections. Returns false if none has changed. Certificates that work are never replaced by
    /// defective ones.
    pub(super) fn reload(&mut self, now: i64) -> anyhow::Result<bool> {
        let contents = self.files.contents()?;
        if contents == self.contents {
            return Ok(false);
        }
        let credentials = self.files.parse(&contents)?;
        if let Some(name) = &self.peer_name {
            require_node(&self.files, &credentials, name)?;
        }
        if self.check(now).is_ok() {
            self.check_credentials(&credentials, now)?;
        }
        // Renew the client first: it refuses a certificate that does not match its key before anything has changed.
        self.caller.iter().try_for_each(|caller| caller.renew(&credentials))?;
        self.server.renew(&credentials)?;
        (self.credentials, self.contents) = (credentials, contents);
        Ok(true)
    }

    /// Fails if peers or clients would refuse the certificate at `now`, in seconds since the epoch. A node still starts
    /// with such a certificate, so that it can pick up new files.
    pub fn check(&self, now: i64) -> anyhow::Result<()> {
        self.check_credentials(&self.credentials, now)
    }

    fn check_credentials(&self, credentials: &Credentials, now: i64) -> anyhow::Result<()> {
        let (file, own) = (self.files.certificate_setting(), &credentials.own);
        ensure!(now <= credentials.expires, "{file}: expired at {}", date(credentials.expires));
        ensure!(now >= own.begins, "{file}: is not valid before {}", date(own.begins));
        ensure!(own.is_for_servers, "{file}: does not allow server authentication (extended key usage)");
        ensure!(!own.hosts.is_empty(), "{file}: names no host (subject alternative name)");
        if let Some(expired) = credentials.issuer_expires.filter(|expires| *expires < now) {
            bail!("{file}: its CA expired at {}", date(expired));
        }
        let Some(trusted_cas) = credentials.trusted_cas.clone().filter(|_| self.peer_name.is_some()) else {
            return Ok(());
        };
        let verifier = WebPkiClientVerifier::builder_with_provider(trusted_cas, provider()).build()?;
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.unsigned_abs()));
        let verified = verifier.verify_client_cert(&own.der, &credentials.chain[1..], now);
        verified.map(drop).map_err(|error| anyhow!("{file}: is not from a CA in peer_tls.ca ({error})"))
    }

    /// Returns warnings about a certificate or CA that expires soon, and about a CA certificate used as the node's own.
    pub fn warnings(&self, now: i64) -> Vec<String> {
        let (section, expires) = (self.files.section, self.credentials.expires);
        let mut warnings = Vec::new();
        if self.credentials.own.is_ca {
            warnings.push(format!("{section}: the certificate is that of a CA (CA:TRUE), which most SDKs refuse"));
        }
        if (0..CERTIFICATE_NOTICE).contains(&(expires - now)) {
            warnings.push(format!("{section}: the certificate expires soon, at {}", date(expires)));
        }
        if let Some(expires) = self.credentials.ca_expires.filter(|expires| expires - now < CA_NOTICE) {
            let verb = if expires < now { "expired" } else { "expires soon," };
            warnings.push(format!("{section}: a CA {verb} at {}", date(expires)));
        }
        warnings
    }
}

/// Refuses a certificate that no other node would ever accept.
fn require_node(files: &Files, credentials: &Credentials, name: &ServerName<'_>) -> anyhow::Result<()> {
    let (file, own) = (files.certificate_setting(), &credentials.own);
    ensure!(has_name(&own.der, name), "{file}: lacks the DNS name {} (peer_tls.name)", name.to_str());
    let is_for_both = own.is_for_servers && own.is_for_clients;
    ensure!(is_for_both, "{file}: must allow both server and client authentication (extended key usage)");
    Ok(())
}
