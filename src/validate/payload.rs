//! Size limits for the payloads in a request. Activity results and heartbeats are checked by the state machine instead,
//! which also has the code that truncates failures.

use everstep_base::config::Limits;
use proto::Message;
use proto::temporal::api::common::v1::Memo;
use proto::temporal::api::failure::v1::Failure;

use super::{Checked, refuse};

pub fn blob_is_too_big<M: Message>(payload: Option<&M>, limits: &Limits) -> bool {
    payload.is_some_and(|payload| payload.encoded_len() > limits.blob_bytes)
}

pub fn blob<M: Message>(payload: Option<&M>, limits: &Limits) -> Checked {
    if blob_is_too_big(payload, limits) {
        return Err(refuse("Blob data size exceeds limit."));
    }
    Ok(())
}

pub fn memo(memo: Option<&Memo>, limits: &Limits) -> Checked {
    if memo.is_some_and(|memo| memo.encoded_len() > limits.memo_bytes) {
        return Err(refuse("Memo size exceeds limit."));
    }
    Ok(())
}

/// Returns the replacement for a failure that is too large, with the truncated failure as its cause, or `None` if the
/// failure is small enough.
pub fn shortened_failure(failure: Option<&Failure>, limits: &Limits) -> Option<Failure> {
    statemachine::failure::for_event(failure?, limits.blob_bytes)
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::{Payload, Payloads};

    use super::*;

    fn limits(bytes: usize) -> Limits {
        Limits { blob_bytes: bytes, memo_bytes: bytes, ..Limits::default() }
    }

    fn payloads(bytes: usize) -> Payloads {
        Payloads { payloads: vec![Payload { data: vec![b'x'; bytes].into(), ..Default::default() }] }
    }

    #[test]
    fn sizes_are_those_of_the_encoded_message() {
        let small = payloads(90);
        assert!(blob(Some(&small), &limits(small.encoded_len())).is_ok());
        let refused = blob(Some(&small), &limits(small.encoded_len() - 1)).expect_err("too big");
        assert_eq!(refused.message(), "Blob data size exceeds limit.");
        assert!(blob(None::<&Payloads>, &limits(0)).is_ok());
    }

    #[test]
    fn only_a_failure_above_the_limit_is_replaced() {
        let failure = Failure { message: "big".into(), ..Default::default() };
        assert_eq!(shortened_failure(Some(&failure), &limits(failure.encoded_len())), None);
        assert_eq!(shortened_failure(None, &limits(0)), None);
        let replacement = shortened_failure(Some(&failure), &limits(failure.encoded_len() - 1)).expect("too big");
        assert_eq!(replacement.message, "Failure exceeds size limit.");
    }
}
