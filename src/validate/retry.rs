//! Validates retry policies with the state machine's rules.

use proto::temporal::api::common::v1::RetryPolicy;
use statemachine::retry_policy::{Defaults, fill_in, validate};

use super::timeout::not_negative;
use super::{Checked, refuse};

/// Fills in the defaults of a policy and checks it. No policy means no retries.
pub fn retry_policy(policy: &mut Option<RetryPolicy>, defaults: Defaults) -> Checked {
    let Some(policy) = policy else { return Ok(()) };
    fill_in(policy, defaults);
    validate(policy).map_err(refuse)?;
    if policy.maximum_attempts == 1 {
        return Ok(());
    }
    // Neither interval is negative at this point, so these calls only cap intervals that are too long.
    not_negative(&mut policy.initial_interval).and(not_negative(&mut policy.maximum_interval)).map_err(refuse)
}

#[cfg(test)]
mod tests {
    use statemachine::time::{DAY, SECOND, TIMEOUT_MAX, duration};

    use super::*;

    #[test]
    fn defaults_fill_what_is_unset() {
        let mut policy = Some(RetryPolicy { initial_interval: Some(duration(2 * SECOND)), ..Default::default() });
        retry_policy(&mut policy, Defaults::TEMPORAL).expect("valid");
        let policy = policy.expect("still there");
        assert_eq!(policy.maximum_interval, Some(duration(200 * SECOND)));
        assert_eq!((policy.backoff_coefficient, policy.maximum_attempts), (2.0, 0));
    }

    #[test]
    fn intervals_are_shortened_and_bad_policies_refused() {
        let long = RetryPolicy { maximum_interval: Some(duration(TIMEOUT_MAX + DAY)), ..Default::default() };
        let mut policy = Some(long);
        retry_policy(&mut policy, Defaults::TEMPORAL).expect("valid");
        assert_eq!(policy.and_then(|policy| policy.maximum_interval), Some(duration(TIMEOUT_MAX)));
        let refused =
            retry_policy(&mut Some(RetryPolicy { maximum_attempts: -1, ..Default::default() }), Defaults::TEMPORAL);
        let text = "MaximumAttempts cannot be negative on retry policy.";
        assert_eq!(refused.expect_err("negative").message(), text);
    }

    #[test]
    fn a_single_attempt_policy_skips_the_other_checks() {
        let mut policy = Some(RetryPolicy { maximum_attempts: 1, backoff_coefficient: 0.5, ..Default::default() });
        assert!(retry_policy(&mut policy, Defaults::TEMPORAL).is_ok());
    }
}
