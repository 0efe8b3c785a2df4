//! One run of the simulation: executes a list of steps in a world, checks the invariants regularly, and finally winds the world down until
//! nothing is left.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::coverage::Coverage;
use crate::invariants;
use crate::steps::{self, Step, StepKind};
use crate::{Checked, Random, Settings, Violation, World};

/// Number of steps between two checks of all invariants.
pub const CHECK_INTERVAL: usize = 512;

/// A seed and its steps.
#[derive(Debug, Clone)]
pub struct Trial {
    pub seed: u64,
    pub steps: Vec<Step>,
    pub check_every: usize,
}

/// Result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The digest of the run, or the violation that ended it.
    pub result: Result<u64, Violation>,
    /// Number of steps executed.
    pub steps: usize,
    pub ops: u64,
    pub coverage: Coverage,
    pub trace: Vec<String>,
}

impl Trial {
    pub fn of_seed(seed: u64, count: usize) -> Self {
        let settings = Settings::of_seed(seed);
        let mut random = Random::new(seed);
        let step = |_| Step { kind: settings.draw(&mut random), entropy: random.word() };
        let mut steps: Vec<_> = (0..count).map(step).collect();
        for _ in settings.first_format.number()..settings.last_format.number() {
            if let Some(step) = steps.get_mut(count / 5 + random.index(count * 3 / 5)) {
                step.kind = StepKind::Upgrade;
            }
        }
        if let Some(last) = steps.last_mut().filter(|_| settings.last_format.has(statemachine::Rule::Migration)) {
            last.kind = StepKind::Migrate;
        }
        Self { seed, steps, check_every: CHECK_INTERVAL }
    }

    pub fn run(&self) -> Verdict {
        self.run_in(World::new(Settings::of_seed(self.seed)))
    }

    /// Like [`Trial::run`], but also records everything that happens.
    pub fn run_traced(&self) -> Verdict {
        let mut world = World::new(Settings::of_seed(self.seed));
        world.trace = Some(Vec::new());
        self.run_in(world)
    }

    fn run_in(&self, mut world: World) -> Verdict {
        let mut done = 0;
        let result = catch_unwind(AssertUnwindSafe(|| self.carry_out(&mut world, &mut done)))
            .unwrap_or_else(|panic| Err(Violation { invariant: "no_panic", what: panic_text(panic.as_ref()) }));
        Verdict {
            result: result.map(|()| world.final_digest()),
            steps: done,
            ops: world.ops,
            coverage: std::mem::take(&mut world.coverage),
            trace: world.trace.take().unwrap_or_default(),
        }
    }

    fn carry_out(&self, world: &mut World, done: &mut usize) -> Checked {
        steps::members::bootstrap(world, &mut Random::new(self.seed))?;
        for step in &self.steps {
            *done += 1;
            steps::carry_out(world, step)?;
            if done.is_multiple_of(self.check_every) {
                invariants::check_all(world, &mut Random::new(step.entropy))?;
            }
        }
        let mut random = Random::new(self.seed ^ 0xe4d);
        invariants::check_all(world, &mut random)?;
        steps::wind_down::carry_out(world, &mut random)
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "it panicked".to_owned())
}
