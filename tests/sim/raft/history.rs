//! Client requests and their results, in the order in which they happened.

use std::collections::BTreeMap;

/// Shard and id of a workflow.
pub type Workflow = (u32, String);

#[derive(Debug, Clone)]
pub struct Call {
    pub workflow: Workflow,
    pub invoked: u64,
    /// When the signal was acknowledged, if it was.
    pub answered: Option<u64>,
}

/// A read that has started.
#[derive(Debug, Clone)]
pub struct Reading {
    pub workflow: Workflow,
    pub invoked: u64,
    /// Number of signals that other reads had already returned.
    pub known: usize,
}

/// The history of all client requests. Time is a logical counter.
#[derive(Debug, Default)]
pub struct History {
    moment: u64,
    /// Signal requests, by the name of the signal.
    pub calls: BTreeMap<String, Call>,
    /// The longest list of signals read from each workflow.
    pub longest: BTreeMap<Workflow, Vec<String>>,
}

impl History {
    fn moment(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    pub fn invoke(&mut self, name: &str, workflow: &Workflow) {
        let call = Call { workflow: workflow.clone(), invoked: self.moment(), answered: None };
        self.calls.entry(name.to_owned()).or_insert(call);
    }

    pub fn acknowledge(&mut self, name: &str) {
        let moment = self.moment();
        if let Some(call) = self.calls.get_mut(name) {
            call.answered.get_or_insert(moment);
        }
    }

    /// Returns true if a signal to this workflow was acknowledged, so the workflow has started.
    pub fn has_started(&self, workflow: &Workflow) -> bool {
        self.calls.values().any(|call| call.workflow == *workflow && call.answered.is_some())
    }

    pub fn begin_reading(&mut self, workflow: &Workflow) -> Reading {
        let known = self.longest.get(workflow).map_or(0, Vec::len);
        Reading { workflow: workflow.clone(), invoked: self.moment(), known }
    }
}
