//! `everstep encryption`: makes key files, and changes which keys open an encrypted storage.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use everstep_base::output::Output;
use everstep_objectstore::{Key, KeyId, Storage};
use serde_json::json;

use super::backup::Location;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Write a new random key to a file that only its owner can read. An existing file is never replaced.
    NewKey {
        /// The file to create.
        file: PathBuf,
    },
    /// List the ids of the keys that open a storage, and which of the given key files have them. Needs no key.
    ListKeys(Location),
    /// Let another key open a storage. --key-file names a key that opens it already.
    AddKey {
        /// The file with the new key.
        file: PathBuf,
        #[command(flatten)]
        location: Location,
    },
    /// Stop a key from opening a storage. --key-file names a key that stays, so the last key cannot be removed.
    RemoveKey {
        /// The file with the old key, or the key's id.
        #[arg(value_name = "FILE_OR_ID")]
        key: PathBuf,
        #[command(flatten)]
        location: Location,
    },
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    match command {
        Command::NewKey { file } => {
            let (id, file) = (Key::create_file(&file)?.id().to_string(), file.display().to_string());
            let text =
                format!("{file} has the new key {id}.\nKeep a copy elsewhere: nothing can be decrypted without it.\n");
            output.print(&text, &json!({ "id": id, "file": file }))
        }
        Command::ListKeys(location) => {
            let storage = open(&location)?;
            // A key that is listed must also open the storage.
            let ids = storage.key_ids().await?;
            if !storage.keys().is_empty() {
                storage.check_keys().await?;
            }
            print_keys(output, "", &storage, &ids, &files_of(&storage, &location))
        }
        Command::AddKey { file, location } => {
            let (key, storage) = (Key::read(&file)?, open(&location)?);
            let (ids, mut files) = (storage.add_key(&key).await?, files_of(&storage, &location));
            files.push((key.id(), &file));
            print_keys(output, &format!("The key {} is added.\n", key.id()), &storage, &ids, &files)
        }
        Command::RemoveKey { key, location } => {
            let (id, storage) = (id_of(&key)?, open(&location)?);
            let had_key = storage.key_ids().await?.contains(&id);
            let ids = storage.remove_key(id).await?;
            let done = format!("The key {id} {}.\n", if had_key { "is removed" } else { "is not among its keys" });
            print_keys(output, &done, &storage, &ids, &files_of(&storage, &location))
        }
    }
}

fn open(location: &Location) -> anyhow::Result<Storage> {
    Ok(Storage::open_existing(&location.storage)?.with_keys(location.keys()?))
}

fn id_of(key: &Path) -> anyhow::Result<KeyId> {
    match key.to_string_lossy().parse() {
        Ok(id) if !key.exists() => Ok(id),
        _ => Ok(Key::read(key)?.id()),
    }
}

fn files_of<'l>(storage: &Storage, location: &'l Location) -> Vec<(KeyId, &'l PathBuf)> {
    storage.keys().iter().map(Key::id).zip(&location.key_files).collect()
}

fn print_keys(
    output: Output,
    done: &str,
    storage: &Storage,
    ids: &[KeyId],
    files: &[(KeyId, &PathBuf)],
) -> anyhow::Result<()> {
    let (mut text, mut keys) = (format!("{done}These keys open {storage}:\n"), Vec::new());
    for id in ids {
        let file = files.iter().find(|(own, _)| own == id).map(|(_, file)| file.display().to_string());
        text += format!("  {id}  {}", file.as_deref().unwrap_or_default()).trim_end();
        text += "\n";
        keys.push(json!({ "id": id.to_string(), "file": file }));
    }
    for (id, file) in files.iter().filter(|(id, _)| !ids.contains(id)) {
        text += &format!("{} has the key {id}, which does not.\n", file.display());
    }
    output.print(&text, &json!({ "keys": keys }))
}
