//! Reads Temporal's dynamic configuration: its own YAML file, the values of its Helm chart, or a ConfigMap with the file.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use serde_json::Value;

use super::yaml_size;

/// A cluster stores fewer.
const VALUES_MAX: usize = 4000;

/// One value of a key.
#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub key: String,
    pub value: Value,
    /// By their names in lower case.
    pub constraints: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    value: Value,
    constraints: Option<BTreeMap<String, Value>>,
}

pub(super) fn entries(text: &str) -> anyhow::Result<Vec<Entry>> {
    let mut file = yaml(text)?;
    if let Some([only]) = file["items"].as_array().map(Vec::as_slice) {
        file = only.clone();
    }
    if let Some(inner) = file.get("temporal").unwrap_or(&file).pointer("/server/dynamicConfig") {
        file = inner.clone();
    } else if file["kind"] == "ConfigMap" {
        let files = Vec::from_iter(file["data"].as_object().into_iter().flatten());
        let [(_, Value::String(inner))] = files[..] else {
            bail!("the ConfigMap must hold exactly one file: save the dynamic configuration by itself")
        };
        file = yaml(inner)?;
    }
    let keys = Option::<BTreeMap<String, Value>>::deserialize(file).context("it is no map of keys")?;
    let (mut entries, mut seen) = (Vec::<Entry>::new(), BTreeSet::new());
    for (key, values) in keys.unwrap_or_default() {
        ensure!(key.bytes().all(|byte| byte.is_ascii_graphic()), "{key:?} is no key");
        ensure!(seen.insert(key.to_lowercase()), "{key} occurs twice");
        let values = Option::<Vec<Written>>::deserialize(values)
            .with_context(|| format!("{key}: expected a list of `- value: …` with optional `constraints`"))?;
        for Written { value, constraints } in values.unwrap_or_default() {
            ensure!(entries.len() < VALUES_MAX, "it has more than {VALUES_MAX} values");
            ensure!(!constraints.iter().flatten().any(|(_, it)| it.is_null()), "{key}: a constraint has no value");
            let constraints =
                constraints.unwrap_or_default().into_iter().map(|(name, value)| (name.to_lowercase(), text_of(&value)));
            entries.push(Entry {
                key: key.clone(),
                value: as_in_go(value),
                constraints: constraints.filter(|(_, value)| !value.is_empty()).collect(),
            });
        }
    }
    Ok(entries)
}

fn yaml(text: &str) -> anyhow::Result<Value> {
    let (text, mut found) = (text.trim_start_matches('\u{feff}'), Value::Null);
    yaml_size::check(text)?;
    for document in yaml_serde::Deserializer::from_str(text) {
        let mut document = yaml_serde::Value::deserialize(document)?;
        if !document.is_null() {
            ensure!(
                found.is_null(),
                "it has several YAML documents: save the one with the dynamic configuration by itself"
            );
            document.apply_merge()?;
            found = serde_json::to_value(document)?;
        }
    }
    Ok(found)
}

/// Temporal's YAML parser takes `10_000` for a number.
fn as_in_go(value: Value) -> Value {
    let number =
        value.as_str().filter(|text| text.contains('_')).and_then(|text| text.replace('_', "").parse::<i64>().ok());
    number.map_or(value, Value::from)
}

pub(super) fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_give_the_same_entries() {
        let expected = [Entry {
            key: "a.b".into(),
            value: 10_000.into(),
            constraints: [("namespace".into(), "shop".into())].into(),
        }];
        for text in [
            "a.b:\n- value: 10000\n  constraints:\n    namespace: shop\n",
            "\u{feff}---\r\n# up\r\na.b:\r\n- value: 10_000\r\n  constraints: {Namespace: 'shop'}\r\nc.d:\r\n---\r\n",
            "a.b: [{<<: &shared {constraints: {namespace: shop}}, value: 10000}]",
            "server: {dynamicConfig: {a.b: [{value: 10000, constraints: {namespace: shop}}]}}",
            "temporal: {server: {dynamicConfig: {a.b: [{value: 10000, constraints: {namespace: shop}}]}}}",
            "kind: ConfigMap\ndata:\n  file.yaml: |\n    a.b: [{value: 10000, constraints: {namespace: shop}}]\n",
        ] {
            assert_eq!(entries(text).expect(text), expected);
        }
        assert_eq!(entries("# nothing\n").expect("an empty file"), []);
    }

    #[test]
    fn a_doubtful_file_is_refused() {
        for text in [
            "a.b: 5",
            "a.b: [{value: 1, constraint: {}}]",
            "a.b: [{value: 1}]\nA.B: [{value: 2}]",
            "a: []\na: []",
            "- a",
            "a.b: [{value: 1, constraints: {namespace: }}]",
            "a: [",
            "a: []\n---\nb: []",
        ] {
            assert!(entries(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_small_file_that_stands_for_a_huge_one_is_refused() {
        let aliases = "*a,".repeat(20_000);
        for (text, why) in [
            (format!("a: &a [{}]\nb: [{aliases}]", "1,".repeat(20_000)), "aliases"),
            (format!("a: &a {}\nb: [{aliases}]", "x".repeat(20_000)), "aliases"),
            (format!("a: [{}]", "{value: 1},".repeat(VALUES_MAX + 1)), "values"),
            (format!("a: {}", "[".repeat(500_000)), "brackets"),
        ] {
            assert!(entries(&text).is_err_and(|error| error.to_string().contains(why)), "{why}");
        }
    }
}
