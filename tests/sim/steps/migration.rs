//! An importer, which copies what a data shard has of a namespace into a spare cluster, and then takes the import back or
//! finishes it. The world itself does not change.

use proto::everstep::deployment::v1 as deployment;
use proto::everstep::migration::v1::op::Kind as Step;
use proto::everstep::migration::v1::{self as migration};
use proto::temporal::api::namespace::v1::NamespaceInfo;
use proto::temporal::api::workflowservice::v1::DescribeScheduleResponse;
use statemachine::migration::standalone;
use statemachine::op::op::Kind;
use statemachine::op::{EndSweep, NamespaceMetadata, Op, Proposal, Tick, TimeAndSeed, answer};
use statemachine::{MemoryKv, Txn, tables};

use super::{StepKind, formats};
use crate::invariants::{current_runs, no_orphans, outbox_ids, ready_rows, standalones, visible_rows};
use crate::ops::OpName;
use crate::shard::Shard;
use crate::view::{RunRows, ShardView};
use crate::world::SYSTEM;
use crate::{Checked, Random, World, require, sound};

const NAME: &str = "migration";

/// The spare cluster.
struct Target<'w> {
    world: &'w mut World,
    random: &'w mut Random,
    system: Shard,
    data: Shard,
    namespace: NamespaceMetadata,
    epoch: i64,
}

impl Target<'_> {
    fn apply(&mut self, is_system: bool, kind: Kind) -> Checked<Option<answer::Kind>> {
        let (name, seed) = (OpName::of(&kind), [self.random.word(), self.random.word()].map(u64::to_be_bytes).concat());
        let format = self.system.format();
        let proposal = Proposal {
            format: format.number(),
            time_and_seed: Some(TimeAndSeed { now: self.world.now, seed: seed.clone().into() }),
            op: Some(Op { kind: Some(kind) }),
            op_id: seed.into(),
            ..Default::default()
        };
        let shard = if is_system { &mut self.system } else { &mut self.data };
        let (outcome, writes) = shard.apply(&proposal)?;
        shard.kv.write(writes);
        let answer = outcome.answer.kind.filter(|answer| !matches!(answer, answer::Kind::Reject(_)));
        match (name, &answer) {
            (Some(name), Some(_)) => self.world.coverage.accepted(name, format, Some(StepKind::Migrate)),
            (Some(name), None) => self.world.coverage.refused(name, format),
            (None, _) => {}
        }
        Ok(answer)
    }

    /// Returns `None` if the step is refused.
    fn step(&mut self, step: Step) -> Checked<Option<answer::Kind>> {
        use Step::{BeginImport, Claim, FinishImport, RecordCopy, Seal, UndoImport, Unseal};
        let is_system = matches!(
            step,
            BeginImport(_) | RecordCopy(_) | Claim(_) | FinishImport(_) | UndoImport(_) | Seal(_) | Unseal(_)
        );
        let op = migration::Op { namespace: Some(self.namespace.clone()), epoch: self.epoch, kind: Some(step) };
        self.apply(is_system, Kind::Migration(op))
    }

    fn must(&mut self, step: Step) -> Checked<answer::Kind> {
        let answer = self.step(step.clone())?;
        require(answer.is_some(), NAME, || format!("{step:?} was refused"))?;
        Ok(answer.expect("checked above"))
    }

    fn copy_run(&mut self, rows: &RunRows<'_>) -> Checked {
        let Some(row) = rows.row.as_ref().filter(|row| row.namespace_id == self.namespace.id) else { return Ok(()) };
        let (workflow_id, run_id) = (row.workflow_id.clone(), row.run_id.clone());
        let events = rows.events()?;
        let state = migration::RunState { digest: 1, has_workflow_task: row.task.is_some(), ..Default::default() };
        let whole = migration::PutRun {
            workflow_id: workflow_id.clone(),
            run_id: run_id.clone(),
            history_length: events.len() as i64,
            events,
            state: Some(state),
            ..Default::default()
        };
        if self.step(Step::PutRun(whole))?.is_some() && self.random.percent(10) {
            self.step(Step::RemoveRun(migration::RemoveRun { workflow_id, run_id }))?;
        }
        Ok(())
    }

    fn copy_standalone(&mut self, kv: &MemoryKv, source: &ShardView<'_>) -> Checked {
        use migration::standalone_ref::Kind::{Activity, Batch, Operation};
        let named = |kind, id: &String, run_id: &String| migration::StandaloneRef {
            kind: kind as i32,
            id: id.clone(),
            run_id: run_id.clone(),
        };
        let activities = source.standalones.values().map(|it| named(Activity, &it.row.activity_id, &it.row.run_id));
        let operations = source.operations.values().map(|row| named(Operation, &row.operation_id, &row.run_id));
        let batches = source.batch_ids.keys().map(|(_, id)| named(Batch, id, &String::new()));
        for named in activities.chain(operations).chain(batches) {
            let Some(copy) = sound(standalone::rows(kv, &self.namespace.id, &named))? else { continue };
            if named.kind() == Activity || standalone::identify(&copy).is_some_and(|(_, close_time)| close_time != 0) {
                self.step(Step::PutStandalone(copy.clone()))?;
            }
            match self.random.percent(20) {
                true => self.step(Step::RemoveStandalone(named))?,
                false => self.step(Step::PutStandalone(copy))?,
            };
        }
        Ok(())
    }

    fn copy(&mut self, kv: &MemoryKv) -> Checked {
        let source = &ShardView::read(kv)?;
        self.copy_standalone(kv, source)?;
        source.by_run.values().try_for_each(|rows| self.copy_run(rows))?;
        for row in source.schedules.values() {
            let schedule_id = row.schedule_id.clone();
            let described =
                Some(Box::new(DescribeScheduleResponse { schedule: row.schedule.clone(), ..Default::default() }));
            let put = migration::PutSchedule {
                schedule_id: schedule_id.clone(),
                described,
                taken_until: self.world.now,
                handled: self.random.one_of([0, row.handled]),
                ..Default::default()
            };
            self.step(Step::PutSchedule(put.clone()))?;
            self.step(Step::RemoveSchedule(migration::RemoveSchedule { schedule_id }))?;
            if self.random.percent(70) {
                self.step(Step::PutSchedule(put))?;
            }
        }
        let import =
            deployment::op::Kind::Import(deployment::Import { info: Some(Default::default()), versions: Vec::new() });
        let op = deployment::Op {
            namespace_id: self.namespace.id.clone(),
            name: "shop".into(),
            kind: Some(import),
            limits: Some(deployment::Limits { deployments: 1, versions: 1, queues_per_version: 1 }),
            ..Default::default()
        };
        self.apply(true, Kind::Deployment(op))?;
        self.must(Step::RecordCopy(migration::RecordCopy { copied_until: self.world.now }))?;
        let copied = ShardView::read(&self.data.kv)?;
        require(copied.ready.is_empty() && copied.outbox.is_empty(), NAME, || "a copy is not dormant".into())
    }

    fn finish(&mut self) -> Checked {
        let finish = |claim| Step::FinishImport(migration::FinishImport { closed_since: 0, began: 1, claim });
        self.must(Step::Claim(migration::Claim { claim: 1, only_from: 0 }))?;
        self.must(Step::Claim(migration::Claim { claim: 2, only_from: 1 }))?;
        require(self.step(finish(1))?.is_none(), NAME, || "an overtaken command has finished the import".into())?;
        self.must(finish(2))?;
        let mut page = migration::Wake { max: self.random.one_of([1, 3, 256]), ..Default::default() };
        while let answer::Kind::Sweep(swept) = self.must(Step::Wake(page.clone()))? {
            if swept.next.is_empty() {
                break;
            }
            page.from = swept.next;
        }
        // Runs ask for the results of their children and messages in a deadline.
        let tick = Kind::Tick(Tick { max: 256 });
        while matches!(self.apply(false, tick.clone())?, Some(answer::Kind::Tick(tick)) if tick.more) {}
        let woken = ShardView::read(&self.data.kv)?;
        let checks = [
            current_runs::check,
            no_orphans::check,
            outbox_ids::check,
            ready_rows::check,
            standalones::check,
            visible_rows::check,
        ];
        checks.iter().try_for_each(|check| check(&woken))?;
        let sweep = sound(tables::namespace(&self.system.kv, &self.namespace.id))?.and_then(|row| row.sweep);
        let (namespace_id, number) = (self.namespace.id.clone(), sweep.unwrap_or_default().number);
        for shard in self.world.data_shards() {
            self.apply(
                true,
                Kind::EndSweep(EndSweep { namespace_id: namespace_id.clone(), number, shard: shard as u32 }),
            )?;
        }
        self.must(Step::Seal(migration::Seal { cut: true, successor: 1 }))?;
        let second = self.step(Step::Seal(migration::Seal { cut: true, successor: 2 }))?;
        require(second.is_none(), NAME, || "a namespace was sealed for two successors".into())?;
        self.must(Step::Unseal(migration::Unseal { successor: 0 })).map(drop)
    }
}

pub fn migrate(world: &mut World, random: &mut Random) -> Checked {
    let (namespace, source) = (world.namespace(random), world.shards[world.data_shard(random)].kv.clone());
    let format = formats::of_spare_cluster(world);
    let mut system = Shard::new(0, format);
    let mut txn = Txn::new(&system.kv);
    tables::put_cluster(&mut txn, &sound(tables::cluster(&world.shards[SYSTEM].kv))?.unwrap_or_default());
    system.kv.write(txn.into_writes());
    let info = NamespaceInfo { name: namespace.name.clone(), id: namespace.id.clone(), ..Default::default() };
    let mut target = Target { world, random, system, data: Shard::new(0, format), namespace, epoch: 0 };
    let begun = target.must(Step::BeginImport(migration::BeginImport { info: Some(info), ..Default::default() }))?;
    if let answer::Kind::Namespace(begun) = begun {
        target.epoch = begun.namespace.unwrap_or_default().import_epoch;
    }
    target.copy(&source)?;
    match target.random.percent(20) {
        true => target.must(Step::UndoImport(migration::UndoImport {})).map(drop),
        false => target.finish(),
    }
}
