//! Tests which JWTs are accepted and refused. ES256 and EdDSA tokens are signed during the test; the RS256 token is a
//! constant, because ring cannot generate RSA keys.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::DecodingKey;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::*;

/// Modulus of the RSA test key with the id `rsa`. Its private key was discarded.
const RSA_MODULUS: &str = "\
    mVq8iZT2S-8vPCnl1feQM8YLb9e-4n9QHZlkzaREahwhuIK-584_JiY_yKUWi17FOkNHMch79grdo5fo634xdKTgJcoGd5I-1RfQ\
    FMRiKyGFe1UZOXSpLnNc-a3liRxl1U2DK0elkmXDRoNGCcJakStoraKu8G8zXFD-nIfigJ3fyQtrfafEbhDQac13rsR-Xeg4fSah\
    LYmt12KpWOIhI-eP_6RgYMBLHLw0Vou-jUoaWUwiX7ngDwtxPrjqenwVhf3qRmLRD4XxIHeFF_SLd4w6NIIfNVJK-dObNjVlsI13\
    dObuEeu9GuFc7RNiU4QBdlTwshKLIn-bhkH2n82NRw";
/// A token signed with the RSA test key: `{"sub":"joe","exp":4102444800,"permissions":["orders:write"]}`.
const RSA_TOKEN: &str = "\
    eyJhbGciOiJSUzI1NiIsInR5cCI6IkpXVCIsImtpZCI6InJzYSJ9.eyJzdWIiOiJqb2UiLCJleHAiOjQxMDI0NDQ4MDAsInBlcm1\
    pc3Npb25zIjpbIm9yZGVyczp3cml0ZSJdfQ.mNcg3CeEaDCRyShB7o2I_MMsrew1CENU_U6iaBapJ7FQ654kRU4crk555Bt5yzT2\
    9McMB65lbIEJefHRoHe_wFedH3eaYsGO69Llcbd_7UyQHiFgfRk1HBD7OH7aMgZMEe5DJ5JPKctgL1zP4IBd8kAPTodl4COS_m1G\
    Suq0wGO2wWTUYo63LnyXcxfJ9o79pOE5_gEA2Xn3sIx4mkTqWn76IEXYg3wyNoClRRWqwYWmvZsxy1gkQBrCw4n42jeqArpIsYHY\
    T4L_oOm8SsgdtEtJvp4JBZDq__0IW6KBzXXEvAUnZGSjL8tJ6AAt4aK7LTn87kYfclXp30tfXFh1KQ";

const LATER: i64 = 4_102_444_800;
const NOW: i64 = 1_800_000_000;

/// Signs test tokens, with one key for ES256 and one for EdDSA.
struct Signer {
    random: SystemRandom,
    ecdsa: EcdsaKeyPair,
    ed25519: Ed25519KeyPair,
}

impl Signer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let ecdsa = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let ed25519 = Ed25519KeyPair::generate_pkcs8(&random).expect("a key");
        Self {
            ecdsa: EcdsaKeyPair::from_pkcs8(algorithm, ecdsa.as_ref(), &random).expect("it reads back"),
            ed25519: Ed25519KeyPair::from_pkcs8(ed25519.as_ref()).expect("it reads back"),
            random,
        }
    }

    fn token(&self, algorithm: &str, claims: &Value) -> String {
        let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let message = format!("{}.{}", encode(&json!({ "alg": algorithm, "kid": algorithm })), encode(claims));
        let signature = match algorithm {
            "EdDSA" => self.ed25519.sign(message.as_bytes()).as_ref().to_vec(),
            _ => self.ecdsa.sign(&self.random, message.as_bytes()).expect("a signature").as_ref().to_vec(),
        };
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn tokens(&self, settings: Auth) -> Tokens {
        let settings = Auth { token_keys: vec!["unread.json".into()], may_lack_audience: true, ..settings };
        let tokens = Tokens::new(settings, &Login::default());
        let key = |id: &str, algorithm, key| SigningKey { id: Some(id.into()), algorithm, key };
        let rsa = DecodingKey::from_rsa_components(RSA_MODULUS, "AQAB").expect("a key");
        tokens.keys.set(vec![
            key("ES256", Algorithm::ES256, DecodingKey::from_ec_der(self.ecdsa.public_key().as_ref())),
            key("EdDSA", Algorithm::EdDSA, DecodingKey::from_ed_der(self.ed25519.public_key().as_ref())),
            key("rsa", Algorithm::RS256, rsa),
        ]);
        tokens
    }
}

fn claims() -> Value {
    json!({ "sub": "joe", "exp": LATER, "permissions": ["orders:write", "odd"], "groups": ["operators", "other"] })
}

fn with(mut claims: Value, name: &str, value: Value) -> Value {
    claims[name] = value;
    claims
}

#[test]
fn each_algorithm_names_the_caller() {
    let signer = Signer::new();
    let operators = vec!["temporal-system:read".parse().expect("a permission")];
    let settings = Auth { groups: [("operators".to_owned(), operators)].into(), ..Auth::default() };
    let tokens = signer.tokens(settings);
    for algorithm in ["ES256", "EdDSA"] {
        let caller = tokens.check(&signer.token(algorithm, &claims()), Purpose::Api, NOW).expect(algorithm);
        assert_eq!(caller.name, "joe");
        let expected = ["orders:write", "temporal-system:read"].map(|text| text.parse().expect("a permission"));
        assert_eq!(caller.permissions, expected.iter().collect());
    }
    assert_eq!(tokens.check(RSA_TOKEN, Purpose::Api, NOW).expect("RS256").name, "joe");
}

#[test]
fn refusals_name_their_reason() {
    let signer = Signer::new();
    let settings = Auth { token_issuer: Some("us".into()), token_audience: Some("everstep".into()), ..Auth::default() };
    let tokens = signer.tokens(settings);
    let good = with(with(claims(), "iss", json!("us")), "aud", json!(["everstep"]));
    let reason = |token: &str| match tokens.check(token, Purpose::Api, NOW) {
        Ok(caller) => format!("accepted {}", caller.name),
        Err(refusal) => refusal.reason().trim_start_matches("the token is not valid: ").to_owned(),
    };
    let cases = [
        (good.clone(), "accepted joe"),
        (with(good.clone(), "exp", json!(1_000_000_000)), "it has expired"),
        (with(good.clone(), "nbf", json!(LATER)), "its time has not come yet; compare the clocks"),
        (with(good.clone(), "iss", json!("them")), "it names another issuer"),
        (with(good.clone(), "aud", json!("other")), "it names another audience"),
        (with(good.clone(), "sub", json!("")), "the token names no subject (`sub`)"),
        (claims(), "it lacks `iss`"),
    ];
    for (claims, expected) in cases {
        let found = reason(&signer.token("EdDSA", &claims));
        assert!(found == expected || expected == "it lacks `iss`" && found.starts_with("it lacks"), "{found}");
    }
    let token = signer.token("EdDSA", &good);
    let (message, signature) = token.rsplit_once('.').expect("three parts");
    let other = with(good.clone(), "sub", json!("eve"));
    let forged = signer.token("EdDSA", &other);
    let forged = format!("{}.{signature}", forged.rsplit_once('.').expect("three parts").0);
    assert_eq!(reason(&forged), "its signature is wrong");
    assert_eq!(reason(&format!("{message}.")), "its signature is wrong");
    assert_eq!(reason(&signer.token("HS256", &good)), "its algorithm is HS256, not RS256, ES256 or EdDSA");
    assert_eq!(reason(&"x".repeat(TOKEN_BYTES_MAX + 1)), "the token is too long");
}

#[test]
fn only_google_may_leave_the_scheme_out_of_its_issuer() {
    let signer = Signer::new();
    let accepts = |host: &str| {
        let tokens = signer.tokens(Auth { token_issuer: Some(format!("https://{host}")), ..Auth::default() });
        tokens.check(&signer.token("EdDSA", &with(claims(), "iss", json!(host))), Purpose::Api, NOW).is_ok()
    };
    assert_eq!(["accounts.google.com", "login.example.com"].map(accepts), [true, false]);
}

#[test]
fn an_unknown_key_is_searched_for() {
    let tokens = Signer::new().tokens(Auth::default());
    tokens.keys.set(Vec::new());
    assert!(matches!(
        tokens.check(&Signer::new().token("EdDSA", &claims()), Purpose::Api, NOW),
        Err(Refusal::Unknown(_))
    ));
}

#[test]
fn a_token_is_accepted_until_it_expires_or_its_key_is_withdrawn() {
    let signer = Signer::new();
    let tokens = signer.tokens(Auth::default());
    let token = signer.token("ES256", &claims());
    let first = tokens.check(&token, Purpose::Api, NOW).expect("valid");
    assert!(
        Arc::ptr_eq(&first, &tokens.check(&token, Purpose::Api, NOW).expect("valid")),
        "its signature was checked before"
    );
    assert!(
        !tokens.check(&token, Purpose::Api, LATER).is_ok_and(|again| Arc::ptr_eq(&first, &again)),
        "it is checked again"
    );
    tokens.keys.set(Vec::new());
    assert!(tokens.check(&token, Purpose::Api, NOW).is_err());
}

#[test]
fn claims_are_lists_or_texts_at_any_depth() {
    let signer = Signer::new();
    let cases = [
        ("roles", json!({ "roles": "orders:read" })),
        ("realm_access.roles", json!({ "realm_access": { "roles": ["orders:read"] } })),
        ("resource_access.my.app.roles", json!({ "resource_access": { "my.app": { "roles": ["orders:read"] } } })),
        ("https://example.com/roles", json!({ "https://example.com/roles": ["orders:read", 7] })),
    ];
    for (claim, claims) in cases {
        let tokens = signer.tokens(Auth { permissions_claim: claim.into(), ..Auth::default() });
        let token = signer.token("EdDSA", &with(with(claims, "sub", json!("joe")), "exp", json!(LATER)));
        let expected = ["orders:read".parse().expect("a permission")];
        assert_eq!(
            tokens.check(&token, Purpose::Api, NOW).expect(claim).permissions,
            expected.iter().collect(),
            "{claim}"
        );
    }
}
