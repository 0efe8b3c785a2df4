//! The index of a file as Parquet, with a row for each run. It has no payloads, and so no memo.

use std::sync::Arc;

use everstep_reads::query::literal::status_name;
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, DataType, Int64Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use proto::temporal::api::enums::v1::IndexedValueType;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use serde_json::Value;
use statemachine::state::Namespace;
use statemachine::time::nanos_of_timestamp;

/// docs/archive.md describes the columns. Users' queries depend on their names and types.
const SCHEMA: &str = "message run {
    optional binary namespace (STRING);
    optional binary workflow_id (STRING);
    optional binary run_id (STRING);
    optional binary workflow_type (STRING);
    optional binary task_queue (STRING);
    optional binary status (STRING);
    optional binary parent_workflow_id (STRING);
    optional binary parent_run_id (STRING);
    optional binary root_workflow_id (STRING);
    optional binary search_attributes (JSON);
    optional int64 start_time (TIMESTAMP(MICROS, true));
    optional int64 execution_time (TIMESTAMP(MICROS, true));
    optional int64 close_time (TIMESTAMP(MICROS, true));
    optional int64 history_length;
    optional int64 history_size_bytes;
}";
const TEXTS: usize = 10;
const NUMBERS: usize = 5;

/// The values of a column that are not null, and for each row whether it has one.
#[derive(Default)]
struct Column<T> {
    values: Vec<T>,
    levels: Vec<i16>,
}

impl<T> Column<T> {
    fn push(&mut self, value: Option<T>) {
        self.levels.push(value.is_some().into());
        self.values.extend(value);
    }

    fn write<D: DataType<T = T>>(self, group: &mut SerializedRowGroupWriter<'_, Vec<u8>>) -> Result<()> {
        let mut column = group.next_column()?.ok_or_else(|| ParquetError::General("too few columns".into()))?;
        column.typed::<D>().write_batch(&self.values, Some(&self.levels), None)?;
        column.close()
    }
}

pub(crate) fn encode(namespace: &Namespace, runs: impl Iterator<Item = WorkflowExecutionInfo>) -> Result<Vec<u8>> {
    let (mut texts, mut numbers) = <([Column<ByteArray>; TEXTS], [Column<i64>; NUMBERS])>::default();
    for run in runs {
        numbers.iter_mut().zip(numbers_of(&run)).for_each(|(column, value)| column.push(value));
        let values = texts_of(namespace, run).map(|text| text.map(|text| text.into_bytes().into()));
        texts.iter_mut().zip(values).for_each(|(column, value)| column.push(value));
    }
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::Chunk);
    let mut file =
        SerializedFileWriter::new(Vec::new(), parse_message_type(SCHEMA)?.into(), Arc::new(properties.build()))?;
    let mut group = file.next_row_group()?;
    texts.into_iter().try_for_each(|column| column.write::<ByteArrayType>(&mut group))?;
    numbers.into_iter().try_for_each(|column| column.write::<Int64Type>(&mut group))?;
    group.close()?;
    file.into_inner()
}

fn texts_of(namespace: &Namespace, run: WorkflowExecutionInfo) -> [Option<String>; TEXTS] {
    let (status, own) = (status_name(run.status()), run.execution.unwrap_or_default());
    let (parent_workflow_id, parent_run_id) = run.parent_execution.map(|it| (it.workflow_id, it.run_id)).unzip();
    let root_workflow_id = run.root_execution.map_or_else(|| own.workflow_id.clone(), |root| root.workflow_id);
    let attributes = run.search_attributes.unwrap_or_default().indexed_fields.into_iter();
    let attributes = attributes.filter_map(|(name, payload)| {
        let is_single =
            namespace.search_attributes.get(&name).is_some_and(|kind| *kind != IndexedValueType::KeywordList as i32);
        match serde_json::from_slice(&payload.data).ok()? {
            // Older SDKs send every value as a list.
            Value::Array(mut values) if is_single && values.len() == 1 => Some((name, values.pop()?)),
            value => Some((name, value)),
        }
    });
    [
        namespace.info.as_ref().map(|info| info.name.clone()),
        Some(own.workflow_id),
        Some(own.run_id),
        run.r#type.map(|kind| kind.name),
        Some(run.task_queue),
        Some(status.into()),
        parent_workflow_id,
        parent_run_id,
        Some(root_workflow_id),
        Some(Value::Object(attributes.collect()).to_string()),
    ]
}

fn numbers_of(run: &WorkflowExecutionInfo) -> [Option<i64>; NUMBERS] {
    let [start, execution, close] =
        [run.start_time, run.execution_time, run.close_time].map(|time| Some(nanos_of_timestamp(&time?) / 1000));
    [start, execution, close, Some(run.history_length), Some(run.history_size_bytes)]
}
