//! Checks host names against the settings that list them. A host may have a port, as in the header `Host`.

use std::net::IpAddr;

/// Domain suffixes that nobody can register on the Internet, so a DNS rebinding attack cannot use them.
const PRIVATE_NAMES: [&str; 7] = [".svc", ".localhost", ".local", ".internal", ".lan", ".home.arpa", ".test"];

/// Returns a host without its port, and without the brackets around an IPv6 address.
pub fn host_name(host: &str) -> &str {
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// Returns true for an IP address, and for a name that no website can have.
pub fn is_private_host(host: &str) -> bool {
    let name = host_name(host).to_ascii_lowercase();
    name.parse::<IpAddr>().is_ok() || !name.contains('.') || PRIVATE_NAMES.iter().any(|end| name.ends_with(end))
}

/// Returns true if the host fits a pattern in which `*` matches any text.
pub fn matches(pattern: &str, host: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = host.strip_prefix(first) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}
