//! The CA that `everstep tls` manages: its files in a folder, and the certificates that it signs.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fs_err::os::unix::fs::OpenOptionsExt;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use time::OffsetDateTime;

use super::certificate::{Certificate, DAY, date, in_pem};

/// Validity of a CA: ten years.
const CA_DAYS: i64 = 3653;
/// Validity of node and client certificates: the longest that Apple's systems accept.
const CERTIFICATE_DAYS: i64 = 825;
/// Prefix of the common name of every CA that Everstep creates.
const NAME: &str = "Everstep authority";
/// File with the trusted CA certificates: the signing CA and, during a rotation, its predecessors.
pub(super) const CA_FILE: &str = "ca.pem";
pub(super) const KEY: &str = "ca.key";

pub(super) struct Ca {
    folder: PathBuf,
    key: KeyPair,
    pub(super) certificate: Certificate,
    /// Earlier CAs that are still trusted during a rotation, but sign nothing.
    pub(super) former: Vec<Certificate>,
    /// The current time, in seconds since the epoch.
    now: i64,
}

impl Ca {
    /// Creates a CA. Its name has a random suffix, so that TLS clients can tell it apart from other CAs that they
    /// trust.
    pub(super) fn create(folder: &Path, former: Vec<Certificate>, now: i64) -> anyhow::Result<Self> {
        let key = KeyPair::generate()?;
        let certificate = self_signed(&format!("{NAME} {}", hex::encode(rand::random::<[u8; 4]>())), &key, now)?;
        let ca = Self { folder: folder.into(), key, certificate, former, now };
        // Write the CA file before the key. It keeps the former CAs, so after a crash in between, the old key still has
        // its certificate.
        ca.save()?;
        write(&folder.join(KEY), &ca.key.serialize_pem(), 0o600)?;
        Ok(ca)
    }

    pub(super) fn open(folder: &Path, now: i64) -> anyhow::Result<Self> {
        let mut former = read(&folder.join(CA_FILE))?;
        let path = folder.join(KEY);
        let key = KeyPair::from_pem(&fs_err::read_to_string(&path)?);
        let key = key.with_context(|| format!("{}: contains no usable private key", path.display()))?;
        let own = former.iter().position(|certificate| certificate.public_key == key.public_key_raw());
        let own = own.with_context(|| format!("{}: belongs to no CA in {CA_FILE}", path.display()))?;
        Ok(Self { folder: folder.into(), key, certificate: former.remove(own), former, now })
    }

    /// Reissues the CA certificate for ten more years if it would expire before a newly issued certificate. The name
    /// and key stay the same, so old and new certificates verify against either version of the CA. A CA that Everstep
    /// did not create is left alone. Returns true if the CA was extended.
    pub(super) fn extend(&mut self) -> anyhow::Result<bool> {
        let is_short = self.certificate.expires < self.now + CERTIFICATE_DAYS * DAY;
        if !is_short || !is_ours(&self.certificate) {
            return Ok(false);
        }
        self.certificate = self_signed(&self.certificate.common_name, &self.key, self.now)?;
        self.save().map(|()| true)
    }

    /// Writes the trusted CAs.
    pub(super) fn save(&self) -> anyhow::Result<()> {
        let all: String = std::iter::once(&self.certificate).chain(&self.former).map(pem).collect();
        write(&self.folder.join(CA_FILE), &all, 0o644)
    }

    /// Issues a certificate, and writes it to `FILE.pem` and `FILE.key`. A certificate without hosts is valid only for
    /// client authentication. No certificate outlives the CA.
    pub(super) fn issue(&self, file: &str, common_name: &str, hosts: &[String]) -> anyhow::Result<()> {
        let end = self.certificate.expires;
        ensure!(end > self.now, "the CA expired at {}: run `everstep tls renew` or `rotate`", date(end));
        let mut params = params(common_name, hosts, self.now, end.min(self.now + CERTIFICATE_DAYS * DAY))?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !hosts.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &Issuer::from_ca_cert_der(&self.certificate.der, &self.key)?)?;
        write(&self.folder.join(format!("{file}.key")), &key.serialize_pem(), 0o600)?;
        write(&self.folder.join(format!("{file}.pem")), &certificate.pem(), 0o644)
    }
}

/// Returns true if Everstep has made this CA.
pub(super) fn is_ours(ca: &Certificate) -> bool {
    ca.common_name.starts_with(NAME)
}

/// Reads the certificates in a PEM file. Fails if there are none.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<Certificate>> {
    let found = in_pem(&fs_err::read(path)?).and_then(|all| all.iter().map(Certificate::parse).collect());
    found.with_context(|| path.display().to_string())
}

fn self_signed(name: &str, key: &KeyPair, now: i64) -> anyhow::Result<Certificate> {
    let mut params = params(name, &[], now, now + CA_DAYS * DAY)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // The default serial number is derived from the key, but an extended CA keeps its key and needs a new serial
    // number.
    params.serial_number = Some(rand::random::<u64>().max(1).into());
    Certificate::parse(params.self_signed(key)?.der())
}

fn params(name: &str, hosts: &[String], now: i64, expires: i64) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).context("a host is neither a name nor an address")?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = OffsetDateTime::from_unix_timestamp(now - DAY)?;
    params.not_after = OffsetDateTime::from_unix_timestamp(expires)?;
    Ok(params)
}

fn pem(certificate: &Certificate) -> String {
    let lines: Vec<_> = certificate.der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Replaces a file atomically, because a running node may read it at any time. An existing file keeps its owner and
/// mode.
fn write(path: &Path, content: &str, mode: u32) -> anyhow::Result<()> {
    use std::os::unix::fs::{MetadataExt, fchown};

    let new = path.with_extension("new");
    fs_err::remove_file(&new).ok();
    let mut file = fs_err::OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
    if let Ok(old) = fs_err::metadata(path) {
        let owned = fchown(file.file(), Some(old.uid()), Some(old.gid()));
        owned.with_context(|| format!("{}: cannot keep its owner", path.display()))?;
        file.set_permissions(old.permissions())?;
    }
    file.write_all(content.as_bytes())?;
    file.sync_all()?;
    Ok(fs_err::rename(&new, path)?)
}
