//! Names of worker deployment versions, and of the queues in which their tasks wait.

use proto::temporal::api::deployment::v1::WorkerDeploymentOptions;
use proto::temporal::api::enums::v1::WorkerVersioningMode;

use crate::{Format, QueueKey, Reject, Rule};

pub type Version = proto::temporal::api::deployment::v1::WorkerDeploymentVersion;

/// The name that stands for workers without a version in deprecated string fields.
pub const UNVERSIONED: &str = "__unversioned__";
/// Maximum length of a deployment's name and of a build id, as on Temporal.
const NAME_BYTES_MAX: usize = 480;
/// Begins the name of a version's queue. No task queue's name may begin with `/_sys/`.
const QUEUE_PREFIX: &str = "/_sys/@";

pub fn new(deployment_name: &str, build_id: &str) -> Version {
    Version { deployment_name: deployment_name.into(), build_id: build_id.into() }
}

/// Returns a worker's version, or `None` if the worker is unversioned or the format has no deployments.
pub fn of_worker(format: Format, options: Option<&WorkerDeploymentOptions>) -> Option<Version> {
    let options = options.filter(|options| options.worker_versioning_mode() == WorkerVersioningMode::Versioned)?;
    format.has(Rule::WorkerDeployments).then(|| new(&options.deployment_name, &options.build_id))
}

/// Returns `name:build`, the form in search attributes and error messages.
pub fn text(version: &Version) -> String {
    format!("{}:{}", version.deployment_name, version.build_id)
}

/// Returns `name.build`, the form in deprecated fields.
pub fn dotted(version: &Version) -> String {
    format!("{}.{}", version.deployment_name, version.build_id)
}

pub fn parse_dotted(text: &str) -> Result<Version, Reject> {
    let parts = text.split_once('.').filter(|(name, build_id)| !name.is_empty() && !build_id.is_empty());
    parts.map(|(name, build_id)| new(name, build_id)).ok_or_else(|| {
        Reject::invalid_argument(format!(
            "invalid version string {text:?}, expected format is \"<deployment_name>.<build_id>\""
        ))
    })
}

pub fn check(version: &Version) -> Result<(), Reject> {
    check_name(&version.deployment_name)?;
    check_field("BuildID", &version.build_id)
}

/// Validates a deployment's name, which must not contain the separators of [`text`] and [`dotted`].
pub fn check_name(name: &str) -> Result<(), Reject> {
    check_field("WorkerDeploymentName", name)?;
    match ['.', ':'].into_iter().find(|separator| name.contains(*separator)) {
        Some(found) => Err(Reject::invalid_argument(format!("worker deployment name cannot contain '{found}'"))),
        None => Ok(()),
    }
}

fn check_field(field: &str, value: &str) -> Result<(), Reject> {
    Err(Reject::invalid_argument(match value {
        "" => format!("{field} cannot be empty"),
        _ if value.len() > NAME_BYTES_MAX => format!("size of {field} larger than the maximum allowed"),
        _ if value.starts_with("__") => format!("{field} cannot start with '__'"),
        _ => return Ok(()),
    }))
}

/// Returns the name of the queue in which a task queue's tasks wait for one version. Tasks for unversioned workers
/// wait under the task queue's own name.
pub fn queue_name(task_queue: &str, version: Option<&Version>) -> String {
    match version {
        Some(version) => {
            let version = text(version);
            format!("{QUEUE_PREFIX}{}:{version}{task_queue}", version.len())
        }
        None => task_queue.into(),
    }
}

/// Reverses [`queue_name`]: returns the task queue's name.
pub fn task_queue_of(name: &str) -> &str {
    let split = || {
        let (length, rest) = name.strip_prefix(QUEUE_PREFIX)?.split_once(':')?;
        rest.get(length.parse().ok()?..)
    };
    split().unwrap_or(name)
}

impl QueueKey {
    /// Returns the key of the queue in which this task queue's tasks wait for one version.
    pub fn for_version(&self, version: Option<&Version>) -> Self {
        self.renamed(queue_name(&self.name, version))
    }

    /// Returns the task queue's own key, if this is the key of a version's queue.
    pub fn without_version(&self) -> Option<Self> {
        let name = task_queue_of(&self.name);
        (name.len() < self.name.len()).then(|| self.renamed(name.into()))
    }

    fn renamed(&self, name: String) -> Self {
        Self { namespace_id: self.namespace_id.clone(), task_type: self.task_type, name }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_versions_queue_names_its_task_queue() {
        for (build_id, task_queue) in [("1", "q"), ("2:ü.3", "4:q"), ("b", "é")] {
            assert_eq!(task_queue_of(&queue_name(task_queue, Some(&new("d", build_id)))), task_queue);
        }
        assert_ne!(queue_name("cq", Some(&new("a", "b"))), queue_name("q", Some(&new("a", "bc"))));
        for name in ["q", "/_sys/@", "/_sys/@99:a", "/_sys/@1:é"] {
            assert_eq!(task_queue_of(name), name);
        }
    }
}
