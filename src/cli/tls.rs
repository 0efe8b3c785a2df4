//! `everstep tls`: makes and renews certificates for a small cluster.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use everstep_base::config::PeerTls;
use everstep_base::output::Output;
use everstep_base::tls::{CreatedFiles, Folder, Issued, date};
use serde_json::{Value, json};

use super::table::table;

const RENEWED: &str =
    "Copy the new files to the nodes and clients. Nodes use them within 10 seconds, SDKs after a restart.\n";
const EXTENDED: &str =
    "The CA has ten more years. Copy ca.pem to all nodes and clients too, before their copy expires.\n";
const ROTATED: &str = "\
ca.pem now has the new CA and the former one. In this order:
1. Copy ca.pem to all nodes and clients. Restart the clients: SDKs read their files only once.
2. Copy the new certificates and keys, and restart the clients again.
3. Run this command with --finish, and copy ca.pem again.
";
const FINISHED: &str = "Copy ca.pem to all nodes and clients. They then refuse certificates of the former CA.\n";

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Args)]
struct Common {
    /// Directory that holds the CA and the certificates.
    folder: PathBuf,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Create a CA, a certificate for each node and a client certificate, in a new directory.
    Create {
        #[command(flatten)]
        common: Common,
        /// Number of nodes.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1000))]
        nodes: u64,
        /// Host name or IP address by which clients reach the nodes, in addition to `localhost`. Repeat it for every name
        /// and address that a client uses.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Issue a certificate for an additional node or client.
    #[command(group = clap::ArgGroup::new("holder").required(true))]
    Add {
        #[command(flatten)]
        common: Common,
        /// Id of the node to issue a certificate for.
        #[arg(long, value_name = "ID", group = "holder", value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
        /// Name of the client to issue a certificate for: the common name that `auth.certificates` refers to.
        #[arg(long, value_name = "NAME", group = "holder")]
        client: Option<String>,
        /// Host name or IP address of the node, in addition to the hosts in the first node's certificate. Repeatable.
        #[arg(long = "host", value_name = "HOST", conflicts_with = "client")]
        hosts: Vec<String>,
    },
    /// Renew all certificates with the same CA. Running nodes and clients keep working.
    ///
    /// If the CA would expire before the new certificates, it is extended by ten years.
    Renew {
        #[command(flatten)]
        common: Common,
        /// Host name or IP address to add to every node's certificate. Repeatable.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Replace the CA and all certificates, for example after a key has leaked.
    ///
    /// Do not run this command on a directory from which a node reads its files: the node would use its new certificate
    /// before the clients trust the new CA.
    Rotate {
        #[command(flatten)]
        common: Common,
        /// Stop trusting the old CA. Use this once all nodes and clients have their new certificates.
        #[arg(long)]
        finish: bool,
    },
    /// Show when the CA and the certificates expire.
    List {
        #[command(flatten)]
        common: Common,
    },
}

pub(super) fn run(args: Args) -> anyhow::Result<()> {
    let (Command::Create { common, .. }
    | Command::Add { common, .. }
    | Command::Renew { common, .. }
    | Command::Rotate { common, .. }
    | Command::List { common }) = &args.command;
    let folder = Folder::new(&common.folder, &PeerTls::default().name);
    let mut added = None;
    let advice = match &args.command {
        Command::Create { nodes, hosts, .. } => instructions(&common.folder, &folder.create(*nodes, hosts)?),
        Command::Add { node, client, hosts, .. } => {
            let name = match node {
                Some(id) => folder.add_node(*id, hosts)?,
                None => folder.add_client(client.as_deref().unwrap_or_default())?,
            };
            let advice = format!("Copy {name}.pem, {name}.key and ca.pem to their machine.\n");
            added = Some(name);
            advice
        }
        Command::Renew { hosts, .. } => [RENEWED, if folder.renew(hosts)? { EXTENDED } else { "" }].concat(),
        Command::Rotate { finish: false, .. } => folder.rotate().map(|()| ROTATED.into())?,
        Command::Rotate { finish: true, .. } => folder.finish_rotation().map(|()| FINISHED.into())?,
        Command::List { .. } => String::new(),
    };
    let (trusted_cas, mut issued) = (folder.trusted_cas()?, folder.issued()?);
    issued.retain(|issued| added.as_ref().is_none_or(|name| issued.name == *name));
    let text = match (common.output.is_json(), advice.is_empty()) {
        (true, _) => format!("{:#}\n", to_json(&folder, &trusted_cas, &issued)),
        (false, true) => to_table(&trusted_cas, &issued),
        (false, false) => format!("{}\n{advice}", to_table(&trusted_cas, &issued)),
    };
    super::print(&text)
}

fn instructions(folder: &Path, files: &CreatedFiles) -> String {
    let ca = &files.ca;
    let mut text = String::from(
        "Copy these three files to node 1 and name the copies in its configuration. Do likewise for the others.\n\n",
    );
    let (certificate, key) = &files.nodes[0];
    for section in ["tls", "peer_tls"] {
        let _ = writeln!(text, "[{section}]\ncertificate = {certificate:?}\nkey = {key:?}\nca = {ca:?}\n");
    }
    let (certificate, key, ca_key) = (files.client.0.display(), files.client.1.display(), folder.join("ca.key"));
    let _ = writeln!(text, "Clients need {}, {certificate} and {key}.", ca.display());
    text + &format!("Keep {} in a safe place: whoever has it can join the cluster.\n", ca_key.display())
}

fn to_table(trusted_cas: &[(String, i64)], issued: &[Issued]) -> String {
    let mut rows = vec![["NAME", "EXPIRES", "HOSTS"].map(String::from).to_vec()];
    rows.extend(trusted_cas.iter().map(|(name, expires)| vec![name.clone(), date(*expires), String::new()]));
    rows.extend(issued.iter().map(|issued| vec![issued.name.clone(), date(issued.expires), issued.hosts.join(" ")]));
    table(&rows)
}

fn to_json(folder: &Folder, trusted_cas: &[(String, i64)], issued: &[Issued]) -> Value {
    let ca = |(name, expires): &(String, i64)| json!({ "name": name, "expires": date(*expires) });
    let certificate = |issued: &Issued| {
        json!({
            "name": issued.name,
            "certificate": issued.certificate.to_string_lossy(),
            "key": issued.key.to_string_lossy(),
            "hosts": issued.hosts,
            "expires": date(issued.expires),
        })
    };
    json!({
        "ca": folder.ca_file().to_string_lossy(),
        "authorities": trusted_cas.iter().map(ca).collect::<Value>(),
        "certificates": issued.iter().map(certificate).collect::<Value>(),
    })
}
