//! Web UI settings.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

/// First segments of the web UI's own paths. `web.public_path` must not begin with one of them: a proxy may or may not
/// strip the prefix, so a request's path would be ambiguous.
const OWN_PATHS: [&str; 7] = ["assets", "cluster", "codec-token", "login", "logout", "namespaces", "open"];

setting::section! {
    /// The web UI, served at `listen.web`.
    pub struct Web: "web." {
        /// Default theme, `light` or `dark`, for users who have not chosen one. Absent: follow the user's system
        /// setting.
        theme: Option<Theme> = None;
        /// Address of a codec server, which decodes and encodes payloads in the browser: `https://codec.example.com`.
        codec: Option<String> = None;
        /// Send the user's token to the codec server, in the header `Authorization`.
        codec_pass_access_token: bool = false;
        /// Path prefix under which a reverse proxy serves the web UI, such as `/everstep`. Absent: `/`.
        public_path: Option<String> = None;
        /// Public host names under which browsers reach the web UI when users need no login. To stop DNS rebinding, the
        /// UI accepts changes only under a local host name or a name in this list ([security](security.md#web-ui)).
        hosts: Vec<String> = Vec::new();
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Theme {
    Light,
    Dark,
}

impl Web {
    /// Returns the prefix of all web UI paths, without a trailing slash.
    pub fn prefix(&self) -> &str {
        self.public_path.as_deref().unwrap_or_default().trim_end_matches('/')
    }

    pub fn check(&self) -> anyhow::Result<()> {
        let prefix = self.prefix();
        let is_segment = |segment: &str| {
            segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_~.".contains(&byte))
                && segment.bytes().any(|byte| byte != b'.')
        };
        let is_path = prefix.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment));
        ensure!(prefix.is_empty() || is_path, "web.public_path: {prefix} must be a path such as /everstep");
        let first = prefix.split('/').nth(1).unwrap_or_default();
        ensure!(!OWN_PATHS.contains(&first), "web.public_path: the web UI uses /{first} itself");
        ensure!(self.codec.is_some() || !self.codec_pass_access_token, "web.codec_pass_access_token needs web.codec");
        let Some(codec) = &self.codec else { return Ok(()) };
        let is_url = ["https://", "http://"].iter().any(|scheme| codec.starts_with(scheme));
        // The codec URL goes into the Content-Security-Policy header, so it must not contain that header's delimiters.
        let is_plain = codec.bytes().all(|byte| byte.is_ascii_graphic() && !b";,'\"".contains(&byte));
        ensure!(is_url && is_plain, "web.codec: {codec} must be an address that begins with https:// or http://");
        Ok(())
    }
}
