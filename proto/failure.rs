//! A hand-written `temporal.api.failure.v1.Failure`, the only stored message that contains itself (as its `cause`).
//!
//! Protobuf decoders allow 100 levels of nesting, including the enclosing messages. With generated code, a long chain
//! of causes would make a worker's request undecodable, or be stored inside a message that nobody can read again. So
//! this implementation decodes the chain in a loop, which does not count towards the nesting limit, and cuts it after
//! [`CAUSES_KEPT`] causes (Temporal: common/failure/failure.go Truncate).

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, message, skip_field, string,
};
use prost::{DecodeError, Message, Name};

use crate::message::Encoded;
use crate::temporal::api::common::v1::Payload;

/// Protobuf field number of `cause`.
const CAUSE: u32 = 4;
/// Maximum number of causes kept for a failure. Together with the enclosing messages, the chain stays within the
/// nesting limit of clients' decoders.
pub const CAUSES_KEPT: usize = 64;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Failure {
    pub message: String,
    pub source: String,
    pub stack_trace: String,
    pub encoded_attributes: Option<Payload>,
    pub cause: Option<Box<Failure>>,
    pub failure_info: Option<failure::FailureInfo>,
}

/// The nested types of `Failure`, in the module that prost would generate for them.
pub mod failure {
    use crate::temporal::api::failure::v1 as info;

    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum FailureInfo {
        #[prost(message, tag = "5")]
        ApplicationFailureInfo(info::ApplicationFailureInfo),
        #[prost(message, tag = "6")]
        TimeoutFailureInfo(info::TimeoutFailureInfo),
        #[prost(message, tag = "7")]
        CanceledFailureInfo(info::CanceledFailureInfo),
        #[prost(message, tag = "8")]
        TerminatedFailureInfo(info::TerminatedFailureInfo),
        #[prost(message, tag = "9")]
        ServerFailureInfo(info::ServerFailureInfo),
        #[prost(message, tag = "10")]
        ResetWorkflowFailureInfo(info::ResetWorkflowFailureInfo),
        #[prost(message, tag = "11")]
        ActivityFailureInfo(info::ActivityFailureInfo),
        #[prost(message, tag = "12")]
        ChildWorkflowExecutionFailureInfo(info::ChildWorkflowExecutionFailureInfo),
        #[prost(message, tag = "13")]
        NexusOperationExecutionFailureInfo(info::NexusOperationFailureInfo),
        #[prost(message, tag = "14")]
        NexusHandlerFailureInfo(info::NexusHandlerFailureInfo),
    }
}

impl Failure {
    /// Decodes any field except `cause`.
    fn merge_own(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 => string::merge(wire_type, &mut self.message, buffer, context),
            2 => string::merge(wire_type, &mut self.source, buffer, context),
            3 => string::merge(wire_type, &mut self.stack_trace, buffer, context),
            5..=14 => failure::FailureInfo::merge(&mut self.failure_info, tag, wire_type, buffer, context),
            20 => message::merge(wire_type, self.encoded_attributes.get_or_insert_default(), buffer, context),
            _ => skip_field(wire_type, tag, buffer, context),
        }
    }

    /// Decodes one failure of a chain, and returns it with its still encoded cause.
    fn level(encoded: Bytes) -> Result<(Self, Option<Bytes>), DecodeError> {
        let mut encoded = encoded.input();
        let (mut level, mut cause) = (Self::default(), None);
        while encoded.has_remaining() {
            let (tag, wire_type) = decode_key(&mut encoded)?;
            match tag {
                CAUSE => cause = Some(take(wire_type, &mut encoded)?),
                _ => level.merge_own(tag, wire_type, &mut encoded, DecodeContext::default())?,
            }
        }
        Ok((level, cause))
    }

    /// Decodes a failure and its causes without recursion, keeping at most [`CAUSES_KEPT`] levels.
    fn chain(encoded: Bytes) -> Result<Box<Self>, DecodeError> {
        let (first, mut rest) = Self::level(encoded)?;
        let mut levels = vec![first];
        while let Some(encoded) = rest.filter(|_| levels.len() < CAUSES_KEPT) {
            let (level, cause) = Self::level(encoded)?;
            levels.push(level);
            rest = cause;
        }
        let whole = levels.into_iter().rev().fold(None, |cause, level| Some(Box::new(Self { cause, ..level })));
        Ok(whole.unwrap_or_default())
    }
}

/// Reads the bytes of a length-delimited field.
fn take(wire_type: WireType, buffer: &mut impl Buf) -> Result<Bytes, DecodeError> {
    check_wire_type(WireType::LengthDelimited, wire_type)?;
    let length = usize::try_from(decode_varint(buffer)?).unwrap_or(usize::MAX);
    if length > buffer.remaining() {
        // Decode a truncated varint, to get prost's own error for a buffer that ends early.
        decode_varint(&mut [0x80_u8].as_slice())?;
    }
    Ok(buffer.copy_to_bytes(length))
}

impl Message for Failure {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        for (tag, text) in [(1, &self.message), (2, &self.source), (3, &self.stack_trace)] {
            if !text.is_empty() {
                string::encode(tag, text, buffer);
            }
        }
        if let Some(cause) = &self.cause {
            message::encode(CAUSE, cause, buffer);
        }
        if let Some(info) = &self.failure_info {
            info.encode(buffer);
        }
        if let Some(attributes) = &self.encoded_attributes {
            message::encode(20, attributes, buffer);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag == CAUSE {
            self.cause = Some(Self::chain(take(wire_type, buffer)?)?);
            return Ok(());
        }
        self.merge_own(tag, wire_type, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        let texts = [(1, &self.message), (2, &self.source), (3, &self.stack_trace)];
        let texts = texts.iter().filter(|(_, text)| !text.is_empty());
        texts.map(|(tag, text)| string::encoded_len(*tag, *text)).sum::<usize>()
            + self.cause.as_ref().map_or(0, |cause| message::encoded_len(CAUSE, cause))
            + self.failure_info.as_ref().map_or(0, failure::FailureInfo::encoded_len)
            + self.encoded_attributes.as_ref().map_or(0, |attributes| message::encoded_len(20, attributes))
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Name for Failure {
    const NAME: &'static str = "Failure";
    const PACKAGE: &'static str = "temporal.api.failure.v1";
}
