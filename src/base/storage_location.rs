//! Where a backup or an archive is: a folder or a bucket. One place has many spellings, so its texts are never compared.

use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use anyhow::{bail, ensure};

#[derive(Debug, Clone)]
pub enum StorageLocation {
    Folder(PathBuf),
    /// The prefix has no slash at its ends, and no two in a row.
    Bucket {
        name: String,
        prefix: String,
    },
}

impl FromStr for StorageLocation {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let folder = match text.split_once("://") {
            Some(("s3", bucket)) => {
                let (name, prefix) = bucket.split_once('/').unwrap_or((bucket, ""));
                ensure!(!name.is_empty(), "s3:// needs the name of a bucket, as in s3://BUCKET/PREFIX");
                let prefix = Vec::from_iter(prefix.split('/').filter(|part| !part.is_empty())).join("/");
                return Ok(Self::Bucket { name: name.into(), prefix });
            }
            Some(("file", folder)) => folder,
            Some((scheme, _)) => bail!("{scheme}:// is not supported: use a folder, or s3://BUCKET/PREFIX"),
            None => text,
        };
        ensure!(!folder.is_empty(), "the name of the folder is empty");
        ensure!(!folder.to_lowercase().starts_with("s3:"), "a bucket is written s3://BUCKET/PREFIX");
        Ok(Self::Folder(crate::config::at_home(folder.into())?))
    }
}

impl StorageLocation {
    /// Returns whether the other location is this one, or inside it. Folders are looked up, to follow symbolic links.
    pub fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Folder(own), Self::Folder(other)) => resolved(other).starts_with(resolved(own)),
            (Self::Bucket { name, prefix }, Self::Bucket { name: other_name, prefix: other }) => {
                name == other_name && Path::new(other).starts_with(prefix)
            }
            _ => false,
        }
    }
}

impl PartialEq for StorageLocation {
    fn eq(&self, other: &Self) -> bool {
        self.contains(other) && other.contains(self)
    }
}

/// Returns a folder's absolute path without symbolic links, `.` and `..`. The folder need not exist.
fn resolved(folder: &Path) -> PathBuf {
    let absolute = std::path::absolute(folder).unwrap_or_else(|_| folder.into());
    absolute.components().fold(PathBuf::new(), |mut path, component| {
        match component {
            Component::ParentDir => _ = path.pop(),
            _ => path.push(component),
        }
        fs_err::canonicalize(&path).unwrap_or(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> StorageLocation {
        text.parse().expect("a location")
    }

    #[test]
    fn a_bucket_is_compared_by_its_name_and_the_parts_of_its_prefix() {
        assert_eq!(at("s3://bucket/a/b"), at("s3://bucket//a/b/"));
        assert_eq!(at("s3://bucket"), at("s3://bucket/"));
        assert!(at("s3://bucket").contains(&at("s3://bucket/a")) && at("s3://bucket") != at("s3://bucket/a"));
        for other in ["s3://bucket/ab", "s3://other/a", "s3://bucket", "/bucket/a"] {
            assert!(!at("s3://bucket/a").contains(&at(other)), "{other}");
        }
    }

    #[test]
    fn a_folder_is_the_same_in_every_spelling() -> anyhow::Result<()> {
        let (directory, here) = (tempfile::tempdir()?, std::env::current_dir()?);
        std::os::unix::fs::symlink(&here, directory.path().join("link"))?;
        let (link, here) = (directory.path().join("link/new").display().to_string(), here.display());
        for same in ["./new/", "other/../new", &format!("{here}/new"), &format!("file://{here}//new/"), &link] {
            assert_eq!(at("new"), at(same));
        }
        assert!(at(&link).contains(&at("new/archive")) && !at("new").contains(&at("newer")));
        Ok(())
    }
}
