//! OpenTelemetry tracing settings.

use anyhow::ensure;

setting::section! {
    /// OpenTelemetry traces of requests ([monitoring](monitoring.md#traces)).
    pub struct Traces: "traces." {
        /// URL of an OpenTelemetry collector that accepts OTLP over gRPC, such as `http://collector:4317`. Absent: no
        /// traces.
        endpoint: Option<String> = None;
        /// Sampling rate: trace one in this many requests. A request with a sampled `traceparent` in its gRPC metadata
        /// is always traced.
        one_in: u32 = 100, min 1;
    }
}

impl Traces {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let Some(endpoint) = &self.endpoint else { return Ok(()) };
        let is_url = endpoint.starts_with("http://") || endpoint.starts_with("https://");
        ensure!(is_url, "traces.endpoint: {endpoint} must begin with http:// or https://");
        Ok(())
    }
}
