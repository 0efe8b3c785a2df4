//! `everstep init`: creates or restores a cluster on running nodes whose data directories are empty.

use std::path::PathBuf;
use std::time::Duration;

use everstep_base::config::{Config, duration};
use everstep_base::output::Output;
use everstep_cluster::lifecycle;
use proto::everstep::lifecycle::v1::{InitRequest, Restore};

use crate::confirm::Confirm;
use crate::nodes::Nodes;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Configuration file of any node. Its nodes and its certificates are used instead of --address and the TLS flags.
    #[arg(long, short = 'c', value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    nodes: Nodes,
    /// Restore the cluster from a backup in this directory or s3://BUCKET/PREFIX. The first node reads the
    /// backup with its own credentials, and with the keys of its `backup.source_key_files` or `backup.key_files`.
    #[arg(long, value_name = "LOCATION", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    restore: Option<String>,
    /// Point in time to restore to, as in `everstep backup restore --to`.
    #[arg(long, value_name = "TIME", requires = "restore")]
    to: Option<String>,
    /// UUID of the cluster to restore, if the storage holds backups of several clusters.
    #[arg(long, value_name = "UUID", requires = "restore")]
    cluster: Option<String>,
    /// Make the restored cluster permanently read-only.
    #[arg(long, requires = "restore")]
    frozen: bool,
    /// With `archive.storage`: the restored cluster takes the original's place, and goes on writing its archive.
    #[arg(long, requires = "restore")]
    continue_archive: bool,
    /// Make the restored cluster a standby, which goes on to follow the backup.
    #[arg(long, requires = "restore", conflicts_with_all = ["to", "frozen"])]
    standby: bool,
    /// An id for this restore. If the command is interrupted, and run again with the same id and flags, it recognises the
    /// restored cluster.
    #[arg(long, value_name = "ID", env = "EVERSTEP_INIT_REQUEST_ID")]
    request_id: Option<String>,
    /// How long to wait for the nodes, in seconds or with a unit.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_argument)]
    timeout: Duration,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let (to, cluster) = (args.to.unwrap_or_default(), args.cluster.unwrap_or_default());
    let restore = args.restore.map(|storage| Restore {
        storage,
        to,
        cluster,
        frozen: args.frozen,
        standby: args.standby,
        continue_archive: args.continue_archive,
    });
    let request_id = args.request_id.filter(|id| !id.is_empty()).unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
    let step = |line: &str| drop(args.output.step(line));
    let neighbours = match &args.config {
        Some(file) => everstep_node::neighbours(&Config::load(file)?)?,
        None => args.nodes.neighbours()?,
    };
    let request = InitRequest { restore, request_id, asks_first: true };
    let mut result = lifecycle::init(&neighbours, request.clone(), args.timeout, step).await;
    if let Some(question) = result.as_ref().err().and_then(|error| error.downcast_ref::<tonic::Status>()) {
        args.confirm.ask(&format!(
            "This founds a new, empty cluster, although {}. To get the earlier one back, mount its volumes, or use --restore.\n",
            question.message()
        ))?;
        result = lifecycle::init(&neighbours, InitRequest { asks_first: false, ..request }, args.timeout, step).await;
    }
    args.output.result(&result?)
}
