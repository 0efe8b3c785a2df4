//! TLS settings for the client ports and the peer port.

use std::path::PathBuf;

use anyhow::{bail, ensure};

use crate::tls::Files;

setting::section! {
    /// TLS on the client ports: API, web UI, HTTP and metrics ([security](security.md)).
    pub struct Tls: "tls." {
        /// This node's certificate, followed by any intermediate CA certificates (PEM). Absent: no TLS. When the file
        /// changes, new connections use it within 10 seconds.
        certificate: Option<PathBuf> = None;
        /// Private key of the certificate (PEM).
        key: Option<PathBuf> = None;
        /// CA certificates that verify client certificates, for mTLS (PEM). Absent: clients need no certificate.
        ca: Option<PathBuf> = None;
        /// If `ca` is set, require mTLS: refuse clients without a certificate from that CA. With `false`, an API key or
        /// a token is enough; see `[auth]`.
        client_certificates: bool = true;
        /// Refuse connections without TLS.
        required: bool = true;
    }
}

setting::section! {
    /// mTLS between nodes. Each node needs a certificate that contains `name`.
    pub struct PeerTls: "peer_tls." {
        /// This node's certificate for mTLS between nodes (PEM). Absent: traffic between nodes is not encrypted.
        certificate: Option<PathBuf> = None;
        /// Private key of the certificate (PEM).
        key: Option<PathBuf> = None;
        /// CA certificates that verify the other nodes' certificates (PEM).
        ca: Option<PathBuf> = None;
        /// DNS name that every node's certificate must contain. The peer port refuses certificates without this name.
        name: String = "everstep-node".into();
        /// Refuse nodes without TLS. Set it to `false` while you roll out TLS in a running cluster.
        required: bool = true;
    }
}

impl Tls {
    /// Returns the paths of the certificate, key and CA files, or `None` if this section configures no TLS.
    pub fn files(&self) -> anyhow::Result<Option<Files>> {
        files("tls", [&self.certificate, &self.key, &self.ca])
    }
}

impl PeerTls {
    /// Returns the paths of the certificate, key and CA files, or `None` if this section configures no TLS.
    pub fn files(&self) -> anyhow::Result<Option<Files>> {
        let files = files("peer_tls", [&self.certificate, &self.key, &self.ca])?;
        ensure!(files.is_none() || self.ca.is_some(), "peer_tls.ca: required with peer_tls.certificate");
        Ok(files)
    }
}

fn files(section: &'static str, paths: [&Option<PathBuf>; 3]) -> anyhow::Result<Option<Files>> {
    match paths.map(Option::as_ref) {
        [Some(certificate), Some(key), ca] => Ok(Some(Files {
            section,
            certificate: certificate.clone(),
            key: key.clone(),
            trusted_cas: ca.map(|path| ("ca", path.clone())),
        })),
        [None, None, None] => Ok(None),
        [None, ..] => bail!("{section}.certificate: required with the other files of [{section}]"),
        [_, None, _] => bail!("{section}.key: required with {section}.certificate"),
    }
}
