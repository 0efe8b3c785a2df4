//! TLS for a development cluster: a CA in its directory, and instructions for clients.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use everstep_base::client::TlsFlags;
use everstep_base::config::{Config, PeerTls, Tls};
use everstep_base::tls::{Connector, CreatedFiles, Folder};

use super::layout::reachable;

pub(super) struct Encryption {
    files: CreatedFiles,
    /// Connects to the API of the nodes.
    pub(super) connector: Connector,
    /// Connects to their peer ports, with the first node's certificate.
    pub(super) admin_connector: Connector,
}

impl Encryption {
    /// Issues new certificates for all nodes and adds them to the nodes' configurations. An existing CA is reused, so
    /// that clients need no new files after a restart.
    pub(super) fn prepare(root: &Path, ip: IpAddr, configs: &mut [Config]) -> anyhow::Result<Self> {
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let hosts: Vec<String> = match ip.is_unspecified() {
            true => vec![machine],
            false => vec![machine, ip.to_string()],
        };
        let files =
            Folder::new(&root.join("tls"), &PeerTls::default().name).create_again(configs.len() as u64, &hosts)?;
        for (config, (certificate, key)) in configs.iter_mut().zip(&files.nodes) {
            let (certificate, key, ca) = (Some(certificate.clone()), Some(key.clone()), Some(files.ca.clone()));
            // Client certificates are optional, because browsers have none.
            config.tls = Tls {
                certificate: certificate.clone(),
                key: key.clone(),
                ca: ca.clone(),
                client_certificates: false,
                ..Tls::default()
            };
            config.peer_tls = PeerTls { certificate, key, ca, ..PeerTls::default() };
        }
        let flags = TlsFlags { tls_ca: Some(files.ca.clone()), ..TlsFlags::default() };
        let (tls_cert, tls_key) = files.nodes.first().cloned().unzip();
        let admin_connector =
            TlsFlags { tls_cert, tls_key, ..flags.clone() }.connector(Some(&PeerTls::default().name))?;
        Ok(Self { connector: flags.connector(None)?, admin_connector, files })
    }

    /// Returns instructions for connecting with TLS from each SDK and from the `temporal` and `everstep` CLIs.
    pub(super) fn instructions(&self, address: SocketAddr, admin: Option<SocketAddr>) -> String {
        let (address, ca) = (reachable(address), self.files.ca.display());
        let mut lines = format!(
            r#"TLS:      clients trust {ca}; they may show {client}, with client.key
  temporal    --address {address} --tls-ca-path {ca}
  Python      Client.connect("{address}", tls=TLSConfig(server_root_ca_cert=open("{ca}", "rb").read()))
  TypeScript  Connection.connect({{ address: "{address}", tls: {{ serverRootCACertificate: readFileSync("{ca}") }} }})
  Go          SSL_CERT_FILE={ca}, client.Options{{HostPort: "{address}", ConnectionOptions: client.ConnectionOptions{{TLS: &tls.Config{{}}}}}}
  Java        .setTarget("{address}").setSslContext(GrpcSslContexts.forClient().trustManager(new File("{ca}")).build())
  .NET        new("{address}") {{ Tls = new() {{ ServerRootCACert = File.ReadAllBytes("{ca}") }} }}
  Ruby        Client.connect("{address}", "default", tls: Client::Connection::TLSOptions.new(server_root_ca_cert: File.read("{ca}")))
  PHP         ServiceClient::createSSL("{address}", crt: "{ca}")
"#,
            client = self.files.client.0.display(),
        );
        if let (Some(admin), Some((certificate, key))) = (admin, self.files.nodes.first()) {
            lines += &format!(
                "  everstep    cluster status --address {} --tls-ca {ca} --tls-cert {} --tls-key {}\n",
                reachable(admin),
                certificate.display(),
                key.display()
            );
        }
        lines
    }
}
