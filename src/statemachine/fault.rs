//! Faults: failures of this node. A Reject, in contrast, is the same on every replica.

/// An I/O error or corruption found while applying an entry. The replica stops applying entries, because it could
/// otherwise diverge from the others.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("storage: {0}")]
    Storage(String),
    /// A row or log entry does not decode, or rows contradict each other.
    #[error("corrupt {what}: {why}")]
    Corrupt { what: &'static str, why: String },
    /// The cluster uses a newer format than this binary knows.
    #[error(
        "the data has format {found} and this version of everstep knows formats up to {known}: start a newer version"
    )]
    NewerFormat { found: u32, known: u32 },
    /// The entry has spent its budget. `apply` turns this into a Reject and never returns it.
    #[error("the entry exceeds its budget")]
    OverBudget,
}

impl Fault {
    pub fn corrupt(what: &'static str, why: impl ToString) -> Self {
        Self::Corrupt { what, why: why.to_string() }
    }

    /// Returns whether the log entry itself may have caused the fault, in which case every replica fails in the same
    /// way.
    pub fn may_be_shared(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::OverBudget => true,
            Self::Storage(_) | Self::NewerFormat { .. } => false,
        }
    }
}
