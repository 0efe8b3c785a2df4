//! `everstep config`: checks configuration files, prints the reference, and changes live settings.

mod import;
mod live;
mod temporal_file;
mod yaml_size;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Subcommand;
use everstep_base::config::{Config, document};
use everstep_base::output::Output;
use everstep_base::tls::Section;
use everstep_objectstore::{Keys, Storage};
use everstep_storage::identity;
use rustix::fs::{Access, access};
use serde_json::json;
use statemachine::time::SECOND;

pub(super) use self::live::identity;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Validate a configuration file as `everstep server` does at startup, including the certificates, keys and
    /// directories that it refers to.
    ///
    /// Run this command on the node's machine, as the node's user. It opens no port and no database, so it is safe
    /// while the node is running. It does not compare `cluster_id` with the stored cluster id; only a real start does.
    Check {
        /// Configuration file.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Print the reference for all configuration keys, in Markdown.
    Docs,
    /// Show the settings that can change without a restart, each with the source of its value.
    List(live::List),
    /// Change a setting for the cluster or a namespace, without a restart. It overrides the nodes' files.
    Set(live::Set),
    /// Remove a stored value, so that the cluster's value or the nodes' files apply again.
    Unset(live::Unset),
    /// Apply Temporal's dynamic configuration file, and say what becomes of each key.
    ///
    /// Exit code 0: every key is applied or not needed. Exit code 2: some are not supported or need a restart; the others
    /// are applied. Exit code 1: the command failed.
    Import(import::Import),
}

pub(super) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let done = match &args.command {
        Command::Check { file, output } => {
            let warnings = check(&Config::load(file)?).with_context(|| file.display().to_string())?;
            warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            output.print(&format!("{}: valid\n", file.display()), &json!({ "valid": true, "warnings": warnings }))
        }
        Command::Docs => super::print(&document::page()),
        Command::List(list) => list.run().await,
        Command::Set(set) => set.run().await,
        Command::Unset(unset) => unset.run().await,
        Command::Import(import) => return import.run().await,
    };
    done.map(|()| ExitCode::SUCCESS)
}

/// Checks the files and directories that a configuration refers to. Returns the warnings that the node would log.
fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    config.check_doors()?;
    let now = everstep_base::clock::now() / SECOND;
    let mut warnings = config.auth.warnings();
    warnings.extend(config.peer_port_warning());
    for section in Section::for_clients(&config.tls)?.iter().chain(&Section::for_peers(&config.peer_tls)?) {
        section.check(now)?;
        warnings.extend(section.warnings(now));
    }
    everstep_auth::check_files(&config.auth, &config.login)?;
    everstep_base::telemetry::traces::check(&config.traces)?;
    check_storages(config)?;
    let data_dir = std::path::absolute(&config.data_dir)?;
    let existing = data_dir.ancestors().find(|folder| folder.exists()).unwrap_or(&data_dir);
    require_folder(existing).context("data_dir")?;
    if let Some((owner, _)) = identity::owner(&data_dir).context("data_dir")? {
        let fits = owner == everstep_node::stored_id(config)? || config.joins_itself();
        ensure!(fits, "data_dir: it belongs to node {owner}, not to node {}", config.node_id);
    }
    if let Some(file) = &config.audit.file {
        check_audit_file(&std::path::absolute(file)?, &data_dir).context("audit.file")?;
    }
    Ok(warnings)
}

/// Validates the storages and their keys without creating anything.
fn check_storages(config: &Config) -> anyhow::Result<()> {
    config.backup.storage.as_deref().map(Storage::check).transpose().context("backup.storage")?;
    Keys::read(&config.backup.key_files).context("backup.key_files")?;
    everstep_backup::source_keys(&config.backup)?;
    config.archive.storage.as_deref().map(Storage::check).transpose().context("archive.storage")?;
    Keys::read(&config.archive.key_files).context("archive.key_files").map(drop)
}

/// Checks that the audit log is writable, without creating it: the file would belong to the user who runs the check,
/// and the node might be unable to open it.
fn check_audit_file(file: &Path, data_dir: &Path) -> anyhow::Result<()> {
    if file.exists() {
        ensure!(!file.is_dir(), "{} is a folder", file.display());
        return require_writable(file);
    }
    let folder = file.parent().unwrap_or(file);
    // A missing parent of the data directory is fine: the node creates the data directory before the audit log.
    match data_dir.starts_with(folder) && !folder.exists() {
        true => Ok(()),
        false => require_folder(folder),
    }
}

fn require_folder(path: &Path) -> anyhow::Result<()> {
    ensure!(path.is_dir(), "there is no folder {}", path.display());
    require_writable(path)
}

fn require_writable(path: &Path) -> anyhow::Result<()> {
    access(path, Access::WRITE_OK).with_context(|| format!("this user cannot write to {}", path.display()))
}
