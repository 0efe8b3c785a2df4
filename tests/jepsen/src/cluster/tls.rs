//! Certificates for a run with `--tls`, in which all ports use mTLS.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use tokio::process::Command;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::Plan;

/// How the harness connects to the nodes.
#[derive(Default)]
pub struct Tls {
    as_client: Option<ClientTlsConfig>,
    as_operator: Option<ClientTlsConfig>,
}

impl Tls {
    pub async fn create(plan: &Plan) -> anyhow::Result<Self> {
        if !plan.tls {
            return Ok(Self::default());
        }
        let mut command = Command::new(&plan.everstep);
        command.args(["tls", "create", "--nodes", &(plan.nodes + plan.spares).to_string()]).arg(folder(plan));
        let output = command.output().await?;
        ensure!(output.status.success(), "everstep tls create: {}", String::from_utf8_lossy(&output.stderr));
        let read = |file: &str| fs_err::read(folder(plan).join(file));
        let config = |holder: &str, server: &str| {
            let identity = Identity::from_pem(read(&format!("{holder}.pem"))?, read(&format!("{holder}.key"))?);
            let authority = Certificate::from_pem(read("ca.pem")?);
            anyhow::Ok(ClientTlsConfig::new().ca_certificate(authority).identity(identity).domain_name(server))
        };
        Ok(Self {
            as_client: Some(config("client", "localhost")?),
            as_operator: Some(config("node-1", "everstep-node")?),
        })
    }

    pub fn api(&self, address: SocketAddr) -> Endpoint {
        endpoint(address, self.as_client.clone())
    }

    pub fn peer(&self, address: SocketAddr) -> Endpoint {
        endpoint(address, self.as_operator.clone())
    }
}

fn endpoint(address: SocketAddr, tls: Option<ClientTlsConfig>) -> Endpoint {
    let at = |scheme: &str| Endpoint::from_shared(format!("{scheme}://{address}")).expect("an address");
    match tls {
        Some(tls) => at("https").tls_config(tls).expect("the program's own certificates"),
        None => at("http"),
    }
}

fn folder(plan: &Plan) -> PathBuf {
    plan.folder.join("certificates")
}

/// Returns the TLS sections of a node's configuration.
pub fn settings(plan: &Plan, node: u64) -> String {
    let folder = folder(plan).display().to_string();
    let files = format!(
        "certificate = \"{folder}/node-{node}.pem\"\nkey = \"{folder}/node-{node}.key\"\nca = \"{folder}/ca.pem\"\n"
    );
    format!("[tls]\n{files}[peer_tls]\n{files}")
}
