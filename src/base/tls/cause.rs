//! Says why a connection failed, in words that tell an operator what to change.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use super::certificate::date;

const CLOSED: &str = "the server closed the connection: it expects TLS (--tls-ca), has too many connections, or stops";

/// Which side of the connection the remote peer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Other {
    Server,
    Client,
}

/// The cause of a failed TLS handshake. Handshakes that fail for the same reason have the same text, so that warnings
/// can be throttled by it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Handshake(String);

/// Explains why a connection or an RPC failed, by walking the source chain of a `tonic::transport::Error`, a
/// `tonic::Status`, or the error inside an `anyhow::Error`. Returns `None` if the connection was not at fault, or the
/// server speaks another protocol.
pub fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    let chain: Vec<_> = std::iter::successors(Some(error), |&error| inner(error)).collect();
    if let Some(handshake) = chain.iter().find(|error| error.is::<Handshake>()) {
        return Some(handshake.to_string());
    }
    chain.into_iter().rev().find_map(|error| {
        if let Some(error) = error.downcast_ref::<hyper::Error>() {
            return (error.is_canceled() || error.is_closed()).then(|| CLOSED.into());
        }
        let error = error.downcast_ref::<io::Error>()?;
        Some(if is_closed(error) { CLOSED.into() } else { format!("cannot connect: {error}") })
    })
}

/// Returns the next error in a source chain. For an `io::Error` that is the wrapped error, which `io::Error::source`
/// would skip.
fn inner<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e (dyn StdError + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn StdError + 'static)),
        None => error.source(),
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

fn of_rustls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns true if the other side closed the connection or answered in another protocol, as a server without TLS does.
pub(super) fn answered_without_tls(error: &io::Error) -> bool {
    match of_rustls(error) {
        Some(error) => matches!(error, Error::InvalidMessage(_) | Error::AlertReceived(AlertDescription::CloseNotify)),
        None => matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset),
    }
}

/// Replaces a TLS handshake error with an error that names the cause in an operator's terms.
pub(super) fn of_handshake(error: &io::Error, other: Other) -> io::Error {
    let who = if other == Other::Server { "the server" } else { "the client" };
    let text = match of_rustls(error) {
        _ if other == Other::Server && answered_without_tls(error) => {
            "the server does not answer with TLS: it has none on this port, or has too many connections".into()
        }
        Some(Error::InvalidCertificate(error)) => format!("the certificate of {who} {}", of_certificate(error)),
        Some(Error::NoCertificatesPresented) => "the client has shown no certificate".into(),
        Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "the server demands a client certificate (--tls-cert and --tls-key)".into()
        }
        Some(Error::AlertReceived(alert)) => match of_alert(*alert) {
            Some(why) => format!("{who} refuses our certificate: {why}"),
            None => format!("{who} has ended the TLS handshake with the alert {alert:?}"),
        },
        _ => format!("the TLS handshake failed: {error}"),
    };
    io::Error::new(error.kind(), Handshake(text))
}

fn of_certificate(error: &CertificateError) -> String {
    let at = |seconds: u64| date(i64::try_from(seconds).unwrap_or_default());
    match error {
        CertificateError::ExpiredContext { not_after, .. } => format!("expired at {}", at(not_after.as_secs())),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; compare the clocks", at(not_before.as_secs()))
        }
        // Two CAs may have the same name; then only the signature tells them apart.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is from an unknown CA (--tls-ca, or `ca` in the configuration)".into()
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("lacks the name {} (--tls-name, or peer_tls.name)", expected.to_str())
        }
        CertificateError::ApplicationVerificationFailure => "is not that of a node: it lacks peer_tls.name".into(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "does not allow this use (extended key usage)".into()
        }
        CertificateError::Other(other) if other.to_string().contains("UnsupportedCertVersion") => {
            "is of X.509 version 1, but must be of version 3".into()
        }
        other => format!("is not valid: {other}"),
    }
}

/// Returns what the other side means by an alert about our certificate.
fn of_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => "it is from a CA unknown there",
        AlertDescription::AccessDenied => "it is not that of a node, which a peer port needs",
        AlertDescription::UnsupportedCertificate => "it does not allow this use (extended key usage)",
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => "its name, CA or form is wrong",
        _ => return None,
    })
}
