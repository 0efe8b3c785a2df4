//! Reads a time zone database from a folder such as /usr/share/zoneinfo.
//!
//! The folder's `tzdata.zi` gives the version and the names. The files alone would not do: the folder also holds copies
//! that count leap seconds, and some distributions leave out the files of older names such as Canada/Pacific.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use proto::everstep::time_zones::v1::Zone;
use statemachine::time_zones::database;

/// The database in the input format of `zic`. It has about 110 kB.
const INDEX: &str = "tzdata.zi";
const INDEX_BYTES_MAX: usize = 4 << 20;
/// Maximum length of a chain of links.
const LINKS_MAX: usize = 8;

/// Returns the version and the zones of a validated database.
pub(super) fn read(folder: &Path) -> anyhow::Result<(String, Vec<Zone>)> {
    let index = String::from_utf8(read_file(&folder.join(INDEX), INDEX_BYTES_MAX)?).context(INDEX)?;
    let version = index.lines().next().and_then(|line| line.strip_prefix("# version "));
    let version = version.with_context(|| format!("{INDEX} does not begin with its version"))?;
    // A suffix such as "-rearguard" says how the files were compiled.
    let version = version.trim().split('-').next().unwrap_or_default();
    let (mut files, mut links) = (BTreeMap::new(), BTreeMap::new());
    for line in index.lines() {
        match *line.split_whitespace().collect::<Vec<_>>() {
            ["Z", name, ..] => {
                database::check_name(name).map_err(|why| anyhow!(why))?;
                files.insert(name, Bytes::from(read_file(&folder.join(name), database::FILE_BYTES_MAX)?));
            }
            ["L", target, name, ..] => _ = links.insert(name, target),
            _ => {}
        }
    }
    let mut named: Vec<_> = files.iter().map(|(name, tzif)| ((*name).to_owned(), tzif.clone())).collect();
    for (name, target) in &links {
        let chain = std::iter::successors(Some(target), |target| links.get(*target));
        let tzif = chain.take(LINKS_MAX).find_map(|target| files.get(target));
        named.push(((*name).to_owned(), tzif.with_context(|| format!("the link {name} leads to no zone"))?.clone()));
    }
    let zones = database::zones(named);
    database::check(version, &zones).map_err(|why| anyhow!(why))?;
    Ok((version.to_owned(), zones))
}

fn read_file(path: &Path, bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs_err::File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(bytes.len() <= bytes_max, "{} has more than {bytes_max} bytes", path.display());
    Ok(bytes)
}
