//! A node's TLS certificates: loads the configured files, and reloads them when they change.

use std::sync::Arc;

use everstep_base::config::Config;
use everstep_base::tls::{Connector, Section, ServerTls, keep_current};
use everstep_cluster::lifecycle::Neighbours;
use everstep_cluster::tasks::Tasks;

/// TLS settings for the node's listeners and for its connections to other nodes.
pub(super) struct Certificates {
    /// Server-side TLS for the API, the web UI and the metrics endpoint.
    pub(super) clients: Option<Arc<ServerTls>>,
    pub(super) peers: Option<Arc<ServerTls>>,
    pub(super) connector: Connector,
    sections: Vec<Section>,
}

impl Certificates {
    pub(super) fn read(config: &Config) -> anyhow::Result<Self> {
        let (clients, peers) = (Section::for_clients(&config.tls)?, Section::for_peers(&config.peer_tls)?);
        Ok(Self {
            clients: clients.as_ref().map(|section| section.server.clone()),
            peers: peers.as_ref().map(|section| section.server.clone()),
            connector: Connector::new(peers.as_ref().and_then(|section| section.caller.clone())),
            sections: clients.into_iter().chain(peers).collect(),
        })
    }

    /// Starts background tasks that reload the certificate files when they change.
    pub(super) fn keep_current(&mut self, tasks: &Tasks) {
        for section in self.sections.drain(..) {
            let seconds = || everstep_base::clock::now() / statemachine::time::SECOND;
            tasks.spawn("certificates", keep_current(section, seconds));
        }
    }
}

/// Returns a client for the nodes that a configuration names, with its certificates for the peer port.
pub fn neighbours(config: &Config) -> anyhow::Result<Neighbours> {
    let connector = Connector::new(Section::for_peers(&config.peer_tls)?.and_then(|section| section.caller));
    Ok(Neighbours::new(config, connector))
}
