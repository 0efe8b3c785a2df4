//! Verifies JWTs that an identity provider has signed. Verified tokens are cached until they expire or the signing keys
//! are reloaded, so that most requests need no signature check.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::config::{Auth, Login};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, Validation, decode, decode_header};
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::claims::Claims;
use super::key_set::{KeySets, SigningKey};
use super::{Caller, Refusal, signatures};

/// Maximum size of a token. The 200 groups that Entra ID sends at most take 11 KB of it.
const TOKEN_BYTES_MAX: usize = 16 << 10;
/// How long a token with an unknown signing key waits for the key sets to reload.
const KEYS_TIMEOUT: Duration = Duration::from_secs(5);
/// Capacity of the cache of verified tokens. A full cache is cleared.
const VERIFIED_MAX: usize = 10_000;
const ALGORITHMS: [Algorithm; 3] = [Algorithm::RS256, Algorithm::ES256, Algorithm::EdDSA];

/// Where a token is presented, which matters if the API accepts any audience.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Api,
    /// The web UI, which checks the audience nevertheless if `[login]` is set.
    Pages,
}

pub(super) struct Tokens {
    settings: Auth,
    /// The OAuth client id from `[login]`, which is the audience of tokens issued for SSO logins.
    login_client: Option<String>,
    keys: KeySets,
    /// Cache of verified tokens, keyed by the token's SHA-256 hash and its purpose.
    verified: Mutex<HashMap<([u8; 32], Purpose), Verified>>,
}

#[derive(Clone)]
struct Verified {
    /// The token's expiry time, in seconds since the epoch.
    expires: i64,
    /// The key sets' version when the token was verified. After a reload, the token is verified again.
    keys: u64,
    caller: Arc<Caller>,
}

impl Tokens {
    pub(super) fn new(settings: Auth, login: &Login) -> Self {
        signatures::install();
        let login_client = login.issuer.as_ref().map(|_| login.client_id.clone());
        Self { keys: KeySets::new(&settings), settings, login_client, verified: Mutex::default() }
    }

    pub(super) async fn keep_current(&self) {
        self.keys.keep_current().await;
    }

    /// Reloads the signing keys and repeats `check`. A token whose key is still unknown is denied only if every key
    /// source was read; otherwise the verdict is `Unavailable`, and the client retries.
    pub(super) async fn with_new_keys<T>(&self, check: impl Fn() -> Result<T, Refusal>) -> Result<T, Refusal> {
        let is_late = timeout(KEYS_TIMEOUT, self.keys.refresh()).await.is_err();
        match (check(), self.keys.failure()) {
            (Err(Refusal::Unknown(_)), Some(failure)) => Err(Refusal::Unavailable(failure)),
            (Err(Refusal::Unknown(_)), None) if is_late => {
                Err(Refusal::Unavailable("the keys of tokens were not read in time".into()))
            }
            (Err(Refusal::Unknown(why)), None) => Err(Refusal::Denied(why)),
            (known, _) => known,
        }
    }

    /// Verifies a token and returns its caller. `now` is in seconds since the epoch.
    pub(super) fn check(&self, token: &str, purpose: Purpose, now: i64) -> Result<Arc<Caller>, Refusal> {
        check_size(token)?;
        let (entry, keys) = ((Sha256::digest(token).into(), purpose), self.keys.version());
        let known = self.verified.lock().get(&entry).cloned();
        if let Some(known) = known.filter(|known| now < known.expires && known.keys == keys) {
            return Ok(known.caller);
        }
        let claims = self.verify(token, self.settings.token_issuer.as_deref())?;
        self.check_audience(&claims, purpose)?;
        let caller = Arc::new(claims.identity(&self.settings)?.caller(&self.settings));
        let expires = claims.0.get("exp").and_then(Value::as_i64).unwrap_or_default();
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(entry, Verified { expires, keys, caller: caller.clone() });
        Ok(caller)
    }

    /// Checks a token's signature, time and issuer, but not its audience.
    pub(super) fn verify(&self, token: &str, issuer: Option<&str>) -> Result<Claims, Refusal> {
        check_size(token)?;
        let header = decode_header(token).map_err(|error| Refusal::Denied(explain(&error)))?;
        if !ALGORITHMS.contains(&header.alg) {
            let why = format!("its algorithm is {:?}, not RS256, ES256 or EdDSA", header.alg);
            return Err(Refusal::Denied(format!("the token is not valid: {why}")));
        }
        let fits = |key: &SigningKey| {
            key.algorithm == header.alg && (key.id.is_none() || header.kid.is_none() || key.id == header.kid)
        };
        let mut refusal = Refusal::Unknown("the token is signed with an unknown key".into());
        for key in self.keys.select(fits) {
            match decode(token, &key.key, &validation(header.alg, issuer)) {
                Ok(data) => return Ok(Claims(data.claims)),
                Err(error) if *error.kind() != ErrorKind::InvalidSignature => {
                    return Err(Refusal::Denied(explain(&error)));
                }
                // A bad signature is final only if the token names this key by id. Otherwise the right key may just be
                // unknown.
                Err(error) if key.id.is_some() && key.id == header.kid => refusal = Refusal::Denied(explain(&error)),
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    fn check_audience(&self, claims: &Claims, purpose: Purpose) -> Result<(), Refusal> {
        let (api, login) = (&self.settings.token_audience, &self.login_client);
        let is_checked = !self.settings.accepts_any_audience() || purpose == Purpose::Pages && login.is_some();
        if !is_checked || api.iter().chain(login).any(|ours| claims.is_for(ours)) {
            return Ok(());
        }
        let why = if claims.find("aud").is_some() { "it names another audience" } else { "it lacks `aud`" };
        Err(Refusal::Denied(format!("the token is not valid: {why}")))
    }
}

fn check_size(token: &str) -> Result<(), Refusal> {
    match token.len() > TOKEN_BYTES_MAX {
        true => Err(Refusal::Denied("the token is too long".into())),
        false => Ok(()),
    }
}

fn validation(algorithm: Algorithm, issuer: Option<&str>) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.validate_nbf = true;
    validation.validate_aud = false;
    let mut required = vec!["exp", "sub"];
    if let Some(issuer) = issuer {
        // Google documents its issuer both with and without `https://`.
        let also = if issuer == "https://accounts.google.com" { "accounts.google.com" } else { issuer };
        validation.set_issuer(&[issuer, also]);
        required.push("iss");
    }
    validation.set_required_spec_claims(&required);
    validation
}

/// Explains in the log why a token is refused.
fn explain(error: &Error) -> String {
    let why = match error.kind() {
        ErrorKind::ExpiredSignature => "it has expired".into(),
        ErrorKind::ImmatureSignature => "its time has not come yet; compare the clocks".into(),
        ErrorKind::InvalidSignature => "its signature is wrong".into(),
        ErrorKind::InvalidIssuer => "it names another issuer".into(),
        ErrorKind::MissingRequiredClaim(claim) => format!("it lacks `{claim}`"),
        _ => format!("{error}"),
    };
    format!("the token is not valid: {why}")
}

#[cfg(test)]
mod tests;
