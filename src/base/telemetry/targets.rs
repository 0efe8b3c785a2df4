//! Gives log targets the names that the manual uses, whichever package a module is in.
//!
//! `tracing` names a target after its crate: `everstep_raft::group`, or `everstep_base::tls`. Filters and log lines say
//! `everstep::raft::group` and `everstep::tls`.

use std::io::{self, Write};

use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

const PUBLIC: &str = "everstep::";
/// What a target can begin with instead, the longer prefix first.
const INTERNAL: [&str; 2] = ["everstep_base::", "everstep_"];
/// A filter may name a module of `cluster` without its folder, as released versions did.
const CLUSTER_FOLDERS: [&str; 5] = ["admin", "health", "membership", "quarantine", "routing"];

/// Returns a filter that has each directive for a public target also for the internal ones.
pub(super) fn translate_filter(filter: &str) -> String {
    if !filter.contains(PUBLIC) {
        return filter.to_owned();
    }
    let [base, package] = INTERNAL.map(|internal| filter.replace(PUBLIC, internal));
    let in_folder = |folder| package.replace("cluster::", &format!("cluster::{folder}::"));
    let (moved, members) = (CLUSTER_FOLDERS.map(in_folder).join(","), package.replace("::members::", "::membership::"));
    format!("{filter},{base},{package},{moved},{members}")
}

/// Writes log lines with public targets.
pub(super) struct PublicTargets<M>(pub(super) M);

impl<'a, M: MakeWriter<'a>> MakeWriter<'a> for PublicTargets<M> {
    type Writer = Line<M::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        Line { out: self.0.make_writer(), target: String::new() }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        Line { out: self.0.make_writer_for(event), target: event.target().to_owned() }
    }
}

/// Takes the line of one event, which the formatter writes in one piece.
pub(super) struct Line<W> {
    out: W,
    target: String,
}

impl<W: Write> Write for Line<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(module) = INTERNAL.iter().find_map(|internal| self.target.strip_prefix(internal)) else {
            return self.out.write(line);
        };
        // The message may contain the same words. As text, the target comes before it; as JSON, it has a key.
        let key = if line.starts_with(b"{") { r#""target":""# } else { "" };
        let (internal, public) = (format!("{key}{}", self.target), format!("{key}{PUBLIC}{module}"));
        self.out.write_all(String::from_utf8_lossy(line).replacen(&internal, &public, 1).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tracing::Dispatch;

    use super::*;

    fn logged(filter: &str, json: bool) -> String {
        let (file, path) = tempfile::NamedTempFile::new().expect("a file").into_parts();
        let builder = tracing_subscriber::fmt().without_time().with_level(false).with_ansi(false);
        let builder = builder.with_env_filter(translate_filter(filter)).with_writer(PublicTargets(Arc::new(file)));
        let dispatch: Dispatch = if json { builder.json().flatten_event(true).into() } else { builder.into() };
        tracing::dispatcher::with_default(&dispatch, || {
            tracing::debug!(target: "everstep_raft::group", "everstep_raft::group");
            tracing::debug!(target: "everstep_base::tls::reload", "b");
            tracing::debug!(target: "openraft", "c");
        });
        fs_err::read_to_string(&path).expect("just written")
    }

    #[test]
    fn filters_and_lines_have_the_public_names() {
        let (raft, tls) = ("everstep::raft::group: everstep_raft::group\n", "everstep::tls::reload: b\n");
        assert_eq!(logged("info,everstep::raft=debug", false), raft);
        assert_eq!(logged("everstep::tls::reload", false), tls);
        assert_eq!(logged("everstep=debug,everstep::raft::group=off", false), tls);
        assert_eq!(logged("debug,everstep::tls=warn", false), format!("{raft}openraft: c\n"));
        let json = r#"{"message":"everstep_raft::group","target":"everstep::raft::group"}"#;
        assert_eq!(logged("everstep::raft=debug", true).trim_end(), json);
    }
}
