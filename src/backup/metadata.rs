//! Reads `cluster.json` and `progress.json` of a backup, and decides whether they can be believed.

use std::cmp::Ordering;

use anyhow::{bail, ensure};
use everstep_objectstore::KeyError;

use super::Storage;
use super::checksum::Decoded;
use super::objects::{CLUSTER, Description, ENCRYPTED_FORMAT, PROGRESS, Progress, ProgressFile, SPARE};

/// Returns the better of `cluster.json` and its spare, and the other's name if that should be the same and is not.
pub(super) async fn read_description(
    storage: &Storage,
    uuid: &str,
) -> anyhow::Result<Option<(Decoded<Description>, Option<&'static str>)>> {
    let read = async |name| {
        let object = storage.raw().read(&format!("{uuid}/{name}")).await?;
        anyhow::Ok(Description::decode(uuid, &object.unwrap_or_default()))
    };
    let (main, spare) = tokio::try_join!(read(CLUSTER), read(SPARE))?;
    let rank = |file: &Option<Decoded<Description>>| {
        file.as_ref().map(|it| (it.has_checksum, it.contents.splits.len(), it.contents.needs_checksum))
    };
    Ok(match rank(&main).cmp(&rank(&spare)) {
        Ordering::Less => spare.map(|file| (file, Some(CLUSTER))),
        Ordering::Equal => main.map(|file| (file, None)),
        Ordering::Greater => main.map(|file| {
            let lost = file.contents.needs_spare().then_some(SPARE);
            (file, lost)
        }),
    })
}

/// Fails unless this binary can read a cluster's backup, and has keys exactly if the backup is encrypted.
pub(super) fn check_format(storage: &Storage, uuid: &str, description: &Description) -> anyhow::Result<()> {
    let Description { format, cluster_id, .. } = description;
    ensure!(*format <= ENCRYPTED_FORMAT, "the backup of `{cluster_id}` was made by a newer version of Everstep");
    let why = match (*format == ENCRYPTED_FORMAT, storage.keys().is_empty()) {
        (true, true) => "is encrypted, and no key file was given",
        (false, false) => "is not encrypted, but a key file was given",
        (true, false) | (false, true) => return Ok(()),
    };
    bail!(KeyError(format!("{storage}/{uuid}/{CLUSTER} says that the backup of `{cluster_id}` {why}")))
}

/// Must come before other reads, because `progress.json` is written after the objects that it refers to.
pub(super) async fn read_progress(storage: &Storage, uuid: &str) -> anyhow::Result<Decoded<Vec<Progress>>> {
    storage.check_keys().await?;
    let Decoded { contents, has_checksum } = progress_file(storage, uuid).await?.unwrap_or_default();
    Ok(Decoded { contents: contents.shards, has_checksum })
}

/// Reads `progress.json`, which needs no key. A file that lacks a required checksum has no shards, like a damaged one.
pub(super) async fn progress_file(storage: &Storage, uuid: &str) -> anyhow::Result<Option<Decoded<ProgressFile>>> {
    let Some(object) = storage.raw().read(&format!("{uuid}/{PROGRESS}")).await? else { return Ok(None) };
    let file = ProgressFile::decode(uuid, &object);
    let is_foreign = !file.has_checksum
        && read_description(storage, uuid).await?.is_some_and(|(description, _)| description.contents.needs_checksum);
    Ok(Some(if is_foreign { Decoded::default() } else { file }))
}
