//! Parses the fields of an X.509 certificate that Everstep uses.

use std::net::IpAddr;

use anyhow::{anyhow, ensure};
use chrono::DateTime;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Version};

pub(super) const DAY: i64 = 86_400;

#[derive(Debug, Clone)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) common_name: String,
    /// The DNS names and IP addresses among the subject alternative names.
    pub(super) hosts: Vec<String>,
    pub(super) public_key: Vec<u8>,
    /// Start of the validity period, in seconds since the epoch. `expires` is its end.
    pub(super) begins: i64,
    pub(super) expires: i64,
    pub(super) is_version_3: bool,
    pub(super) is_ca: bool,
    pub(super) is_for_servers: bool,
    pub(super) is_for_clients: bool,
    subject: Vec<u8>,
    issuer: Vec<u8>,
}

impl Certificate {
    pub(super) fn parse(der: &CertificateDer<'static>) -> anyhow::Result<Self> {
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| anyhow!("is damaged: {error}"))?;
        let names = parsed.subject_alternative_name().ok().flatten().map(|extension| &extension.value.general_names);
        let usage = parsed.extended_key_usage().ok().flatten().map(|extension| extension.value);
        let common_name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Ok(Self {
            der: der.clone(),
            common_name: common_name.unwrap_or_default().into(),
            hosts: names.into_iter().flatten().filter_map(host).collect(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
            begins: parsed.validity().not_before.timestamp(),
            expires: parsed.validity().not_after.timestamp(),
            is_version_3: parsed.version() == X509Version::V3,
            is_ca: parsed.is_ca(),
            is_for_servers: usage.is_none_or(|usage| usage.server_auth),
            is_for_clients: usage.is_none_or(|usage| usage.client_auth),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
        })
    }

    /// Returns true if this certificate names `ca` as its issuer. The signature is not checked.
    pub(super) fn is_from(&self, ca: &Self) -> bool {
        self.issuer == ca.subject
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// Returns the certificates in a PEM file. Fails if there are none.
pub(super) fn in_pem(content: &[u8]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_mark(content)).collect();
    let found = found.map_err(|error| anyhow!("is damaged: {error}"))?;
    ensure!(!found.is_empty(), "contains no certificate in PEM form");
    Ok(found)
}

/// Removes the byte order mark that some editors write, which would hide the `BEGIN` line from the PEM parser.
pub(super) fn without_mark(content: &[u8]) -> &[u8] {
    content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content)
}

/// Formats seconds since the epoch as RFC 3339.
pub fn date(seconds: i64) -> String {
    DateTime::from_timestamp(seconds, 0).unwrap_or_default().format("%Y-%m-%dT%H:%M:%SZ").to_string()
}
