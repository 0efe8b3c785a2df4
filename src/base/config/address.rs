//! Parses listen addresses and the addresses of other nodes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::uri::Authority;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use toml::Value;

/// Parses an IP address; `localhost` is 127.0.0.1.
pub fn ip(text: &str) -> Result<IpAddr, String> {
    match text.trim() {
        name if name.eq_ignore_ascii_case("localhost") => Ok(Ipv4Addr::LOCALHOST.into()),
        number => number.parse().map_err(|_| format!("`{text}` is not an IP address")),
    }
}

/// Returns whether a `host:port` can be reached only from its own machine.
pub fn is_loopback(text: &str) -> bool {
    listen(text).is_some_and(|address| address.ip().is_loopback())
}

/// Parses an address to listen on: `127.0.0.1:7233`, `localhost:7233`, `:7233` for all interfaces as in Go programs, or a port
/// alone for localhost.
fn listen(text: &str) -> Option<SocketAddr> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let (host, port) = text.rsplit_once(':').unwrap_or(("localhost", text));
    let ip = match host {
        "" | "*" => Ipv4Addr::UNSPECIFIED.into(),
        // An IPv6 address before a port needs brackets, which `text.parse()` has handled above.
        _ => ip(host).ok().filter(IpAddr::is_ipv4)?,
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// An address to listen on in the configuration file.
struct Listener(SocketAddr);

impl<'de> Deserialize<'de> for Listener {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let written = Value::deserialize(deserializer)?;
        let address = match &written {
            Value::String(text) => listen(text),
            port => listen(&port.to_string()),
        };
        let examples = "such as \"127.0.0.1:7233\", \"localhost:7233\", or \":7233\" for all interfaces";
        let refuse = || de::Error::custom(format!("{written} is not an IP address and port to listen on, {examples}"));
        address.map(Self).ok_or_else(refuse)
    }
}

/// Serde adapter for a listen address.
pub(super) mod listener {
    use super::*;

    pub fn serialize<S: Serializer>(address: &SocketAddr, serializer: S) -> Result<S::Ok, S::Error> {
        address.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
        Listener::deserialize(deserializer).map(|Listener(address)| address)
    }
}

/// Serde adapter for an optional listen address.
pub(super) mod optional_listener {
    use super::*;

    pub fn serialize<S: Serializer>(address: &Option<SocketAddr>, serializer: S) -> Result<S::Ok, S::Error> {
        address.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(|Listener(address)| address))
    }
}

/// Checks that `text` is a node's address: `host:port`, not a URL.
pub(super) fn check_node(text: &str) -> Result<(), String> {
    if let Some((_, rest)) = text.split_once("://") {
        return Err(format!("`{text}` is a URL: write `{}`", rest.trim_end_matches('/')));
    }
    let authority = text.parse::<Authority>().ok().filter(|address| !text.contains('@') && !address.host().is_empty());
    match authority.and_then(|address| address.port_u16()) {
        Some(0) | None => Err(format!("`{text}` is not host:port")),
        Some(_) => Ok(()),
    }
}

/// Returns true for `0.0.0.0:7234` and the like: a node can listen on them, but nobody can connect to them.
pub(super) fn is_unspecified(text: &str) -> bool {
    text.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_to_listen_on() {
        let cases = [
            ("10.0.0.1:7233", "10.0.0.1:7233"),
            (" localhost:7233 ", "127.0.0.1:7233"),
            (":7233", "0.0.0.0:7233"),
            ("*:7233", "0.0.0.0:7233"),
            ("7233", "127.0.0.1:7233"),
            ("[::1]:7233", "[::1]:7233"),
        ];
        for (text, address) in cases {
            assert_eq!(listen(text).map(|address| address.to_string()).as_deref(), Some(address), "{text}");
        }
        for text in ["", "nowhere", "nowhere:1", "10.0.0.1", "10.0.0.1:", "fe80::1:7233", ":70000", "http://10.0.0.1:1"]
        {
            assert_eq!(listen(text), None, "{text}");
        }
    }

    #[test]
    fn addresses_of_nodes() {
        for text in ["10.0.0.1:7234", "node-1.everstep_peers:7234", "[::1]:7234"] {
            assert_eq!(check_node(text), Ok(()), "{text}");
        }
        assert_eq!(check_node("http://a:1/"), Err("`http://a:1/` is a URL: write `a:1`".into()));
        for text in ["", "a", "a:", ":1", "a:0", "a:70000", "a b:1", " a:1", "ä:1", "a:1/b", "me@a:1", "::1:7234"] {
            assert_eq!(check_node(text), Err(format!("`{text}` is not host:port")));
        }
    }
}
