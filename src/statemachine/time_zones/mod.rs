//! The rules of time zones, as data.

use proto::everstep::time_zones::v1::Op;

use crate::op::answer;
use crate::reject::{code, Decided};
use crate::{Context, Reject};

pub fn decide(_: &mut Context<'_, '_>, _: &Op) -> Decided<answer::Kind> {
    Err(Reject::new(code::UNIMPLEMENTED, "time zone rules cannot be changed").into())
}
