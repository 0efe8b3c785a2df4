//! Corrupts a stopped node's files, and checks that the node either refuses to start or tolerates the damage.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster::Cluster;

/// Time within which a node with corrupt files must be up or have exited.
const DECIDED: Duration = Duration::from_secs(30);
/// Time within which a node must exit if it refuses its corrupt files.
const FENCED: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(100);
const PAGE: usize = 4096;

/// Kinds of files that a node cannot do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The WAL, which has the newest log entries that are not in SST files yet.
    Journal,
    /// An SST file of the log store or of a state store.
    Table,
    /// RocksDB's MANIFEST, which lists the SST files.
    Manifest,
    /// A small file that names the current manifest, the live generation or the node's identity.
    Name,
}

const ROLES: [Role; 4] = [Role::Journal, Role::Table, Role::Manifest, Role::Name];

fn role(path: &Path) -> Option<Role> {
    let name = path.file_name()?.to_str()?;
    let numbered = name.chars().all(|c| c.is_ascii_digit() || c == '.' || c.is_ascii_lowercase());
    match name {
        "CURRENT" | "LIVE" | "identity" => Some(Role::Name),
        name if name.starts_with("MANIFEST-") => Some(Role::Manifest),
        name if [".sst", ".blob", ".payloads"].iter().any(|suffix| name.ends_with(suffix)) => Some(Role::Table),
        name if name.ends_with(".log") && numbered => Some(Role::Journal),
        _ => None,
    }
}

/// Kills a node, corrupts one of its files, and restarts it. Returns when the node is up or has refused to start.
pub async fn damage(cluster: &Cluster, node: u64, choice: u64) -> anyhow::Result<String> {
    cluster.kill(node).await?;
    let mut files = Vec::new();
    list(&cluster.data(node), &mut files)?;
    let Some((path, how)) = choose(&files, choice) else {
        // The node was killed before it had written any files.
        cluster.start_node(node).await?;
        return Ok(format!("{node} had no files yet"));
    };
    let bytes = fs_err::read(&path)?;
    let (bytes, how) = spoil(bytes, how, choice >> 24);
    fs_err::write(&path, bytes)?;
    fs_err::File::open(&path)?.sync_all()?;
    let name = path.strip_prefix(cluster.data(node)).unwrap_or(&path).display().to_string();
    let from = cluster.log_end(node);
    cluster.start_node(node).await?;
    Ok(format!("{name} of {node} {how}: {}", decided(cluster, node, from).await))
}

/// Takes an image of a node's disk, lets the node work on, and then restarts it with that image.
pub async fn set_back(cluster: &Cluster, node: u64) -> anyhow::Result<String> {
    let data = cluster.data(node);
    let image = data.with_extension("image");
    cluster.kill(node).await?;
    copy_files(&data, &image)?;
    cluster.start_node(node).await?;
    cluster.await_leaders(DECIDED).await?;
    tokio::time::sleep(FENCED).await;
    cluster.kill(node).await?;
    // The others elect their leaders first. With this node's vote they could lose writes, as tests/sim shows.
    tokio::time::sleep(FENCED).await;
    for folder in ["log", "state"] {
        fs_err::remove_dir_all(data.join(folder))?;
    }
    copy_files(&image, &data)?;
    fs_err::remove_dir_all(image)?;
    // With its member file the node would refuse at once, and the other nodes' checks would not be tested.
    let member_file = data.with_file_name("everstep.member");
    if member_file.exists() {
        fs_err::remove_file(member_file)?;
    }
    let from = cluster.log_end(node);
    cluster.start_node(node).await?;
    Ok(format!("{node} has an old image: {}", decided(cluster, node, from).await))
}

fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    fs_err::create_dir_all(to)?;
    for entry in fs_err::read_dir(from)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => copy_files(&entry.path(), &to.join(entry.file_name()))?,
            false => fs_err::write(to.join(entry.file_name()), fs_err::read(entry.path())?)?,
        }
    }
    Ok(())
}

/// Waits until the restarted node is up or has exited, and describes the outcome.
async fn decided(cluster: &Cluster, node: u64, from: u64) -> String {
    let up = async {
        while !is_up(cluster, node).await {
            tokio::time::sleep(LOOK).await;
        }
    };
    tokio::select! {
        ended = cluster.await_end(node, DECIDED) => match ended {
            Some((after, how)) => refused(&cluster.log_since(node, from), after, &how).unwrap_or_else(|wrong| {
                cluster.complain(node, format!("over damaged files {wrong}"));
                wrong
            }),
            None => {
                cluster.complain(node, format!("with damaged files it is neither up nor gone after {DECIDED:?}"));
                "neither up nor gone".into()
            }
        },
        () = up => "it is up".into(),
    }
}

async fn is_up(cluster: &Cluster, node: u64) -> bool {
    let status = cluster.status().await.unwrap_or_default();
    status.nodes.iter().any(|seen| seen.node_id == node && seen.up)
}

/// Checks that a node that refused its files did so quickly and with one error line. An error describes what the node
/// did instead.
fn refused(lines: &[String], after: Duration, how: &str) -> Result<String, String> {
    let said: Vec<_> = lines.iter().filter(|line| line.contains(" ERROR ") || line.starts_with("everstep: ")).collect();
    match said.as_slice() {
        [line] if is_refusal(how) && after <= FENCED => Ok(format!("after {after:.1?} it says {line:?}")),
        _ => Err(format!("it ended with {how} after {after:.1?}, saying {said:?}")),
    }
}

/// Returns true if the exit status is a deliberate refusal. Any other status is a crash.
fn is_refusal(how: &str) -> bool {
    how == "exit status: 1" || how == "exit status: 70"
}

/// Checks that a node that started despite corrupt files has not crashed since. A deliberate exit is allowed.
pub async fn left_well(cluster: &Cluster, node: u64) {
    if let Some((_, how)) = cluster.await_end(node, LOOK).await
        && !is_refusal(&how)
    {
        cluster.complain(node, format!("some time after its files were damaged it ended with {how}"));
    }
}

fn list(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let mut entries = fs_err::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(fs_err::DirEntry::path);
    for entry in entries {
        match entry.file_type()?.is_dir() {
            true => list(&entry.path(), files)?,
            // A state store's WAL is always empty.
            false if entry.metadata()?.len() > 0 => files.push(entry.path()),
            false => {}
        }
    }
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum How {
    Flip,
    Blank,
    Cut,
}

/// Chooses the kind of file first. Otherwise the single WAL would rarely be chosen among hundreds of SST files.
fn choose(files: &[PathBuf], choice: u64) -> Option<(PathBuf, How)> {
    let wanted = ROLES[choice as usize % ROLES.len()];
    let fitting = |wanted| files.iter().filter(move |path| role(path) == Some(wanted)).collect::<Vec<_>>();
    let mut some = fitting(wanted);
    if some.is_empty() {
        some = fitting(Role::Journal);
    }
    let path = some.get((choice >> 4) as usize % some.len().max(1))?;
    Some(((*path).clone(), [How::Flip, How::Blank, How::Cut][(choice >> 16) as usize % 3]))
}

fn spoil(mut bytes: Vec<u8>, how: How, choice: u64) -> (Vec<u8>, String) {
    let at = choice as usize % bytes.len().max(1);
    let all = bytes.len();
    let told = match how {
        How::Flip => {
            bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 0x40);
            format!("byte {at} of {all} flipped")
        }
        How::Blank => {
            bytes.iter_mut().skip(at).take(PAGE).for_each(|byte| *byte = 0);
            format!("zeros from {at} of {all}")
        }
        How::Cut => {
            bytes.truncate(at);
            format!("cut from {all} to {at}")
        }
    };
    (bytes, told)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_file_is_damaged_in_every_way() {
        let names = ["log/000012.log", "log/000010.sst", "log/MANIFEST-000005", "state/1/LIVE", "log/LOG", "log/LOCK"];
        let files: Vec<PathBuf> = names.iter().map(PathBuf::from).collect();
        let mut seen = std::collections::BTreeSet::new();
        for choice in 0..1_u64 << 20 {
            if choice.is_multiple_of(977) {
                let (path, how) = choose(&files, choice).expect("there are files");
                seen.insert((path.display().to_string(), format!("{how:?}")));
            }
        }
        assert_eq!(seen.len(), 12, "{seen:?}");
        assert!(!seen.iter().any(|(path, _)| path.ends_with("LOG") || path.ends_with("LOCK")));
    }

    #[test]
    fn a_refusal_must_be_quick_and_log_one_line() {
        let line = |text: &str| text.to_owned();
        let (info, error) = (line("… INFO everstep: starting"), line("… ERROR everstep: storage failed"));
        let refusal = line("everstep: storage: opening the log: Corruption");
        let second = Duration::from_secs(1);
        let one = [info.clone(), refusal.clone()];
        assert!(refused(&one, second, "exit status: 1").is_ok_and(|told| told.contains("Corruption")));
        assert!(refused(std::slice::from_ref(&error), second, "exit status: 70").is_ok());
        assert!(refused(&one, second, "signal: 6 (SIGABRT)").is_err());
        assert!(refused(&one, 6 * second, "exit status: 1").is_err());
        assert!(refused(&[info], second, "exit status: 1").is_err());
        assert!(refused(&[error, refusal], second, "exit status: 70").is_err());
    }

    #[test]
    fn corruption_changes_the_bytes() {
        let bytes: Vec<u8> = (1..=100).collect();
        for how in [How::Flip, How::Blank, How::Cut] {
            assert_ne!(spoil(bytes.clone(), how, 140).0, bytes, "{how:?}");
        }
        assert_eq!(spoil(bytes.clone(), How::Cut, 140).0, bytes[..40]);
        assert_eq!(spoil(Vec::new(), How::Flip, 3).0, Vec::<u8>::new());
    }
}
