//! Hashes the files of snapshots. A hash detects a damaged file, and names the file in backups.
//!
//! Every byte that a state store writes is hashed, so speed matters: BLAKE3 is several times as fast as SHA-256, above all on processors
//! without SHA instructions.

use proto::everstep::peer::v1::{HashFunction, SnapshotFile};
use sha2::{Digest, Sha256};
use statemachine::{Format, Rule};

/// Returns the hash function for new snapshot files of a shard in this format. Binaries limited to format 1 know only
/// SHA-256.
pub(super) fn function_for(format: Format) -> HashFunction {
    if format.has(Rule::Blake3Hashes) { HashFunction::Blake3 } else { HashFunction::Sha256 }
}

/// An incremental hasher for a snapshot file.
pub enum FileHash {
    Sha256(Sha256),
    Blake3(Box<blake3::Hasher>),
}

impl FileHash {
    pub fn new(function: HashFunction) -> Self {
        match function {
            HashFunction::Sha256 => Self::Sha256(Sha256::new()),
            HashFunction::Blake3 => Self::Blake3(Box::default()),
        }
    }

    pub fn update(&mut self, data: &[u8]) {
        match self {
            Self::Sha256(hash) => hash.update(data),
            Self::Blake3(hash) => {
                hash.update(data);
            }
        }
    }

    pub fn finish(self) -> [u8; 32] {
        match self {
            Self::Sha256(hash) => hash.finalize().into(),
            Self::Blake3(hash) => hash.finalize().into(),
        }
    }

    /// Returns true if the hashed bytes match the hash that the manifest lists for `file`.
    pub fn matches(self, file: &SnapshotFile) -> bool {
        self.finish() == *file.hash
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn each_format_keeps_its_hashes() {
        let hash_of_abc = |format| {
            let mut hash = FileHash::new(function_for(format));
            hash.update(b"a");
            hash.update(b"bc");
            hex::encode(hash.finish())
        };
        assert_eq!(hash_of_abc(Format::V1), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert_eq!(hash_of_abc(Format::V2), "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85");
    }
}
