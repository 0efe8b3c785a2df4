//! Payloads, and the messages that consist of them.

use bytes::Bytes;
use proto::Message;
use proto::failure::CAUSES_KEPT;
use proto::temporal::api::common::v1::{Header, Memo, Payload, Payloads};
use proto::temporal::api::enums::v1::ApplicationErrorCategory;
use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use proto::temporal::api::sdk::v1::UserMetadata;
use statemachine::time::SECOND;

use super::Draw;
use crate::known_faults::KnownFault;

/// Size limits from here on are tested less often than other odd values, because large payloads are slow.
const LARGE_BYTES: usize = 64 << 10;

pub fn json(text: impl Into<Bytes>) -> Payload {
    encoded("json/plain", text.into())
}

pub fn encoded(encoding: &'static str, data: Bytes) -> Payload {
    let metadata = [("encoding".to_owned(), Bytes::from_static(encoding.as_bytes()))].into();
    Payload { metadata, data, ..Default::default() }
}

/// Returns a message around one payload that has `bytes` bytes when it is encoded.
fn sized<M: Message>(bytes: usize, wrap: impl Fn(Payload) -> M) -> M {
    let with = |length: usize| wrap(Payload { data: vec![b'x'; length].into(), ..Default::default() });
    let around = with(bytes).encoded_len() - bytes;
    with(bytes.saturating_sub(around))
}

impl Draw<'_> {
    /// Returns the limit, or one byte more, if the next message should have that size.
    fn size_at(&mut self, limit: usize) -> Option<usize> {
        let size = if self.is_wrong() { Some(limit + 1) } else { self.rarely(|_| limit) };
        size.filter(|_| limit < LARGE_BYTES || self.percent(2))
    }

    fn payload(&mut self) -> Payload {
        if !self.is_odd() {
            return Payload { data: vec![b'x'; self.random.one_of([0, 5, 25])].into(), ..Default::default() };
        }
        match self.random.below(4) {
            0 => encoded("binary/null", Bytes::new()),
            1 => json(self.random.one_of(["null", "[]", "\"語\""])),
            2 => encoded("", Bytes::from_static(b"\xff\xfe\0")),
            _ => Payload::default(),
        }
    }

    pub fn payloads(&mut self) -> Option<Payloads> {
        if let Some(bytes) = self.size_at(self.world.settings.limits.blob_bytes) {
            return Some(sized(bytes, |payload| Payloads { payloads: vec![payload] }));
        }
        let count = if self.is_odd() { self.random.one_of([0, 3]) } else { 1 };
        self.maybe(30, |draw| Payloads { payloads: draw.several(count, Self::payload) })
    }

    pub fn header(&mut self) -> Option<Header> {
        let count = self.random.below(2);
        self.rarely(|draw| Header { fields: draw.several(count, |draw| (draw.short_text("h"), draw.payload())) })
    }

    pub fn memo(&mut self) -> Memo {
        let name = self.random.one_of(["m1", "m2"]);
        if let Some(bytes) = self.size_at(self.world.settings.limits.memo_bytes) {
            return sized(bytes, |payload| Memo { fields: [(name.to_owned(), payload)].into() });
        }
        let plain = json(self.random.one_of(["1", "null", "\"a longer note\""]));
        let field = (self.short_text(name), self.rarely(Self::payload).unwrap_or(plain));
        Memo { fields: self.required(|_| field).into_iter().collect() }
    }

    pub fn user_metadata(&mut self) -> Option<UserMetadata> {
        self.rarely(|draw| UserMetadata {
            summary: draw.maybe(70, Self::payload),
            details: draw.maybe(50, Self::payload),
        })
    }

    /// Returns a failure of an application, the only kind that activities may report.
    pub fn application_failure(&mut self) -> Failure {
        let message = self.random.one_of(["broken", "a much longer message that may be above the limit of one blob"]);
        let kind = self.random.one_of(["", "Fatal"]);
        let info = ApplicationFailureInfo {
            non_retryable: self.percent(15),
            r#type: self.short_text(kind),
            next_retry_delay: self.maybe(10, |draw| draw.duration_of([SECOND])),
            details: self.rarely(Self::payloads).flatten(),
            category: self.rarely(Self::variant::<ApplicationErrorCategory>).unwrap_or_default(),
        };
        let longest = CAUSES_KEPT - usize::from(self.avoids(KnownFault::CauseBeyondKept));
        let causes = if self.is_odd() { self.random.one_of([1, 21, longest]) } else { 0 };
        let cause = |cause| Some(Box::new(Failure { message: "é".into(), cause, ..Default::default() }));
        Failure {
            message: self.text(message),
            stack_trace: self.rarely(|draw| draw.text("at main")).unwrap_or_default(),
            cause: (0..causes).fold(None, |inner, _| cause(inner)),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            ..Default::default()
        }
    }

    /// Returns a failure of any kind.
    pub fn failure(&mut self) -> Failure {
        let failure = self.application_failure();
        if !self.is_odd() {
            return failure;
        }
        let failure_info = match self.random.below(7) {
            0 => Some(FailureInfo::TimeoutFailureInfo(Default::default())),
            1 => Some(FailureInfo::CanceledFailureInfo(Default::default())),
            2 => Some(FailureInfo::TerminatedFailureInfo(Default::default())),
            3 => Some(FailureInfo::ServerFailureInfo(Default::default())),
            4 => Some(FailureInfo::ResetWorkflowFailureInfo(Default::default())),
            5 => Some(FailureInfo::ActivityFailureInfo(Default::default())),
            _ => None,
        };
        Failure { failure_info, ..failure }
    }
}
