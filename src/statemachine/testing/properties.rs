//! Script commands for memos and search attributes.
//!
//! ```text
//! define 30                          the namespace has search attributes k1 to k30
//! complete memo=k:1000               sets the memo field k to 1000 bytes; 0 bytes remove it
//! complete memo=1-15:10              sets k1 to k15 to 10 bytes each
//! complete attributes=1-15:2000      sets k1 to k15 to 2000 bytes each
//! complete continue-as-new=k:1000    with this memo
//! complete complete=1000             with a result of 1000 bytes
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::temporal::api::command::v1::{
    CompleteWorkflowExecutionCommandAttributes, ContinueAsNewWorkflowExecutionCommandAttributes,
    ModifyWorkflowPropertiesCommandAttributes, UpsertWorkflowSearchAttributesCommandAttributes,
};
use proto::temporal::api::common::v1::{Memo, Payload, Payloads, SearchAttributes};
use proto::temporal::api::enums::v1::IndexedValueType;

use super::script::{Script, Words};

pub(super) fn define(script: &mut Script, words: &Words<'_>) {
    let count: usize = words.pairs[0].0.parse().expect("a number");
    let kind = IndexedValueType::Keyword as i32;
    script.harness.namespace.search_attributes = (1..=count).map(|number| (format!("k{number}"), kind)).collect();
}

/// Returns a text of this size, or a null value for 0.
fn payload(size: &str) -> Payload {
    let size: usize = size.parse().expect("a number of bytes");
    let encoding = if size == 0 { "binary/null" } else { "json/plain" };
    let text = "x".repeat(size.saturating_sub(2));
    let data = if size == 0 { Bytes::new() } else { format!("\"{text}\"").into() };
    Payload { metadata: [("encoding".to_owned(), encoding.into())].into(), data, ..Default::default() }
}

fn memo(key: &str, size: &str) -> Option<Memo> {
    (!key.is_empty()).then(|| Memo { fields: fields(key, size) })
}

/// Returns the field with this name, or those that a range of numbers stands for.
fn fields(key: &str, size: &str) -> BTreeMap<String, Payload> {
    let (first, last) = key.split_once('-').unwrap_or((key, key));
    match (first.parse::<usize>(), last.parse::<usize>()) {
        (Ok(first), Ok(last)) => (first..=last).map(|number| (format!("k{number}"), payload(size))).collect(),
        _ => [(key.to_owned(), payload(size))].into(),
    }
}

pub(super) fn modify(key: &str, size: &str) -> ModifyWorkflowPropertiesCommandAttributes {
    ModifyWorkflowPropertiesCommandAttributes { upserted_memo: memo(key, size) }
}

pub(super) fn continue_as_new(key: &str, size: &str) -> ContinueAsNewWorkflowExecutionCommandAttributes {
    ContinueAsNewWorkflowExecutionCommandAttributes { memo: memo(key, size), ..Default::default() }
}

pub(super) fn complete(size: &str) -> CompleteWorkflowExecutionCommandAttributes {
    let result = (!size.is_empty()).then(|| Payloads { payloads: vec![payload(size)] });
    CompleteWorkflowExecutionCommandAttributes { result }
}

pub(super) fn upsert(range: &str, size: &str) -> UpsertWorkflowSearchAttributesCommandAttributes {
    let indexed_fields = fields(range, size);
    UpsertWorkflowSearchAttributesCommandAttributes { search_attributes: Some(SearchAttributes { indexed_fields }) }
}
