//! Makes up the files of past days, which a test or a benchmark has no time to wait for.

use std::collections::BTreeSet;
use std::ops::Range;

use everstep_base::boxed;
use everstep_cluster::Target;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use statemachine::archive::{File, Settle, op, to_op};
use statemachine::state::{Namespace, Run};
use statemachine::tables::{self, RunKey, WaitingKey};
use statemachine::time::SECOND;
use tokio::time::Instant;

use crate::new_file::{self, NewFile};
use crate::{Archive, ArchiveError, CALL_TIMEOUT, flush};

impl Archive {
    /// Writes a file and its index, with runs that have closed evenly over a period within one day, and gives a shard the row of a
    /// completed upload. The runs can be listed, but have no history and no stub.
    #[boxed]
    pub async fn make_up_file(
        &self,
        namespace: &Namespace,
        shard: u32,
        period: Range<i64>,
        runs: u32,
    ) -> Result<(), ArchiveError> {
        let (folders, mut file) = (self.folders(namespace)?, NewFile::default());
        for number in 0..i64::from(runs) {
            let close_time = period.start + (period.end - period.start) / i64::from(runs) * number;
            let run = Run {
                workflow_id: format!("made-up-{shard}-{close_time}"),
                run_id: tables::id_text(&rand::random()),
                status: Status::Completed.into(),
                start_time: close_time - SECOND,
                close_time,
                ..Run::default()
            };
            file.add(WaitingKey::new(&namespace.id, close_time, RunKey::NONE), &run, &rand::random::<[u8; 512]>());
        }
        let (encoded, file, _) = file.encode(&folders, &BTreeSet::new())?;
        new_file::write(&folders, file.id.unwrap_or_default(), encoded).await?;
        let settle = op::Kind::Settle(Settle { file: Some(File { stubs: runs, ..file }), ..Settle::default() });
        let proposed =
            self.router.propose(Target::Shard(shard), to_op(&namespace.id, settle), Instant::now() + CALL_TIMEOUT);
        Ok(flush::page_of(proposed.await?).map(drop)?)
    }
}
