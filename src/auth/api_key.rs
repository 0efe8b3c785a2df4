//! API keys: `everstep_ID_SECRET`, with 16 and 64 hexadecimal digits. Programs that search for leaked secrets can recognise them.

use proto::everstep::key::v1 as stored;
use sha2::{Digest, Sha256};

use super::Caller;
use crate::config::Permission;

const PREFIX: &str = "everstep_";

/// A new key. Its text is shown once and stored nowhere.
pub struct ApiKey {
    pub id: String,
    pub text: String,
}

impl ApiKey {
    pub fn generate() -> Self {
        let id = hex::encode(rand::random::<[u8; 8]>());
        let text = format!("{PREFIX}{id}_{}", hex::encode(rand::random::<[u8; 32]>()));
        Self { id, text }
    }

    pub fn hash(&self) -> Vec<u8> {
        hash(&self.text)
    }
}

fn hash(text: &str) -> Vec<u8> {
    Sha256::digest(text).to_vec()
}

/// Returns the id in the text of a key.
pub(super) fn id_of(text: &str) -> Option<&str> {
    text.strip_prefix(PREFIX)?.split_once('_').map(|(id, _)| id)
}

/// Compares the text of a key with the stored one. The error is for the log.
pub(super) fn check(text: &str, row: &stored::Key, now: i64) -> Result<Caller, String> {
    if hash(text) != row.hash {
        return Err(format!("the API key {} has another secret", row.id));
    }
    if row.expires != 0 && row.expires <= now {
        return Err(format!("the API key {} ({}) has expired", row.id, row.name));
    }
    // A later version may know more roles.
    let permissions: Vec<Permission> = row.permissions.iter().filter_map(|text| text.parse().ok()).collect();
    Ok(Caller { name: row.name.clone(), permissions: permissions.iter().collect(), key: Some(row.id.clone()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_key_opens() {
        let key = ApiKey::generate();
        assert_eq!(key.text.len(), 90);
        assert_eq!(id_of(&key.text), Some(key.id.as_str()));
        let permissions = vec!["orders:read".into(), "orders:owner".into()];
        let row = stored::Key {
            id: key.id.clone(),
            name: "ci".into(),
            hash: key.hash().into(),
            permissions,
            expires: 10,
            ..Default::default()
        };
        let caller = check(&key.text, &row, 9).expect("it is valid");
        assert_eq!(caller.name, "ci");
        assert!(check(&key.text, &row, 10).expect_err("late").ends_with("has expired"));
        assert!(check(&key.text[..89], &row, 9).expect_err("too short").ends_with("has another secret"));
        assert!(check(&format!("{}0", key.text), &row, 9).is_err());
    }
}
