//! Access keys and tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use granary_auth::{AccessControl, AccessKey, AccessKeys, Action, Caller, Issuer, Resource, Settings};
use granary_catalog::Policies;
use granary_runtime::{Clock, Rng, Runtime};
use granary_tls::ConnectionInfo;
use granary_types::Error;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

/// Seconds since the Unix epoch.
#[derive(Debug)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now_nanos(&self) -> u64 {
        self.0.load(Ordering::SeqCst) * 1_000_000_000
    }
}

impl Rng for ManualClock {
    fn next_u128(&self) -> u128 {
        0
    }
}

const SEED: u8 = 1;

fn key_pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("any seed is a key")
}

async fn start() -> (AccessControl, Arc<ManualClock>, NamedTempFile) {
    start_with_roles_in("groups").await
}

async fn start_with_roles_in(claim: &str) -> (AccessControl, Arc<ManualClock>, NamedTempFile) {
    let file = NamedTempFile::new().expect("a temporary file");
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key_pair(SEED).public_key()) });
    std::fs::write(&file, json!({ "keys": [{ "kty": "of-the-future" }, key] }).to_string()).expect("written");
    let issuer = format!("issuer = 'i', audience = 'granary', algorithms = ['EdDSA'], roles_claim = '{claim}'");
    let issuers =
        Issuer::parse_all(&format!("sso = {{ {issuer}, jwks_file = {:?} }}", file.path())).expect("an issuer");
    let clock = Arc::new(ManualClock(1_000.into()));
    let runtime = Runtime::new(clock.clone(), clock.clone());
    let access = AccessControl::start(&runtime, Settings { issuers, ..Settings::default() }).await.expect("started");
    access.set_policies(Policies::default()).expect("there are none");
    (access, clock, file)
}

/// Sends a token whose claims differ from valid ones by `changes`; null removes a claim.
async fn send(access: &AccessControl, seed: u8, algorithm: &str, changes: Value) -> Result<Caller, Error> {
    let mut claims = json!({ "iss": "i", "aud": "granary", "sub": "admin", "exp": 2_000, "groups": ["hr"] });
    let members = claims.as_object_mut().expect("an object");
    members.extend(changes.as_object().expect("an object").clone());
    members.retain(|_, value| !value.is_null());
    let signed = [json!({ "alg": algorithm }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let header = format!("Bearer {signed}.{}", URL_SAFE_NO_PAD.encode(key_pair(seed).sign(signed.as_bytes())));
    let headers = HeaderMap::from_iter([(AUTHORIZATION, header.parse().expect("ASCII"))]);
    access.authenticate(&headers, &ConnectionInfo::default()).await
}

#[tokio::test]
async fn a_token_names_a_principal_of_its_issuer_until_it_expires() {
    let (access, clock, _file) = start().await;
    let caller = send(&access, SEED, "EdDSA", json!({})).await.expect("valid");
    let principal = caller.principal().expect("not anonymous");
    assert_eq!(&**principal.name(), "sso:admin");
    assert!(principal.roles().contains("sso:hr") && !caller.is_unrestricted());
    assert_eq!(caller.may(Action::Search, Resource::Cluster), Ok(false), "no policy permits it");
    for (now, is_valid) in [(1_999, true), (2_000, false)] {
        clock.0.store(now, Ordering::SeqCst);
        assert_eq!(send(&access, SEED, "EdDSA", json!({})).await.is_ok(), is_valid);
        assert_eq!(caller.is_valid(), is_valid);
    }
}

#[tokio::test]
async fn tokens_are_read_as_their_issuers_write_them() {
    for (claim, changes) in [
        ("realm_access.roles", json!({ "aud": ["account", "granary"], "realm_access": { "roles": ["ml"] } })),
        ("resource_access.my.app.roles", json!({ "resource_access": { "my.app": { "roles": ["ml"] } } })),
        ("https://example.org/roles", json!({ "https://example.org/roles": "ml" })),
        ("cognito:groups", json!({ "aud": null, "client_id": "granary", "cognito:groups": ["ml"] })),
    ] {
        let (access, _, _file) = start_with_roles_in(claim).await;
        let caller = send(&access, SEED, "EdDSA", changes).await.expect(claim);
        assert_eq!(Vec::from_iter(caller.principal().expect("not anonymous").roles()), ["sso:ml"], "{claim}");
    }
}

#[tokio::test]
async fn wrong_tokens_are_refused_with_the_reason() {
    let (access, _, _file) = start().await;
    for (seed, algorithm, changes, reason) in [
        (SEED + 1, "EdDSA", json!({}), "signature is wrong"),
        (SEED, "HS256", json!({}), "algorithm is not allowed"),
        (SEED, "EdDSA", json!({ "iss": "other" }), "issuer is not configured"),
        (SEED, "EdDSA", json!({ "aud": "other" }), "another audience"),
        (SEED, "EdDSA", json!({ "aud": null }), "lacks the claim aud"),
        (SEED, "EdDSA", json!({ "aud": null, "client_id": "other" }), "another audience"),
        (SEED, "EdDSA", json!({ "aud": ["other"], "client_id": "granary" }), "another audience"),
        (SEED, "EdDSA", json!({ "aud": 7 }), "refused"),
        (SEED, "EdDSA", json!({ "groups": { "roles": ["hr"] } }), "neither a text nor a list"),
        (SEED, "EdDSA", json!({ "groups": null, "_claim_names": { "groups": "src1" } }), "from elsewhere"),
        (SEED, "EdDSA", json!({ "exp": null }), "lacks the claim exp"),
        (SEED, "EdDSA", json!({ "sub": null }), "lacks the claim sub"),
        (SEED, "EdDSA", json!({ "nbf": 1_061 }), "not valid yet"),
    ] {
        let error = send(&access, seed, algorithm, changes).await.expect_err(reason);
        assert!(error.message.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn unsafe_issuers_are_refused() {
    for (text, reason) in [
        ("a = { issuer = 'http://example.org', audience = 'g' }", "https"),
        ("a = { issuer = 'https://example.org', audience = 'g', algorithms = ['HS256'] }", "public-key"),
        ("a = { issuer = 'https://example.org' }", "audience"),
        ("spiffe = { issuer = 'https://example.org', audience = 'g' }", "the name"),
    ] {
        let error = Issuer::parse_all(text).expect_err(text);
        assert!(error.message.contains(reason), "{text}: {error}");
    }
}

#[test]
fn access_keys_are_parsed_and_secrets_are_never_shown() {
    let key = AccessKey::generate("ann", &["hr".to_owned(), "ml".to_owned()]).expect("valid names");
    let keys = AccessKeys::parse(&key.to_line()).expect("a key");
    assert_eq!(keys.get(&key.id).map(AccessKey::principal), Some(key.principal()));
    assert!(!format!("{keys:?}").contains(&key.secret));
    for text in ["", "# none", "hunter2", "KEY hunter2 a b c", "I-D hunter2", "KEY hunter2 a:b", "KEY a\nKEY hunter2"] {
        let error = AccessKeys::parse(text).expect_err(text);
        assert!(!error.message.contains("hunter2"), "{error}");
    }
}
