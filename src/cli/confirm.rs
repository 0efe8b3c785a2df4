//! The confirmation prompt for commands that can lose data.

use anyhow::ensure;

#[derive(clap::Args)]
pub(super) struct Confirm {
    /// Do not ask for confirmation.
    #[arg(long)]
    pub(crate) yes: bool,
}

impl Confirm {
    /// Prints a warning, and fails unless the operator agrees.
    pub(super) fn ask(&self, warning: &str) -> anyhow::Result<()> {
        eprint!("{warning}");
        if !self.yes {
            eprint!("Type `yes` to continue: ");
            let mut answer = String::new();
            std::io::stdin().read_line(&mut answer)?;
            ensure!(!answer.is_empty(), "cancelled, nothing was changed; without a terminal, confirm with --yes");
            ensure!(answer.trim() == "yes", "cancelled, nothing was changed");
        }
        Ok(())
    }
}
