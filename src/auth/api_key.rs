//! API keys, of the form `everstep_ID_SECRET` with 16 and 64 hexadecimal digits. The fixed form lets secret scanners
//! recognise leaked keys. The cluster stores only a key's SHA-256 hash.

use everstep_base::config::Permission;
use proto::everstep::key::v1 as stored;
use sha2::{Digest, Sha256};

use super::Caller;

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

/// Extracts the id from an API key. Returns `None` if `text` is not an API key.
pub(super) fn id_of(text: &str) -> Option<&str> {
    text.strip_prefix(PREFIX)?.split_once('_').map(|(id, _)| id)
}

/// Checks an API key against its stored hash and expiry time, and returns its caller. The error text is for the
/// server's log only.
pub(super) fn check(text: &str, row: &stored::Key, now: i64) -> Result<Caller, String> {
    if hash(text) != row.hash {
        return Err(format!("the API key {} has another secret", row.id));
    }
    if row.expires != 0 && row.expires <= now {
        return Err(format!("the API key {} ({}) has expired", row.id, row.name));
    }
    // Skip permissions that do not parse: a newer Everstep version may have stored roles that this version does not
    // know.
    let permissions: Vec<Permission> = row.permissions.iter().filter_map(|text| text.parse().ok()).collect();
    Ok(Caller { name: row.name.clone(), permissions: permissions.iter().collect(), key: Some(row.id.clone()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_unexpired_key_is_accepted() {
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
