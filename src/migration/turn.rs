//! Lets one command at a time resume a server's schedules and task queues. One that went on with what it had read before a stall
//! would take times again, or revert a user's change. The namespace's data has a random number of the latest such command.

use tokio::time::{sleep_until, Instant};

use crate::condition::{Condition, GRACE};
use crate::owner;
use crate::server::Server;

const KEY: &str = "everstep-resumed-by";

pub struct Turn {
    /// Accepts changes until another command takes its turn.
    pub server: Server,
    begins: Instant,
}

impl Turn {
    pub async fn take(server: &Server) -> anyhow::Result<Self> {
        let own = rand::random::<u64>().to_string();
        let server = match owner::put_data(server, KEY, own.clone()).await {
            Err(failed) if failed.is_not_offered() => server.clone(),
            put => put.map(|()| server.only_while(has(server, Some(own))))?,
        };
        Ok(Self { server, begins: Instant::now() + GRACE })
    }

    /// Waits until the requests of earlier commands have arrived.
    pub async fn begin(&self) {
        sleep_until(self.begins).await;
    }
}

/// Returns the server for changes that must cease when a command takes its turn.
pub async fn until_next(server: &Server) -> anyhow::Result<Server> {
    Ok(server.only_while(has(server, owner::data(server, KEY).await?)))
}

fn has(server: &Server, expected: Option<String>) -> Condition {
    Condition::new(server, move |server| {
        let expected = expected.clone();
        async move { Ok(owner::data(&server, KEY).await? == expected) }
    })
}
