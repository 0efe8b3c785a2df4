//! A folder with a CA and the certificates of a small cluster: `NAME.pem` and `NAME.key` for each node and client.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use tokio_rustls::rustls::pki_types::ServerName;

use super::ca::{CA_FILE, Ca, KEY, is_ours, read};
use super::certificate::Certificate;

const CLIENT: &str = "client";
const NODE: &str = "node-";

pub struct Folder {
    path: PathBuf,
    /// The DNS name that every node certificate must contain (`peer_tls.name`).
    peer_name: String,
    /// The current time, in seconds since the epoch.
    now: i64,
}

/// Files of a created CA and its certificates.
pub struct CreatedFiles {
    pub ca: PathBuf,
    /// Certificate and key of each node.
    pub nodes: Vec<(PathBuf, PathBuf)>,
    pub client: (PathBuf, PathBuf),
}

/// A certificate in the folder.
#[derive(Debug, Clone)]
pub struct Issued {
    /// Name of the certificate and key files, without the extension.
    pub name: String,
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub hosts: Vec<String>,
    /// Expiry time, in seconds since the epoch.
    pub expires: i64,
    content: Certificate,
}

/// Creates a CA, a certificate for each node and one for clients in a new folder. `hosts` are the names and addresses
/// that clients use, `peer_name` is the name that nodes expect of each other.
pub fn create_files(folder: &Path, nodes: u64, hosts: &[String], peer_name: &str) -> anyhow::Result<CreatedFiles> {
    Folder::new(folder, peer_name).create(nodes, hosts)
}

impl Folder {
    pub fn new(path: &Path, peer_name: &str) -> Self {
        Self { path: path.into(), peer_name: peer_name.into(), now: chrono::Utc::now().timestamp() }
    }

    /// Acts as if it were `now`, in seconds since the epoch.
    pub fn at(self, now: i64) -> Self {
        Self { now, ..self }
    }

    /// Creates a CA and certificates. The folder must be new or empty.
    pub fn create(&self, nodes: u64, hosts: &[String]) -> anyhow::Result<CreatedFiles> {
        let is_empty = fs_err::read_dir(&self.path).map_or(true, |mut entries| entries.next().is_none());
        ensure!(is_empty, "{} is not empty: name a new folder", self.path.display());
        check_hosts(hosts)?;
        self.create_again(nodes, hosts)
    }

    /// Like [`Self::create`], but reuses the folder's CA if it has one, so that clients keep trusting the new
    /// certificates.
    pub fn create_again(&self, nodes: u64, hosts: &[String]) -> anyhow::Result<CreatedFiles> {
        let hosts = self.node_hosts(hosts);
        fs_err::create_dir_all(&self.path)?;
        let mut ca = match self.ca_file().exists() {
            true => Ca::open(&self.path, self.now)?,
            false => Ca::create(&self.path, Vec::new(), self.now)?,
        };
        ca.extend()?;
        let issue = |name: &str, hosts: &[String]| ca.issue(name, name, hosts).map(|()| self.files(name));
        Ok(CreatedFiles {
            ca: self.ca_file(),
            nodes: (1..=nodes).map(|id| issue(&format!("{NODE}{id}"), &hosts)).collect::<Result<_, _>>()?,
            client: issue(CLIENT, &[])?,
        })
    }

    /// Issues a certificate for an additional node, valid for `hosts` and for the first node's hosts. Returns its file
    /// name without the extension.
    pub fn add_node(&self, id: u64, hosts: &[String]) -> anyhow::Result<String> {
        check_hosts(hosts)?;
        let first = self.issued()?.into_iter().find(|issued| issued.name.starts_with(NODE));
        let hosts = [hosts, first.map(|issued| issued.hosts).unwrap_or_default().as_slice()].concat();
        self.add(format!("{NODE}{id}"), &self.node_hosts(&hosts))
    }

    /// Issues a client certificate with this common name. Returns its file name without the extension.
    pub fn add_client(&self, name: &str) -> anyhow::Result<String> {
        let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
        ensure!(is_plain && name.len() <= 64, "{name:?}: use up to 64 letters, digits and `-_.@`");
        ensure!(!name.starts_with(NODE), "{name}: names that begin with `{NODE}` are those of nodes");
        self.add(name.into(), &[])
    }

    fn add(&self, name: String, hosts: &[String]) -> anyhow::Result<String> {
        let (certificate, key) = self.files(&name);
        if let Some(file) = [certificate, key].iter().find(|file| file.exists()) {
            bail!(
                "{} exists already; `everstep tls renew` replaces certificates, and adds hosts with --host",
                file.display()
            );
        }
        Ca::open(&self.path, self.now)?.issue(&name, &name, hosts)?;
        Ok(name)
    }

    /// Replaces all certificates by new ones with the same names and hosts, and adds `more_hosts` to those of the nodes.
    /// Returns true if the CA had to be extended.
    pub fn renew(&self, more_hosts: &[String]) -> anyhow::Result<bool> {
        check_hosts(more_hosts)?;
        let mut ca = Ca::open(&self.path, self.now)?;
        let mut issued = self.issued()?;
        ensure!(!issued.is_empty(), "{} has no certificate to renew", self.path.display());
        for node in issued.iter_mut().filter(|issued| issued.name.starts_with(NODE)) {
            for host in more_hosts {
                if !node.hosts.contains(host) {
                    node.hosts.push(host.clone());
                }
            }
        }
        let is_extended = ca.extend()?;
        issue_again(&ca, &issued).map(|()| is_extended)
    }

    /// Begins a CA rotation: creates a new CA and reissues all certificates with it. The former CA stays trusted.
    pub fn rotate(&self) -> anyhow::Result<()> {
        let (issued, former) = (self.issued()?, read(&self.ca_file())?);
        let is_foreign = self.path.join(KEY).exists() && !former.iter().any(is_ours);
        ensure!(!is_foreign, "{KEY} would be replaced, but Everstep has not made this CA: move the key away first");
        issue_again(&Ca::create(&self.path, former, self.now)?, &issued)
    }

    /// Completes a CA rotation by removing the former CAs from the CA file. Fails while a certificate in the folder
    /// still depends on a former CA.
    pub fn finish_rotation(&self) -> anyhow::Result<()> {
        let mut ca = Ca::open(&self.path, self.now)?;
        ensure!(!ca.former.is_empty(), "{} has only one CA", self.ca_file().display());
        if let Some(old) = self.issued()?.iter().find(|issued| !issued.content.is_from(&ca.certificate)) {
            bail!("{} is from a former CA: run `everstep tls renew` first", old.certificate.display());
        }
        ca.former.clear();
        ca.save()
    }

    pub fn ca_file(&self) -> PathBuf {
        self.path.join(CA_FILE)
    }

    /// Returns each trusted CA's name and expiry time, in seconds since the epoch.
    pub fn trusted_cas(&self) -> anyhow::Result<Vec<(String, i64)>> {
        Ok(read(&self.ca_file())?.into_iter().map(|found| (found.common_name, found.expires)).collect())
    }

    /// Returns the certificates that the folder's CAs have issued, sorted by name. Other files are ignored.
    pub fn issued(&self) -> anyhow::Result<Vec<Issued>> {
        let trusted_cas = read(&self.ca_file())?;
        let mut all = Vec::new();
        for entry in fs_err::read_dir(&self.path)? {
            let file = entry?.file_name().to_string_lossy().into_owned();
            let Some(name) = file.strip_suffix(".pem").filter(|_| file != CA_FILE) else { continue };
            let (certificate, key) = self.files(name);
            // An unreadable `.pem` file is an error only if it looks like ours. The file name counts as a sign too,
            // because the key may have been moved to the machine that uses it.
            let is_expected = key.exists() || name.starts_with(NODE) || name == CLIENT;
            let content = match read(&certificate) {
                Ok(mut chain) => chain.swap_remove(0),
                Err(error) if is_expected => return Err(error),
                Err(_) => continue,
            };
            if trusted_cas.iter().any(|ca| content.is_from(ca)) && !content.is_from(&content) {
                let (hosts, expires) = (content.hosts.clone(), content.expires);
                all.push(Issued { name: name.into(), certificate, key, hosts, expires, content });
            }
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    fn files(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.path.join(format!("{name}.pem")), self.path.join(format!("{name}.key")))
    }

    fn node_hosts(&self, hosts: &[String]) -> Vec<String> {
        let mut all = hosts.to_vec();
        all.extend([self.peer_name.as_str(), "localhost", "127.0.0.1", "::1"].map(String::from));
        all.sort();
        all.dedup();
        all
    }
}

fn check_hosts(hosts: &[String]) -> anyhow::Result<()> {
    for host in hosts {
        let name = ServerName::try_from(host.strip_prefix("*.").unwrap_or(host));
        ensure!(name.is_ok(), "the host {host:?} is neither a name nor an address");
    }
    Ok(())
}

fn issue_again(ca: &Ca, issued: &[Issued]) -> anyhow::Result<()> {
    issued.iter().try_for_each(|old| ca.issue(&old.name, &old.content.common_name, &old.hosts))
}
