//! Reads certificates again when their files change, and reports when they expire.

use std::time::Duration;

use tokio::time::sleep;

use super::Section;
use super::certificate::DAY;

/// How often the certificate files are checked for changes.
const INTERVAL: Duration = Duration::from_secs(10);

/// Reloads the files of `[tls]` or `[peer_tls]` when they change, until the future is dropped. If the new files are
/// unusable, the old certificates stay in use. Warnings are logged when they change, and repeated daily.
pub async fn keep_current(mut section: Section, now: impl Fn() -> i64) {
    let name = section.files.section;
    let (mut logged, mut logged_at) = (Vec::new(), 0);
    let mut refusal = None;
    loop {
        record_expiry(&section);
        let defect = section.check(now()).err().map(|error| format!("{error:#}"));
        let warnings: Vec<_> = defect.into_iter().chain(section.warnings(now())).chain(refusal.take()).collect();
        if warnings != logged || now() - logged_at >= DAY {
            warnings.iter().for_each(|warning| tracing::warn!(section = name, "{warning}"));
            (logged, logged_at) = (warnings, now());
        }
        sleep(INTERVAL).await;
        match section.reload(now()) {
            Ok(true) => tracing::info!(section = name, "new certificates are in use"),
            Ok(false) => {}
            Err(error) => refusal = Some(format!("keeping the old certificates: {error:#}")),
        }
    }
}

pub(super) fn record_expiry(section: &Section) {
    let (name, credentials) = (section.files.section, &section.credentials);
    metrics::gauge!("everstep_tls_certificate_expiry", "section" => name).set(credentials.expires as f64);
    if let Some(expires) = credentials.ca_expires {
        metrics::gauge!("everstep_tls_authority_expiry", "section" => name).set(expires as f64);
    }
}
