//! What Temporal's archivers keep beside the events: visibility records, headers, and long histories in numbered parts.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::formats::read_file;

/// A visibility record, or the header of a history's part.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    #[serde(alias = "workflow_id")]
    pub workflow_id: String,
    #[serde(alias = "run_id")]
    run_id: String,
    #[serde(alias = "workflow_type_name")]
    workflow_type_name: String,
    #[serde(alias = "is_last")]
    pub is_last: bool,
    pub header: Option<Box<Record>>,
}

impl Record {
    pub fn of(content: &[u8]) -> Self {
        serde_json::from_slice(content).unwrap_or_default()
    }

    pub fn is_for_visibility(&self) -> bool {
        !self.workflow_type_name.is_empty() && !self.run_id.is_empty()
    }
}

/// Returns the workflow ids of the visibility records among the files, by run id.
pub fn workflow_ids(files: &[PathBuf]) -> HashMap<String, String> {
    let records = files.iter().filter(|path| path.extension().is_some_and(|it| it == "visibility"));
    records
        .filter_map(|path| read_file(path).ok())
        .map(|content| Record::of(&content))
        .map(|it| (it.run_id, it.workflow_id))
        .collect()
}

/// Returns the file with the next number: `1` after `0` for S3, and `…_1.history` after `…_0.history` for Google Cloud.
pub fn next_part(path: &Path) -> Option<PathBuf> {
    let name = path.file_name()?.to_str()?;
    let next = |number: &str| number.parse::<u32>().ok()?.checked_add(1);
    let name = match name.strip_suffix(".history").and_then(|stem| stem.rsplit_once('_')) {
        Some((run, number)) => format!("{run}_{}.history", next(number)?),
        None => next(name)?.to_string(),
    };
    Some(path.with_file_name(name)).filter(|path| path.is_file())
}

/// Returns whether a search attribute has the name of a column of Temporal's SQL visibility store, such as `Keyword03`.
pub fn is_column(name: &str) -> bool {
    let kind = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    name.len() == kind.len() + 2
        && ["Bool", "Datetime", "Double", "Int", "Keyword", "KeywordList", "Text"].contains(&kind)
}
