//! Records in the data of Temporal's namespace that a late request cannot erase.
//!
//! Each command has keys of its own, and takes a new one after a request without an answer. So such a request can only bring back
//! an old record, or clear one that is done with. Temporal cannot delete a key, so a cleared one stays with an empty value.

use std::collections::BTreeMap;

use crate::server::{Failed, Server};
use crate::{owner, turn};

/// The records whose keys have this prefix.
pub struct Records(pub &'static str);

impl Records {
    pub async fn read(&self, server: &Server) -> anyhow::Result<BTreeMap<String, String>> {
        let mut data = owner::all_data(server).await?;
        data.retain(|key, value| key.starts_with(self.0) && !value.is_empty());
        Ok(data)
    }

    /// May replace this command's previous record. Returns the key.
    pub async fn put(&self, server: &Server, value: String) -> Result<String, Failed> {
        let key = format!("{}{}", self.own_prefix(), server.unanswered());
        owner::put_data(server, &key, value).await.map(|()| key)
    }

    /// Adds this command's record with a number, which it never changes.
    pub async fn add(&self, server: &Server, number: usize, value: String) -> Result<(), Failed> {
        owner::put_data(server, &format!("{}{number}", self.own_prefix()), value).await
    }

    pub async fn clear(server: &Server, keys: Vec<String>) -> Result<(), Failed> {
        match keys.is_empty() {
            true => Ok(()),
            false => owner::put_all_data(server, keys.into_iter().map(|key| (key, String::new()))).await,
        }
    }

    pub fn is_own(&self, key: &str) -> bool {
        key.starts_with(&self.own_prefix())
    }

    fn own_prefix(&self) -> String {
        format!("{}-{}-", self.0, *turn::OWN)
    }
}
