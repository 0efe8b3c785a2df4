//! The checksum in `cluster.json` and `progress.json`. It covers all other fields and the cluster's UUID, so it reveals both damage
//! and another cluster's file. Versions before 0.4.0 ignore it, and do not write it.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const FIELD: &str = "checksum";
/// Some editors add it.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The contents of a file.
#[derive(Default)]
pub(super) struct Decoded<T> {
    pub(super) contents: T,
    /// False for a file of a version before 0.4.0, which may be another cluster's.
    pub(super) has_checksum: bool,
}

pub(super) fn encode(uuid: &str, contents: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut fields = serde_json::to_value(contents)?;
    fields[FIELD] = checksum(uuid, &mut fields).into();
    serde_json::to_vec(&fields)
}

/// Returns `None` if the file is damaged, or is not that of the cluster `uuid`.
pub(super) fn decode<T: Serialize + DeserializeOwned>(uuid: &str, object: &[u8]) -> Option<Decoded<T>> {
    let mut fields: Value = serde_json::from_slice(object.strip_prefix(BYTE_ORDER_MARK).unwrap_or(object)).ok()?;
    let stored = fields.as_object_mut()?.remove(FIELD);
    let contents = T::deserialize(&fields).ok()?;
    let is_whole = match &stored {
        Some(stored) => *stored == checksum(uuid, &mut fields),
        // No old version writes a key that this one does not know, so such a key is damaged.
        None => {
            let known = serde_json::to_value(&contents).ok()?;
            fields.as_object()?.keys().all(|key| known.get(key).is_some())
        }
    };
    is_whole.then_some(Decoded { contents, has_checksum: stored.is_some() })
}

fn checksum(uuid: &str, fields: &mut Value) -> String {
    fields.sort_all_objects();
    blake3::hash(format!("{uuid} {fields}").as_bytes()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::Description;

    fn read(uuid: &str, object: &[u8]) -> Option<(Description, bool)> {
        decode(uuid, object).map(|file| (file.contents, file.has_checksum))
    }

    #[test]
    fn no_flipped_bit_and_no_other_cluster_passes() {
        let description = Description::new("orders".into(), 3, Vec::new());
        let object = encode("a", &description).expect("JSON");
        assert_eq!([read("a", &object), read("b", &object)], [Some((description, true)), None]);
        for bit in 0..object.len() * 8 {
            let mut flipped = object.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read("a", &flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn only_a_file_with_a_checksum_may_have_unknown_keys() {
        let old = r#"{"format":1,"cluster_id":"orders","data_shards":3,"records_gaps":true}"#;
        let description = Description::new("orders".into(), 3, Vec::new());
        assert_eq!(read("a", format!("\u{feff}{old}\r\n").as_bytes()), Some((description.clone(), false)));
        assert_eq!(read("a", old.replace("_gaps", "_gapr").as_bytes()), None);

        let mut later: Value = serde_json::from_str(old).expect("JSON");
        later["of_a_later_version"] = 1.into();
        assert_eq!(read("a", &encode("a", &later).expect("JSON")), Some((description, true)));
    }
}
