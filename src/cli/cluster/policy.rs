//! `everstep cluster policy`: prints or changes the sections of the configuration that belong to the cluster.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use everstep_base::config::policy::{self, Sections};
use everstep_base::config::{Config, file};
use everstep_base::output::Output;
use proto::everstep::admin::v1::{ChangePolicyRequest, GetPolicyRequest};
use serde_json::json;
use statemachine::settings::PutPolicy;

use crate::confirm::Confirm;
use crate::nodes::{Nodes, refusal};

#[derive(clap::Args)]
pub(super) struct Policy {
    /// Replace the sections that this file has. An empty section switches its feature off, and other keys are ignored, so the file
    /// may be that of a node.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    nodes: Nodes,
}

impl Policy {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<()> {
        let wanted = self.from.as_deref().map(file::read_unchecked).transpose()?.as_ref().map(Config::policy);
        let mut client = self.nodes.any().await?;
        let stored = client.get_policy(GetPolicyRequest {}).await.map_err(refusal)?.into_inner();
        let Some(mut sections) = wanted else {
            let text = policy::to_file(&stored.sections);
            let json = json!({ "version": stored.version, "sections": text.parse::<toml::Table>()? });
            return output
                .print(if text.is_empty() { "# No authentication, no backup, no archive.\n" } else { &text }, &json);
        };
        ensure!(!sections.is_empty(), "the file has none of the sections [{}]", policy::SECTIONS.join("], ["));
        sections.retain(|name, text| stored.sections.get(name).map_or("", String::as_str) != text);
        if sections.is_empty() {
            return output.result("the cluster has this policy already");
        }
        let ends = check(&stored.sections, &sections)?;
        self.confirm.ask(&(difference(&stored.sections, &sections) + &ends))?;
        let put = Some(PutPolicy { replaces: stored.version, sections, ..Default::default() });
        client.change_policy(ChangePolicyRequest { put }).await.map_err(refusal)?;
        output.result("all running nodes follow the new policy")
    }
}

/// Refuses relative paths, and a section that ends its feature only because it lacks a key. Returns a line for each feature that ends.
fn check(old: &Sections, new: &Sections) -> anyhow::Result<String> {
    let [before, after] = [old, new].map(|sections| Config::parse(&policy::to_file(sections)));
    let (before, after) = (before?, after?);
    let folders =
        [&after.backup.storage, &after.archive.storage].into_iter().flatten().filter(|it| !it.contains("://"));
    let files = after.backup.key_files.iter().chain(&after.archive.key_files).map(PathBuf::as_path);
    if let Some(path) = folders.map(Path::new).chain(files).find(|path| path.is_relative()) {
        bail!("{} would be another path on each node: begin it with /", path.display());
    }
    let is_on =
        |config: &Config| [config.auth.required, config.backup.storage.is_some(), config.archive.storage.is_some()];
    let features = [("auth", "required"), ("backup", "storage"), ("archive", "storage")];
    let mut ends = String::new();
    for (((name, key), was_on), is_on) in features.into_iter().zip(is_on(&before)).zip(is_on(&after)) {
        let Some(text) = new.get(name).filter(|_| was_on && !is_on) else { continue };
        ensure!(
            text.is_empty(),
            "[{name}] lacks `{key}`, and would replace the whole section: begin with the output of `everstep cluster policy`. To \
             switch it off, write the section empty"
        );
        ends += &format!("This switches [{name}] OFF.\n");
    }
    Ok(ends)
}

/// Shows the lines that the new sections remove and add. A key without a line has its default.
fn difference(old: &Sections, new: &Sections) -> String {
    let mut text = String::new();
    for (name, after) in new {
        let before = old.get(name).map_or("", String::as_str);
        let header = format!("[{name}]");
        text += &format!("{header}\n");
        for (sign, one, other) in [('-', before, after.as_str()), ('+', after, before)] {
            let changed = one.lines().filter(|line| *line != header && other.lines().all(|it| it != *line));
            text.extend(changed.filter(|line| !line.is_empty()).map(|line| format!("{sign} {line}\n")));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_has_only_the_changed_lines() {
        let policy = |text| Config::parse(text).expect("valid").policy();
        let old = policy("auth.required = true\nbackup = { storage = '/b', keep = '30d' }");
        let shown = difference(&old, &policy("[auth]\n[backup]\nstorage = '/b'\nkeep = '2d'"));
        assert_eq!(shown, "[auth]\n- required = true\n[backup]\n- keep = \"720h\"\n+ keep = \"48h\"\n");
    }

    #[test]
    fn only_an_empty_section_ends_a_feature() {
        let policy = |text: &str| Config::parse(text).expect("valid").policy();
        let checked = |text| check(&policy("backup.storage = '/b'"), &policy(text)).ok();
        assert_eq!(["backup.keep = '2d'", "backup.storage = 'b'"].map(checked), [None, None]);
        assert_eq!(checked("[backup]").as_deref(), Some("This switches [backup] OFF.\n"));
        assert_eq!(checked("archive.storage = 's3://a'").as_deref(), Some(""));
    }
}
