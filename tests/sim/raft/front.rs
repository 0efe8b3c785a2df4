//! Serves a node's clients in place of the gRPC API. Like the server, it proposes their operations with a time and
//! seed, and reads at a read index that a quorum has confirmed.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use proto::Message;
use statemachine::time::MILLISECOND;
use statemachine::{Format, op};
use turmoil::net::{TcpListener, TcpStream};

use crate::net::{self, CLIENT_PORT, Reply, Request};
use crate::raft::{Command, Group, Groups, ProposeError, ReadError, Work};
use crate::{record, workload};

pub struct Front {
    node: u64,
    groups: Arc<Groups>,
    /// Error of this node's wall clock, in milliseconds.
    skew: i64,
}

fn refused(leader: Option<u64>, why: impl ToString) -> Reply {
    Reply { leader: leader.unwrap_or_default(), why: why.to_string(), ..Default::default() }
}

impl Front {
    pub fn new(node: u64, groups: Arc<Groups>, skew: i64) -> Arc<Self> {
        Arc::new(Self { node, groups, skew })
    }

    pub async fn serve(self: Arc<Self>) -> std::io::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, CLIENT_PORT)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            // The connection ends when its client disconnects.
            tokio::spawn(self.clone().converse(stream));
        }
    }

    async fn converse(self: Arc<Self>, mut stream: TcpStream) {
        while let Ok(request) = net::receive::<Request>(&mut stream).await {
            let reply = self.answer(request).await;
            if net::send(&mut stream, &reply).await.is_err() {
                return;
            }
        }
    }

    async fn answer(&self, request: Request) -> Reply {
        let Some(group) = self.groups.group(request.shard) else { return refused(None, "no such shard") };
        match request.op.is_empty() {
            true => self.read(&group, &request.workflow_id).await,
            false => self.propose(&group, request).await,
        }
    }

    async fn propose(&self, group: &Group, request: Request) -> Reply {
        let proposal = match op::Op::decode(request.op) {
            Ok(op) => {
                let format = Format::NEWEST.number();
                op::Proposal {
                    time_and_seed: Some(self.time_and_seed()),
                    op: Some(op),
                    op_id: request.op_id,
                    format,
                    ..Default::default()
                }
            }
            Err(error) => return refused(None, error),
        };
        match group.propose_in(None, Command::new(proposal.encode_to_vec().into(), Format::NEWEST), Work::New).await {
            Ok(applied) => Reply { done: true, answer: applied.answer.encode_to_vec().into(), ..Default::default() },
            Err(ProposeError::NotLeader { leader }) => refused(leader, "not the leader"),
            Err(error) => refused(None, error),
        }
    }

    fn time_and_seed(&self) -> op::TimeAndSeed {
        let (now, seed) = record::with(|record| {
            let words = [record.random.word().to_be_bytes(), record.random.word().to_be_bytes()];
            (record.now, Bytes::from(words.concat()))
        });
        let now = workload::START + now.as_nanos() as i64 + self.skew * MILLISECOND;
        op::TimeAndSeed { now, seed }
    }

    async fn read(&self, group: &Group, workflow_id: &str) -> Reply {
        let index = match group.read_index().await {
            Ok(index) => index,
            Err(ReadError::NotLeader { leader }) => return refused(leader, "not the leader"),
            Err(error) => return refused(None, error),
        };
        if let Err(error) = group.wait_applied(index).await {
            return refused(None, error);
        }
        match workload::signals(&group.read_view(), workflow_id) {
            Ok(signals) => Reply { done: true, signals, ..Default::default() },
            Err(fault) => {
                record::violated("no_fault", format!("n{} shard {}: {fault}", self.node, group.shard()));
                refused(None, fault)
            }
        }
    }
}
