//! Structured logs on standard error and Prometheus metrics. [`catalog`] lists every metric. Nothing here influences the server's
//! decisions.

use std::io::IsTerminal;

use anyhow::anyhow;
use tracing_subscriber::EnvFilter;

use crate::config::{Log, LogFormat};

pub mod catalog;
pub mod exporter;
mod process;
pub mod requests;
mod targets;
pub mod tasks;
pub mod throttle;
pub mod traces;

/// Sets up logging. Called once per process, before anything is logged.
pub fn init(log: &Log) -> anyhow::Result<()> {
    let filter = filter(&log.level)?;
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(targets::PublicTargets(std::io::stderr));
    // Once the terminal is closed, reporting a failed write on standard error would panic.
    let builder = builder.log_internal_errors(false);
    let installed = match log.format {
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
        LogFormat::Text => builder.with_ansi(std::io::stderr().is_terminal()).try_init(),
    };
    installed.map_err(|error| anyhow!("logging is already set up: {error}"))
}

pub fn check_level(level: &str) -> anyhow::Result<()> {
    filter(level).map(|_| ())
}

/// Builds the log filter for a level. Accepts Temporal's `never` and `fatal` too.
fn filter(level: &str) -> anyhow::Result<EnvFilter> {
    // Libraries' log lines would drown out Everstep's own. openraft, for example, logs errors whenever a node is down,
    // and `everstep::raft` already logs elections and stopped replicas.
    let directives = match level.trim().to_ascii_lowercase().as_str() {
        "never" | "off" => "off".into(),
        "warning" => "warn,openraft=off".into(),
        "fatal" => "error,openraft=off".into(),
        plain @ ("error" | "warn" | "info") => format!("{plain},openraft=off"),
        plain @ ("debug" | "trace") => format!("info,openraft=warn,everstep={plain},statemachine={plain}"),
        word if word.chars().all(|c| c.is_ascii_alphabetic()) => {
            return Err(anyhow!("`{level}` is not one of error, warn, info, debug, trace, never"));
        }
        _ => targets::translate_filter(level),
    };
    EnvFilter::try_new(&directives).map_err(|error| anyhow!("`{level}`: {error}"))
}

#[cfg(test)]
mod tests {
    use super::check_level;

    #[test]
    fn levels() {
        for level in ["error", "WARN", "Warning", "info", "debug", "never", "off", "fatal", "info,everstep::raft=debug"]
        {
            check_level(level).expect(level);
        }
        for level in ["loud", "info,everstep=loud"] {
            check_level(level).expect_err(level);
        }
    }
}
