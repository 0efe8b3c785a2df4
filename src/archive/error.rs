//! Why the archive could not do something, and what a client is told.

use everstep_cluster::{FetchError, RouteError};
use everstep_objectstore::{Damaged, KeyError};
use everstep_reads::Stop;
use statemachine::reject::code;
use statemachine::{Fault, Reject};

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("this node has no `archive.storage`: see `everstep cluster policy`")]
    NoStorage,
    #[error("the namespace has no archive: enable its history archival first")]
    NoArchive,
    /// The storage lacks an archive's marker, so it is probably another folder or bucket.
    #[error(
        "{0} is missing: `archive.storage` must be the same folder or bucket on all nodes, and the one in which the archive began"
    )]
    OtherStorage(String),
    #[error("the archive's key does not fit: {0}")]
    Key(String),
    /// The text names the object, which is missing, changed or cut short.
    #[error("{0}")]
    Damaged(String),
    #[error("the archive's storage has failed: {0}")]
    Storage(String),
    #[error(transparent)]
    Cluster(#[from] FetchError),
}

impl ArchiveError {
    pub fn into_reject(self) -> Reject {
        let code = match self {
            Self::NoStorage | Self::NoArchive | Self::OtherStorage(_) | Self::Key(_) => code::FAILED_PRECONDITION,
            Self::Damaged(_) => code::DATA_LOSS,
            Self::Cluster(FetchError::Reject(reject)) => return reject,
            Self::Storage(_) | Self::Cluster(FetchError::Route(_)) => code::UNAVAILABLE,
        };
        Reject::new(code, self.to_string())
    }

    /// Separates damage, after which a walk over the archive goes on, from the errors that end it.
    pub(crate) fn into_problem(self) -> Result<String, Self> {
        match self {
            Self::Damaged(problem) => Ok(problem),
            other => Err(other),
        }
    }
}

impl From<anyhow::Error> for ArchiveError {
    fn from(error: anyhow::Error) -> Self {
        let text = format!("{error:#}");
        match (error.is::<KeyError>(), error.is::<Damaged>()) {
            (true, _) => Self::Key(text),
            (false, true) => Self::Damaged(text),
            (false, false) => Self::Storage(text),
        }
    }
}

impl From<RouteError> for ArchiveError {
    fn from(error: RouteError) -> Self {
        Self::Cluster(error.into())
    }
}

impl From<Stop> for ArchiveError {
    fn from(stop: Stop) -> Self {
        Self::Cluster(stop.into())
    }
}

impl From<Reject> for ArchiveError {
    fn from(reject: Reject) -> Self {
        Stop::Reject(reject).into()
    }
}

impl From<Fault> for ArchiveError {
    fn from(fault: Fault) -> Self {
        Stop::Fault(fault).into()
    }
}
