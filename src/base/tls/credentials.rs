//! Reads certificates and keys from PEM files. Errors name the setting, the file and the mistake.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate::{Certificate, in_pem, without_mark};

/// The certificate, key and CA files that `[tls]` or `[peer_tls]` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// Name of the section, for errors.
    pub section: &'static str,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The setting's name and the path of the CA certificates that verify the other side.
    pub trusted_cas: Option<(&'static str, PathBuf)>,
}

/// Certificate and key of this node, and the CAs that it trusts.
#[derive(Debug)]
pub struct Credentials {
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    pub trusted_cas: Option<Arc<RootCertStore>>,
    /// This node's own (leaf) certificate: the first in the chain.
    pub(super) own: Certificate,
    /// Earliest expiry of any certificate in the chain, as Unix time.
    pub(super) expires: i64,
    /// Earliest expiry of any trusted or intermediate CA, as Unix time.
    pub(super) ca_expires: Option<i64>,
    /// Expiry of the trusted CA that issued the chain, as Unix time. `None` if no trusted CA issued it.
    pub(super) issuer_expires: Option<i64>,
}

impl Files {
    /// Returns the raw contents of the certificate, key and CA files. The reload task compares them to detect changes.
    pub fn contents(&self) -> anyhow::Result<Vec<Vec<u8>>> {
        let others = self.trusted_cas.iter().map(|(key, path)| (*key, path));
        let files = [("certificate", &self.certificate), ("key", &self.key)].into_iter().chain(others);
        files.map(|(key, path)| fs_err::read(path).with_context(|| format!("{}.{key}", self.section))).collect()
    }

    pub fn read(&self) -> anyhow::Result<Credentials> {
        self.parse(&self.contents()?)
    }

    /// Parses the file contents that [`Self::contents`] returned.
    pub(super) fn parse(&self, contents: &[Vec<u8>]) -> anyhow::Result<Credentials> {
        let chain = parse_chain(&contents[0]).with_context(|| self.certificate_setting())?;
        let key = PrivateKeyDer::from_pem_slice(without_mark(&contents[1]))
            .map_err(|_| anyhow!("contains no private key in PEM form without a password"))
            .with_context(|| self.setting("key", &self.key))?;
        let (trusted_cas, trusted) = match (&self.trusted_cas, contents.get(2)) {
            (Some((key, path)), Some(content)) => {
                let roots = roots(content).with_context(|| self.setting(key, path))?;
                (Some(Arc::new(roots)), in_pem(content)?.iter().flat_map(Certificate::parse).collect())
            }
            _ => (None, Vec::new()),
        };
        let issuers = trusted.iter().filter(|ca| chain.iter().any(|link| link.is_from(ca)));
        Ok(Credentials {
            chain: chain.iter().map(|link| link.der.clone()).collect(),
            key,
            trusted_cas,
            own: chain[0].clone(),
            expires: chain.iter().map(|link| link.expires).min().unwrap_or_default(),
            ca_expires: chain[1..].iter().chain(&trusted).map(|ca| ca.expires).min(),
            issuer_expires: issuers.map(|ca| ca.expires).max(),
        })
    }

    /// Returns the certificate setting's name and path, as a prefix for error messages.
    pub(super) fn certificate_setting(&self) -> String {
        self.setting("certificate", &self.certificate)
    }

    fn setting(&self, key: &str, path: &Path) -> String {
        format!("{}.{key}: {}", self.section, path.display())
    }
}

fn parse_chain(content: &[u8]) -> anyhow::Result<Vec<Certificate>> {
    let chain: Vec<_> = in_pem(content)?.iter().map(Certificate::parse).collect::<Result<_, _>>()?;
    ensure!(chain[0].is_version_3, "is of X.509 version 1: issue it with an extension, such as extendedKeyUsage");
    Ok(chain)
}

/// Reads the CAs in a file.
pub fn trusted_cas(path: &Path) -> anyhow::Result<RootCertStore> {
    roots(&fs_err::read(path)?).with_context(|| path.display().to_string())
}

/// Reads the CAs that the operating system trusts.
pub fn system_cas() -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    anyhow::ensure!(!roots.is_empty(), "this system has no CA certificates");
    Ok(roots)
}

fn roots(content: &[u8]) -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in in_pem(content)? {
        roots.add(certificate).map_err(|error| anyhow!("cannot be used as a CA: {error}"))?;
    }
    Ok(roots)
}
