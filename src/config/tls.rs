//! Certificates of a node.

use std::path::PathBuf;

use anyhow::{bail, ensure};

use crate::tls::Files;

setting::section! {
    /// Encryption of the ports for clients: API, web pages, HTTP and metrics ([security](security.md)).
    pub struct Tls: "tls." {
        /// Certificate of this node, with those of intermediate CAs (PEM). Absent: no encryption. A changed file is used at
        /// once for new connections.
        certificate: Option<PathBuf> = None;
        /// Private key of the certificate (PEM).
        key: Option<PathBuf> = None;
        /// CAs of the clients' certificates (PEM). Absent: clients need none.
        ca: Option<PathBuf> = None;
        /// Refuse clients without a certificate from `ca`. With `false`, an API key or a token is enough, see `[auth]`.
        client_certificates: bool = true;
        /// Refuse connections without TLS.
        required: bool = true;
    }
}

setting::section! {
    /// Encryption between nodes. Each node needs a certificate that contains `name`.
    pub struct PeerTls: "peer_tls." {
        /// Certificate of this node (PEM). Absent: no encryption.
        certificate: Option<PathBuf> = None;
        /// Private key of the certificate (PEM).
        key: Option<PathBuf> = None;
        /// CAs of the nodes' certificates (PEM).
        ca: Option<PathBuf> = None;
        /// DNS name in the certificates of all nodes. A certificate without it opens no peer port.
        name: String = "everstep-node".into();
        /// Refuse nodes without TLS. Use `false` while a running cluster changes over.
        required: bool = true;
    }
}

impl Tls {
    /// Returns the files, or `None` if the section has none.
    pub fn files(&self) -> anyhow::Result<Option<Files>> {
        files("tls", [&self.certificate, &self.key, &self.ca])
    }
}

impl PeerTls {
    /// Returns the files, or `None` if the section has none.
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
            cas: ca.map(|path| ("ca", path.clone())),
        })),
        [None, None, None] => Ok(None),
        [None, ..] => bail!("{section}.certificate: required with the other files of [{section}]"),
        [_, None, _] => bail!("{section}.key: required with {section}.certificate"),
    }
}
