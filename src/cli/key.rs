//! `everstep key`: creates, lists and revokes API keys, through the peer port of any node.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use chrono::DateTime;
use clap::Subcommand;
use everstep_auth::ApiKey;
use everstep_base::config::{Permission, duration};
use everstep_base::output::Output;
use everstep_base::output::printable;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{CreateKeyRequest, ListKeysRequest, ListQuarantinedRequest, RevokeKeyRequest};
use proto::everstep::key::v1::Key;
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::Channel;

use super::nodes::{Nodes, refusal};
use super::print;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create an API key and print it. The key is shown only once.
    Create {
        /// Name of the client that will use the key. Appears in logs and in `key list`.
        name: String,
        /// Grant a role in a namespace, such as `default:write`. The roles are read, write, worker and admin. The
        /// namespace `temporal-system` stands for the whole cluster. Repeat the flag or separate permissions with
        /// commas.
        #[arg(long = "permission", short, value_name = "NAMESPACE:ROLE", value_delimiter = ',', required = true)]
        permissions: Vec<Permission>,
        /// Time until the key expires, such as 90d. Default: never.
        #[arg(long, value_name = "TIME", value_parser = duration::parse)]
        expires: Option<Duration>,
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        output: Output,
    },
    /// List all keys with their permissions, but without their secrets.
    List {
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        output: Output,
    },
    /// Revoke an API key. Requests that use the key are rejected afterwards.
    Revoke {
        /// Id of the key, as shown by `everstep key list`.
        id: String,
        #[command(flatten)]
        nodes: Nodes,
        #[command(flatten)]
        output: Output,
    },
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Create { name, permissions, expires, nodes, output } => {
            let (key, now) = (ApiKey::generate(), everstep_base::clock::now());
            let row = Key {
                id: key.id.clone(),
                name,
                hash: key.hash().into(),
                permissions: permissions.iter().map(ToString::to_string).collect(),
                expires: expires.map_or(0, |time| now.saturating_add(everstep_base::clock::nanos(time))),
                ..Default::default()
            };
            let mut node = nodes.any().await?;
            warn_about_namespaces(&mut node, &permissions).await;
            node.create_key(CreateKeyRequest { key: Some(row.clone()) }).await.map_err(refusal)?;
            if output.is_json() {
                let mut created = to_json(&Key { created: now, ..row });
                created["key"] = key.text.into();
                return print(&format!("{created:#}\n"));
            }
            print(&format!("{}\n", key.text))?;
            eprintln!("This is the only time that the key is shown. Its id is {}.", key.id);
            Ok(())
        }
        Command::List { nodes, output } => {
            let keys = nodes.any().await?.list_keys(ListKeysRequest {}).await.map_err(refusal)?.into_inner().keys;
            match output.is_json() {
                true => print(&format!("{:#}\n", keys.iter().map(to_json).collect::<Value>())),
                false => print(&to_table(&keys)),
            }
        }
        Command::Revoke { id, nodes, output } => {
            nodes.any().await?.revoke_key(RevokeKeyRequest { id: id.clone() }).await.map_err(refusal)?;
            match output.is_json() {
                true => print(&format!("{:#}\n", json!({ "id": id, "revoked": true }))),
                false => Ok(()),
            }
        }
    }
}

/// Warns about permissions for namespaces that do not exist. This is not an error, because a key may be created before
/// its namespace.
async fn warn_about_namespaces(node: &mut AdminClient<Channel>, permissions: &[Permission]) {
    let namespaces: BTreeSet<_> = permissions.iter().filter_map(|permission| permission.namespace.as_ref()).collect();
    for namespace in namespaces {
        // `ListQuarantined` is the only read-only admin RPC that looks up a namespace.
        let request = ListQuarantinedRequest { namespace: namespace.clone(), id: "-".into(), ..Default::default() };
        if node.list_quarantined(request).await.is_err_and(|status| status.code() == Code::NotFound) {
            eprintln!(
                "warning: there is no namespace {namespace:?}; the key's role in it has no effect until it exists"
            );
        }
    }
}

fn date(nanos: i64) -> Option<String> {
    (nanos != 0).then(|| DateTime::from_timestamp_nanos(nanos).format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

fn to_json(key: &Key) -> Value {
    json!({
        "id": key.id,
        "name": key.name,
        "permissions": key.permissions,
        "created": date(key.created),
        "expires": date(key.expires),
    })
}

fn to_table(keys: &[Key]) -> String {
    let mut table = format!("{:<16}  {:<20}  {:<20}  {}\n", "ID", "EXPIRES", "NAME", "PERMISSIONS");
    for key in keys {
        let expires = date(key.expires).unwrap_or_else(|| "never".into());
        let [name, permissions] = [&key.name, &key.permissions.join(" ")].map(|text| printable(text));
        let _ = writeln!(table, "{:<16}  {expires:<20}  {name:<20}  {permissions}", key.id);
    }
    table
}
