//! Writes, rotates and reads the audit log file. Rotation keeps one older file, `FILE.1`.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use fs_err::os::unix::fs::OpenOptionsExt;
use serde::Deserialize;

/// Maximum total size of the audit entries that one read returns, so that they fit into one gRPC message.
const READ_BYTES_MAX: usize = 3 << 20;

pub(super) struct LogFile {
    path: PathBuf,
    file: fs_err::File,
    size: u64,
    /// File size at which the audit log is rotated.
    max: u64,
    /// True after a failed write, which may have left a partial line. The next entry then begins with a newline.
    is_cut: bool,
}

impl LogFile {
    pub(super) fn open(path: PathBuf, max: u64) -> io::Result<Self> {
        let file = fs_err::OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        let size = file.metadata()?.len();
        Ok(Self { path, file, size, max, is_cut: false })
    }

    pub(super) fn append(&mut self, line: &str) -> io::Result<()> {
        if self.size >= self.max {
            fs_err::rename(&self.path, before(&self.path))?;
            *self = Self::open(self.path.clone(), self.max)?;
        }
        let line = format!("{}{line}\n", if self.is_cut { "\n" } else { "" });
        self.size += line.len() as u64;
        self.is_cut = true;
        self.file.write_all(line.as_bytes())?;
        self.is_cut = false;
        Ok(())
    }
}

fn before(path: &Path) -> PathBuf {
    let mut before = path.as_os_str().to_owned();
    before.push(".1");
    before.into()
}

#[derive(Deserialize)]
struct Time<'a> {
    #[serde(borrow)]
    time: &'a str,
}

/// Returns the newest `max` audit entries dated `since` or later. Skips damaged lines, such as a line that a full disk
/// has truncated.
pub(super) fn read(path: &Path, since: &str, max: usize) -> io::Result<Vec<String>> {
    let (mut lines, mut size) = (VecDeque::new(), 0);
    for path in [before(path), path.to_owned()] {
        let file = match fs_err::File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        for line in BufReader::new(file).split(b'\n') {
            let Ok(line) = String::from_utf8(line?) else { continue };
            if !serde_json::from_str::<Time<'_>>(&line).is_ok_and(|entry| entry.time >= since) {
                continue;
            }
            size += line.len();
            lines.push_back(line);
            while lines.len() > max || size > READ_BYTES_MAX {
                size -= lines.pop_front().map_or(0, |line| line.len());
            }
        }
    }
    Ok(lines.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_rotated() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("audit.jsonl");
        let mut log = LogFile::open(path.clone(), 100).expect("opened");
        for number in 10..30 {
            log.append(&format!(r#"{{"time":"{number}"}}"#)).expect("written");
        }
        fs_err::OpenOptions::new()
            .append(true)
            .open(&path)
            .expect("open")
            .write_all(b"{\"ti\n\xff\n")
            .expect("written");
        let all = read(&path, "", 100).expect("readable");
        assert!(all.len() >= 7 && all.len() < 20, "only two files are kept: {all:?}");
        assert_eq!(all.last().map(String::as_str), Some(r#"{"time":"29"}"#));
        assert_eq!(read(&path, "28", 100).expect("readable").len(), 2);
        assert_eq!(read(&path, "", 3).expect("readable")[0], r#"{"time":"27"}"#);
    }
}
