//! Counts the payloads that a run's events keep in the application's own storage.

use proto::Message;
use proto::temporal::api::common::v1::SearchAttributes;
use proto::temporal::api::common::v1::payload::ExternalPayloadDetails;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::weight::Shape;

use super::keywords::payload;
use crate::state::Run;

pub(super) fn count(run: &mut Run, event: &HistoryEvent) {
    Shape::EVENT.find(&event.encode_to_vec(), Shape::EXTERNAL_PAYLOAD, &mut |encoded| {
        let bytes = ExternalPayloadDetails::decode(encoded).unwrap_or_default().size_bytes.max(0);
        run.external_payloads += 1;
        run.external_payload_bytes = run.external_payload_bytes.saturating_add(bytes);
    });
}

/// Returns a run's search attributes for lists. As on Temporal, they have the counts once the run is closed.
pub fn with_counts(run: &Run) -> Option<SearchAttributes> {
    let mut attributes = run.search_attributes.clone();
    if run.close_time != 0 && run.external_payloads > 0 {
        let counts = [
            ("TemporalExternalPayloadCount", run.external_payloads),
            ("TemporalExternalPayloadSizeBytes", run.external_payload_bytes),
        ];
        let fields = counts.map(|(name, count)| (name.into(), payload("Int", count.to_string())));
        attributes.get_or_insert_default().indexed_fields.extend(fields);
    }
    attributes
}
