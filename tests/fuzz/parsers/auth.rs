//! API keys and permissions.

use std::sync::{Arc, LazyLock};

use everstep::auth::{ApiKey, Authenticator, Credentials, KeyStore};
use everstep::config::{Auth, Login, Permission};
use http::HeaderValue;
use proto::everstep::key::v1::Key;

use crate::input::{text, texts};

const ID: &str = "0123456789abcdef";
const KEY: &str = "everstep_0123456789abcdef_00";

struct OneKey;

#[tonic::async_trait]
impl KeyStore for OneKey {
    fn find(&self, id: &str) -> Option<Key> {
        let hash = ApiKey { id: ID.into(), text: KEY.into() }.hash().into();
        (id == ID).then(|| Key { id: ID.into(), hash, ..Default::default() })
    }

    async fn find_latest(&self, id: &str) -> Result<Option<Key>, String> {
        Ok(self.find(id))
    }

    fn cluster_secret(&self) -> Option<prost::bytes::Bytes> {
        None
    }

    fn now(&self) -> i64 {
        0
    }
}

static AUTHENTICATOR: LazyLock<Authenticator> =
    LazyLock::new(|| Authenticator::new(&Auth::default(), &Login::default(), Arc::new(OneKey)));

/// Input: an `authorization` header, or a permission. Only the exact API key is accepted, and a permission survives a
/// round trip.
pub fn credentials(input: &[u8]) {
    if let Ok(header) = HeaderValue::from_bytes(input) {
        let credentials = Credentials { authorization: Some(header), certificate: None };
        let lower = input.to_ascii_lowercase();
        let is_key = input.is_ascii() && lower.starts_with(b"bearer ") && text(&input[7..]).trim() == KEY;
        assert_eq!(AUTHENTICATOR.authenticate(&credentials).is_ok(), is_key);
    }
    let [written] = texts(input);
    if let Ok(permission) = written.parse::<Permission>() {
        assert!(permission.to_string().eq_ignore_ascii_case(&written));
        assert_eq!(permission.to_string().parse(), Ok(permission));
    }
}
