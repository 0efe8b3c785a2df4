//! `everstep config import`: applies Temporal's dynamic configuration file, and answers key by key.

use std::fmt::Write;
use std::io::Read;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use everstep_base::config::dynamic::{Meaning, in_file, translate};
use everstep_base::config::live::{Key, Scope};
use everstep_base::config::{Config, file};
use proto::everstep::admin::v1::SettingChange;
use serde_json::json;

use super::live::{Changing, lines};
use super::temporal_file::{Entry, entries, text_of};

const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(clap::Args)]
pub(super) struct Import {
    /// Temporal's dynamic configuration file, the values of its Helm chart, or a ConfigMap.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    changing: Changing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Applied,
    NotNeeded,
    NeedsRestart,
    NotSupported,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::NotNeeded => "not needed",
            Self::NeedsRestart => "needs a restart",
            Self::NotSupported => "not supported",
        }
    }
}

impl Import {
    pub(super) async fn run(&self) -> anyhow::Result<ExitCode> {
        let (mut bytes, mut changes) = (Vec::new(), Vec::new());
        fs_err::File::open(&self.file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        let answers = answers(&bytes, &mut changes).with_context(|| self.file.display().to_string())?;
        let notes = self.changing.change(&changes, true).await?;
        let (mut text, mut all) =
            (String::from(if answers.is_empty() { "the file has no keys\n" } else { "" }), Vec::new());
        for (Entry { key, value, constraints }, verdict, detail) in &answers {
            write!(text, "{key}")?;
            constraints.iter().try_for_each(|(name, value)| write!(text, ", {} {value:?}", name.escape_debug()))?;
            writeln!(text, "\n    {}: {detail}", verdict.name())?;
            all.push(json!({ "key": key, "value": value, "constraints": constraints, "result": verdict.name(), "detail": detail }));
        }
        self.changing.output.print(
            &(text + &lines(&notes)),
            &json!({ "keys": all, "dry_run": self.changing.dry_run, "notes": notes }),
        )?;
        let is_whole = answers.iter().all(|(_, verdict, _)| matches!(verdict, Verdict::Applied | Verdict::NotNeeded));
        Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(2) })
    }
}

fn answers(file: &[u8], changes: &mut Vec<SettingChange>) -> anyhow::Result<Vec<(Entry, Verdict, String)>> {
    ensure!(file.len() as u64 <= FILE_BYTES_MAX, "it has more than {FILE_BYTES_MAX} bytes");
    let mut answers = Vec::<(Entry, _, _)>::new();
    for entry in entries(&file::decode(file)?)? {
        let (verdict, detail) =
            match answers.iter().any(|(it, ..)| it.key == entry.key && it.constraints == entry.constraints) {
                true => (
                    Verdict::NotNeeded,
                    "an earlier value has the same constraints, and Temporal takes that too".into(),
                ),
                false => answer(&entry, changes).map_err(|why| anyhow!("{}: {why}", entry.key))?,
            };
        answers.push((entry, verdict, detail));
    }
    Ok(answers)
}

/// Returns what becomes of a value, and adds the changes that apply it.
fn answer(entry: &Entry, changes: &mut Vec<SettingChange>) -> Result<(Verdict, String), String> {
    let (values, difference) = match translate(&entry.key, &entry.value)? {
        Meaning::Sets(values, difference) => (values, difference),
        Meaning::NotNeeded(why) => return Ok((Verdict::NotNeeded, why)),
        Meaning::NotSupported(follows) => return Ok((Verdict::NotSupported, follows)),
    };
    if let Some(other) = entry.constraints.keys().find(|name| *name != "namespace") {
        return Ok((
            Verdict::NotSupported,
            format!("a setting cannot depend on {other:?}, so the value without that constraint applies"),
        ));
    }
    let (namespace, mut parts, mut own) = (entry.constraints.get("namespace"), Vec::new(), Vec::new());
    for (name, value) in values {
        let (key, mut config) = (Key::named(&name), Config::default());
        if namespace.is_some() && key.is_none_or(|key| key.scope() == Scope::Cluster) {
            return Ok((Verdict::NotSupported, format!("{name} has one value for all namespaces")));
        }
        let Some(key) = key else {
            return Ok((
                Verdict::NeedsRestart,
                format!("put `{name} = {}` at the top of each node's file", in_file(&name, &value)?),
            ));
        };
        if value == 0
            && matches!(
                key,
                Key::RequestsPerSecond
                    | Key::NamespaceRequestsPerSecond
                    | Key::NamespaceVisibilityRequestsPerSecond
                    | Key::NamespaceLongPolls
            )
        {
            return Ok((
                Verdict::NotSupported,
                format!("0 stops the requests on Temporal, but means no limit for {name}"),
            ));
        }
        if let Err(why) = key.set(&mut config, &text_of(&value)).and_then(|()| config.check_payload_limits()) {
            return Ok((Verdict::NotSupported, format!("{why}, so the setting keeps its value")));
        }
        let is_same = |it: &&SettingChange| it.key == name && it.namespace == namespace.map_or("", String::as_str);
        if let Some(other) =
            changes.iter().find(is_same).and_then(|it| it.value.as_ref()).filter(|it| **it != key.get(&config))
        {
            return Ok((Verdict::NotSupported, format!("another key of this file sets {name} to {other}")));
        }
        parts.push(format!("{name} = {}", key.get(&config)));
        own.push(SettingChange {
            namespace: namespace.cloned().unwrap_or_default(),
            key: name,
            value: Some(key.get(&config)),
        });
    }
    changes.extend(own);
    parts.extend(difference.map(|how| format!("and the value {how}")));
    Ok((Verdict::Applied, parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_gets_an_answer() {
        use Verdict::*;
        let file = "
frontend.globalNamespaceRPS: [{value: 5}]
frontend.rps: [{value: 5, constraints: {namespace: a}}]
history.persistenceMaxQPS: [{value: 5}]
limit.blobSize.error: [{value: 3145728, constraints: {namespace: a}}, {value: 1, constraints: {namespace: a}}]
matching.longPollExpirationInterval: [{value: 5s, constraints: {taskQueueName: q}}]
worker.batcherRPS: [{value: 5}]";
        let mut changes = Vec::new();
        let verdicts =
            Vec::from_iter(answers(file.as_bytes(), &mut changes).expect("a valid file").into_iter().map(|it| it.1));
        assert_eq!(verdicts, [NotSupported, NotSupported, NotNeeded, Applied, NotNeeded, NotSupported, NeedsRestart]);
        assert_eq!(
            changes,
            [SettingChange { namespace: "a".into(), key: "limits.blob_bytes".into(), value: Some("3MiB".into()) }]
        );
        let error = answers(b"limit.blobSize.error: [{value: big}]", &mut changes).expect_err("a wrong type");
        assert!(error.to_string().starts_with("limit.blobSize.error: "), "{error}");
    }
}
