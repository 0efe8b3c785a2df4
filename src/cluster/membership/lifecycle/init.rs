//! Creates a cluster at an operator's request (`everstep init`). A node never creates one on its own, because it
//! cannot tell a new volume from one that has lost its data, or is not mounted.

use std::time::Duration;

use anyhow::bail;
use everstep_base::boxed;
use everstep_base::config::duration;
use futures::future::join_all;
use proto::everstep::lifecycle::v1::lifecycle_client::LifecycleClient;
use proto::everstep::lifecycle::v1::{InitRequest, Phase, Restore};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::Neighbours;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Fails unless all other nodes report that they are empty. A node that does not respond may hold a cluster's data.
#[boxed]
pub async fn check_all_empty(neighbours: &Neighbours) -> Result<(), Status> {
    let check = |address| async move {
        match neighbours.phase(address).await? {
            Phase::Empty => Ok(()),
            _ => Err(Status::unavailable(format!("{address} has data, or is about to get it"))),
        }
    };
    join_all(neighbours.others().map(String::as_str).map(check)).await.into_iter().collect()
}

/// Asks the first of the nodes to create or restore a cluster, and retries until a cluster exists. Returns a message
/// that names the cluster. The time that a restore takes does not count towards `time_limit`. The node's question, with
/// `asks_first`, is a [`Status`].
pub async fn init(
    neighbours: &Neighbours,
    mut request: InitRequest,
    time_limit: Duration,
    report: impl Fn(&str),
) -> anyhow::Result<String> {
    let Some(first) = neighbours.addresses.first() else { bail!("there is no node to ask") };
    if let Some(Restore { storage, to, cluster, frozen, standby, .. }) = &request.restore {
        // The same id with other flags is another request.
        request.request_id += &format!(" {storage:?} {to:?} {cluster:?} {frozen} {standby}");
    }
    let (mut deadline, mut created, mut reported) = (Instant::now() + time_limit, false, String::new());
    loop {
        let why = if let Some((address, answer)) = neighbours.greet_all(0).await.first() {
            let found = format!("{address} has the cluster `{}`", answer.cluster_id);
            if created || request.restore.is_none() {
                return Ok(if created { found } else { format!("{found} already") });
            }
            match neighbours.describe(first).await {
                Ok(node) if node.init_request_id == request.request_id => {
                    return Ok(format!("{found}, which this request has restored"));
                }
                Err(_) if Instant::now() + RETRY_DELAY < deadline => {
                    format!("{found}, and only {first} knows who restored it")
                }
                Err(_) => bail!("{found}. Only {first} knows whether this request has restored it, and it is down"),
                Ok(_) => bail!(
                    "nothing was restored, because {found} already. It may come from an earlier attempt: look at its \
                     workflows before you empty the nodes"
                ),
            }
        } else {
            match ask(neighbours, first, request.clone()).await {
                Ok(done) => {
                    report(&done);
                    (created, deadline) = (true, Instant::now() + time_limit);
                    format!("{first} is starting")
                }
                Err(status) if status.code() == Code::FailedPrecondition => bail!("{}", status.message()),
                Err(status) if status.code() == Code::Aborted => return Err(status.into()),
                Err(status) if status.code() == Code::Unimplemented => {
                    bail!(
                        "{first} is not the peer port of a node (`listen.peer` in its configuration, 7234 by default)"
                    )
                }
                Err(_) if created => format!("{first} is starting"),
                Err(status) => status.message().to_owned(),
            }
        };
        if Instant::now() >= deadline {
            bail!("there is no cluster after {}: {why}", duration::format(time_limit));
        }
        if why != reported {
            report(&format!("waiting: {why}"));
            reported = why;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn ask(neighbours: &Neighbours, address: &str, request: InitRequest) -> Result<String, Status> {
    let mut client = LifecycleClient::new(neighbours.connect(address).await?);
    Ok(client.init(request).await?.into_inner().report)
}
