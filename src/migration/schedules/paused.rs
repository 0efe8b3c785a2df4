//! Records the schedules that `finish` pauses on Temporal in the namespace's data, because Temporal's list can lose one.

use std::collections::BTreeSet;

use proto::temporal::api::workflowservice::v1::DescribeNamespaceRequest;
use serde::{Deserialize, Serialize};

use crate::owner;
use crate::server::{Failed, Server};

const KEY: &str = "everstep-paused-schedules";
/// Every change of a command reads the namespace's data first.
const BYTES_MAX: usize = 32 << 10;

#[derive(Default, Serialize, Deserialize)]
pub struct Paused {
    pub ids: BTreeSet<String>,
    pub is_partial: bool,
}

impl Paused {
    pub async fn read(server: &Server) -> Result<Self, Failed> {
        let request = DescribeNamespaceRequest { namespace: server.namespace.clone(), ..Default::default() };
        let data = server.call(request).await?.namespace_info.unwrap_or_default().data;
        Ok(data.get(KEY).and_then(|value| serde_json::from_str(value).ok()).unwrap_or_default())
    }

    pub fn may_include(&self, id: &str) -> bool {
        self.ids.contains(id) || self.is_partial && !self.ids.is_empty()
    }

    /// Records as many as fit, those of an earlier command first.
    pub async fn record(server: &Server, ids: impl Iterator<Item = &String>) -> anyhow::Result<()> {
        let mut paused = Self::read(server).await?;
        // The earlier command may not have been allowed to record its own.
        paused.is_partial |= paused.ids.is_empty() && server.was_interrupted();
        paused.extend(ids);
        match owner::put_data(server, KEY, serde_json::to_string(&paused)?).await {
            Err(failed) if failed.is_not_offered() => Ok(()),
            put => Ok(put?),
        }
    }

    fn extend<'i>(&mut self, ids: impl Iterator<Item = &'i String>) {
        let mut bytes = self.ids.iter().map(String::len).sum::<usize>();
        for id in ids {
            if bytes + id.len() > BYTES_MAX {
                self.is_partial |= !self.ids.contains(id);
            } else if self.ids.insert(id.clone()) {
                bytes += id.len();
            }
        }
    }

    /// Clears the record once all schedules are resumed.
    pub async fn forget(server: &Server) -> Result<(), Failed> {
        owner::put_data(server, KEY, String::new()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_keeps_the_first_that_fit_and_tells_of_others() {
        let (mut paused, ids) = (Paused::default(), ["c", "b", "a"].map(|id| id.repeat(BYTES_MAX / 2)));
        paused.extend(ids[..2].iter().chain(&ids[..1]));
        assert!(!paused.is_partial);
        paused.extend(ids.iter());
        assert!(paused.is_partial && paused.ids == BTreeSet::from_iter(ids[..2].to_vec()));
    }
}
