//! Chooses the executions that simulated requests target.

use proto::temporal::api::common::v1::WorkflowExecution;
use statemachine::op::{Answer, NamespaceMetadata, op::Kind};
use statemachine::state::Run;
use statemachine::tables::{List, VisibleKey};
use statemachine::workflow::run;

use crate::values::Draw;
use crate::{Checked, Random, World, sound};

/// A workflow, schedule, batch operation or standalone activity, which may not exist.
pub struct Target {
    pub namespace: NamespaceMetadata,
    pub id: String,
    /// Empty for the latest run.
    pub run_id: String,
}

impl Target {
    /// Returns one of the world's ids. All kinds of executions share them.
    pub fn by_name(world: &World, random: &mut Random) -> Self {
        Self { namespace: world.namespace(random), id: world.workflow_id(random), run_id: String::new() }
    }

    /// Returns a target, usually an existing execution from `list`, with or without its run id.
    pub fn draw(world: &World, random: &mut Random, list: List) -> Checked<Self> {
        let listed = Self::listed(world, random, list)?.filter(|_| random.percent(70));
        let mut target = listed.unwrap_or_else(|| Self::by_name(world, random));
        match random.below(16) {
            0..=3 => {}
            4 => target.run_id = target.values(world, random).unknown_run_id(),
            _ => target.run_id.clear(),
        }
        Ok(target)
    }

    /// Returns an execution of a list, in most cases an open one.
    pub fn listed(world: &World, random: &mut Random, list: List) -> Checked<Option<Self>> {
        let mut keys = Vec::new();
        for shard in world.data_shards() {
            for namespace in &world.namespaces.used {
                sound(VisibleKey::scan(&world.shards[shard].kv, &list.id(&namespace.id), None, &mut |key, _| {
                    keys.extend(VisibleKey::decode(key).map(|key| (shard, namespace, key)));
                    true
                }))?;
            }
        }
        if random.percent(75) && keys.iter().any(|(.., key)| !key.closed) {
            keys.retain(|(.., key)| !key.closed);
        }
        let Some((shard, namespace, key)) = random.pick(&keys) else { return Ok(None) };
        let execution =
            sound(key.get(&world.shards[*shard].kv))?.and_then(|row| row.info?.execution).unwrap_or_default();
        Ok(Some(Self { namespace: (*namespace).clone(), id: execution.workflow_id, run_id: execution.run_id }))
    }

    pub fn of_run(world: &World, run: &Run) -> Self {
        let namespace = world.namespaces.by_id(&run.namespace_id);
        Self { namespace, id: run.workflow_id.clone(), run_id: run.run_id.clone() }
    }

    pub fn metadata(&self) -> Option<NamespaceMetadata> {
        Some(self.namespace.clone())
    }

    pub fn execution(&self) -> Option<WorkflowExecution> {
        Some(WorkflowExecution { workflow_id: self.id.clone(), run_id: self.run_id.clone() })
    }

    /// Returns the rows of the target's shard.
    pub fn rows<'w>(&self, world: &'w World) -> &'w statemachine::MemoryKv {
        &world.shards[world.shard_of(&self.namespace.id, &self.id)].kv
    }

    /// Returns the run of a workflow.
    pub fn run(&self, world: &World) -> Checked<Option<run::Run>> {
        sound(run::find(self.rows(world), &self.namespace.id, &self.id, &self.run_id))
    }

    /// Returns a source of values for a request about the target.
    pub fn values<'d>(&'d self, world: &'d World, random: &'d mut Random) -> Draw<'d> {
        Draw::new(world, random, &self.namespace, &self.id)
    }

    pub fn call(&self, world: &mut World, random: &mut Random, kind: Kind) -> Checked<Answer> {
        world.call_workflow(random, &self.namespace.id, &self.id, kind)
    }
}
