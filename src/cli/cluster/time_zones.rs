//! `everstep cluster time-zones`: shows the version of each shard's time zone database, and updates it.

use std::path::PathBuf;

use anyhow::Context;
use everstep_base::output::Output;
use proto::everstep::admin::v1::{TimeZonesRequest, TimeZonesResponse, UpdateTimeZonesRequest};
use serde_json::json;

use super::zoneinfo;
use crate::nodes::{Nodes, refusal};
use crate::table::table;

#[derive(clap::Args)]
pub(super) struct TimeZones {
    /// Load the database from a folder with TZif files and `tzdata.zi`, such as /usr/share/zoneinfo.
    #[arg(long, value_name = "FOLDER")]
    update: Option<PathBuf>,
    /// Load the folder even if the cluster has the same version or a newer one.
    #[arg(long, requires = "update")]
    force: bool,
    #[command(flatten)]
    nodes: Nodes,
}

impl TimeZones {
    /// Returns whether all shards have the same database.
    pub(super) async fn run(self, output: Output) -> anyhow::Result<bool> {
        let read = |folder: &PathBuf| {
            zoneinfo::read(folder).with_context(|| format!("cannot load time zones from {}", folder.display()))
        };
        let loaded = self.update.as_ref().map(read).transpose()?;
        let mut client = self.nodes.any().await?;
        if let Some((version, zones)) = loaded {
            let request = UpdateTimeZonesRequest { version, zones, force: self.force };
            let note = client.update_time_zones(request).await.map_err(refusal)?.into_inner().note;
            if !note.is_empty() {
                output.step(&note)?;
            }
        }
        let status = client.time_zones(TimeZonesRequest {}).await.map_err(refusal)?.into_inner();
        print(&status, output)
    }
}

/// Prints the versions, and returns whether all shards have the same database.
fn print(status: &TimeZonesResponse, output: Output) -> anyhow::Result<bool> {
    let agree = status.shards.windows(2).all(|pair| pair[0].edition == pair[1].edition);
    let (mut rows, mut shards) = (vec![vec!["SHARD".to_owned(), "VERSION".to_owned()]], Vec::new());
    for shard in &status.shards {
        let version = shard.edition.as_ref().map_or("", |edition| &edition.version);
        rows.push(vec![shard.shard.to_string(), version.to_owned()]);
        shards.push(json!({ "shard": shard.shard, "version": version }));
    }
    let mut text = format!("{}\nthe node's binary has version {}\n", table(&rows), status.binary_version);
    if !agree {
        text += "the shards have different databases; their leaders are copying the latest one\n";
    }
    output.print(&text, &json!({ "shards": shards, "agree": agree, "binary_version": status.binary_version }))?;
    Ok(agree)
}
