//! Standalone Nexus operations. Key layouts:
//!
//! | table              | key after [slot][table]       | value                                 |
//! |--------------------|-------------------------------|---------------------------------------|
//! | OperationExecution | run 16                        | `Execution`                           |
//! | OperationRequest   | run 16                        | `StartNexusOperationExecutionRequest` |
//! | OperationId        | namespace id 16, operation id | `Latest`                              |

use proto::Message;
use proto::everstep::nexus::v1::Execution;
use proto::everstep::standalone::v1::Latest;
use proto::temporal::api::workflowservice::v1::StartNexusOperationExecutionRequest as Request;

use super::rows::read;
use super::{KeyWriter, RunKey, Table, id_bytes};
use crate::{Fault, Kv, Txn};

pub fn operation_execution(kv: &dyn Kv, key: RunKey) -> Result<Option<Execution>, Fault> {
    read(kv, "standalone operation row", &key.in_table(Table::OperationExecution).done())
}

pub fn put_operation_execution(txn: &mut Txn<'_>, key: RunKey, row: &Execution) {
    txn.put(key.in_table(Table::OperationExecution).done(), row.encode_to_vec());
}

pub fn delete_operation_execution(txn: &mut Txn<'_>, key: RunKey) {
    txn.delete(key.in_table(Table::OperationExecution).done());
}

pub fn operation_request(kv: &dyn Kv, key: RunKey) -> Result<Request, Fault> {
    let row = read(kv, "operation request row", &key.in_table(Table::OperationRequest).done())?;
    row.ok_or_else(|| Fault::corrupt("operation request row", "missing"))
}

pub fn put_operation_request(txn: &mut Txn<'_>, key: RunKey, row: &Request) {
    txn.put(key.in_table(Table::OperationRequest).done(), row.encode_to_vec());
}

pub fn delete_operation_request(txn: &mut Txn<'_>, key: RunKey) {
    txn.delete(key.in_table(Table::OperationRequest).done());
}

fn latest_key(namespace_id: &str, operation_id: &str) -> Vec<u8> {
    KeyWriter::new(crate::slot_of(namespace_id, operation_id), Table::OperationId)
        .raw(&id_bytes(namespace_id).unwrap_or_default())
        .raw(operation_id.as_bytes())
        .done()
}

pub fn latest_operation(kv: &dyn Kv, namespace_id: &str, operation_id: &str) -> Result<Option<Latest>, Fault> {
    read(kv, "latest operation row", &latest_key(namespace_id, operation_id))
}

pub fn put_latest_operation(txn: &mut Txn<'_>, namespace_id: &str, operation_id: &str, row: &Latest) {
    txn.put(latest_key(namespace_id, operation_id), row.encode_to_vec());
}

pub fn delete_latest_operation(txn: &mut Txn<'_>, namespace_id: &str, operation_id: &str) {
    txn.delete(latest_key(namespace_id, operation_id));
}
