//! Verifies JSON Web Tokens, and remembers them until they expire or their signing key is withdrawn.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use jsonwebtoken::errors::ErrorKind as Cause;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, dangerous};
use parking_lot::RwLock;
use quick_cache::sync::Cache;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::issuer::Issuer;
use crate::principal::{Credential, Principal};

const TOKEN_LEN_MAX: usize = 16 << 10;
const REMEMBERED_MAX: usize = 10_000;
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Anyone can send a token with an unknown key, so the issuer is asked at most this often.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How far an issuer's clock may be ahead, so that a new token is not refused as too early.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Verifies the tokens of all issuers.
pub(crate) struct TokenVerifier {
    runtime: Runtime,
    issuers: Vec<Arc<IssuerKeys>>,
    /// By the SHA-256 of the token.
    verified: Cache<[u8; 32], Arc<Credential>>,
}

struct IssuerKeys {
    issuer: Issuer,
    /// `None` until they were fetched once.
    keys: RwLock<Option<Vec<Arc<SigningKey>>>>,
    /// When the last fetch ended. Locked during a fetch, so that requests share it.
    fetched_at: Mutex<Option<Instant>>,
}

struct SigningKey {
    jwk: Jwk,
    key: DecodingKey,
    withdrawn: Arc<AtomicBool>,
}

impl TokenVerifier {
    /// Starts to fetch the issuers' keys.
    pub(crate) fn start(runtime: &Runtime, issuers: Vec<Issuer>) -> Self {
        let start = |issuer| {
            let keys = Arc::new(IssuerKeys { issuer, keys: RwLock::default(), fetched_at: Mutex::default() });
            let (refreshed, own) = (Arc::clone(&keys), runtime.clone());
            runtime.spawn_until_shutdown("signing-keys", async move {
                loop {
                    refreshed.refresh(&own).await;
                    own.sleep(REFRESH_INTERVAL).await;
                }
            });
            keys
        };
        let issuers = issuers.into_iter().map(start).collect();
        Self { runtime: runtime.clone(), issuers, verified: Cache::new(REMEMBERED_MAX) }
    }

    /// # Errors
    /// `Forbidden` with the reason; `Unavailable` if the issuer's keys were never received.
    pub(crate) async fn verify(&self, token: &str) -> Result<Arc<Credential>, Error> {
        if token.len() > TOKEN_LEN_MAX {
            return Err(refused("it is too long"));
        }
        let hash: [u8; 32] = digest(&SHA256, token.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes");
        if let Some(credential) = self.verified.get(&hash).filter(|it| it.is_valid(&self.runtime)) {
            return Ok(credential);
        }
        // Boxed, because it is rare, and would make the futures of all requests larger.
        let credential = Box::pin(self.verify_new(token)).await?;
        self.verified.insert(hash, Arc::clone(&credential));
        Ok(credential)
    }

    async fn verify_new(&self, token: &str) -> Result<Arc<Credential>, Error> {
        // What is read before the signature is verified only selects the key.
        let unverified = dangerous::insecure_decode::<Value>(token).map_err(|_| refused("it is not a signed JWT"))?;
        let keys = self.issuers.iter().find(|keys| unverified.claims["iss"] == keys.issuer.issuer);
        let keys = keys.ok_or_else(|| refused("its issuer is not configured"))?;
        let (algorithm, key_id) = (unverified.header.alg, unverified.header.kid.as_deref());
        if !keys.issuer.algorithms.contains(&algorithm) {
            return Err(refused("its algorithm is not allowed"));
        }
        if keys.find(key_id).is_err() {
            // In a task of its own, so that a caller who disconnects cannot make it start over.
            let (keys, runtime) = (Arc::clone(keys), self.runtime.clone());
            let refresh = async move { keys.refresh(&runtime).await };
            self.runtime.spawn(granary_runtime::TaskKind::Request, "signing-keys", refresh).await.ok();
        }
        let key = keys.find(key_id)?;
        let claims = verified_claims(token, algorithm, &key.key, &keys.issuer)?;
        let expires_at_ms = check_lifetime(&claims, self.runtime.now_millis())?;
        Ok(Credential::expiring(principal_of(&claims, &keys.issuer)?, expires_at_ms, Arc::clone(&key.withdrawn)))
    }
}

impl fmt::Debug for TokenVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.issuers.iter().map(|keys| &keys.issuer)).finish()
    }
}

impl IssuerKeys {
    /// A token may leave out the id of its key if there is only one.
    fn find(&self, key_id: Option<&str>) -> Result<Arc<SigningKey>, Error> {
        let keys = self.keys.read();
        let missing = || Error::new(ErrorKind::Unavailable, "the signing keys of the token's issuer cannot be fetched");
        let found = match (keys.as_deref().ok_or_else(missing)?, key_id) {
            ([only], None) => Some(only),
            (keys, _) => keys.iter().find(|key| key.jwk.common.key_id.as_deref() == key_id),
        };
        found.cloned().ok_or_else(|| refused("its signing key is unknown"))
    }

    async fn refresh(&self, runtime: &Runtime) {
        let asked_at = runtime.instant();
        let mut fetched_at = self.fetched_at.lock().await;
        match *fetched_at {
            Some(at) if at > asked_at => return,
            Some(at) => tokio::time::sleep_until(at + REFRESH_INTERVAL_MIN).await,
            None => {}
        }
        match Box::pin(self.issuer.fetch_keys()).await {
            Ok(fetched) => self.replace(fetched),
            Err(error) => tracing::warn!(issuer = self.issuer.name, %error, "cannot fetch the issuer's signing keys"),
        }
        *fetched_at = Some(runtime.instant());
    }

    fn replace(&self, fetched: Vec<Jwk>) {
        let mut keys = self.keys.write();
        let keys = keys.get_or_insert_default();
        for old in keys.extract_if(.., |old| !fetched.contains(&old.jwk)) {
            old.withdrawn.store(true, Ordering::Relaxed);
        }
        for jwk in fetched {
            let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
            if signs
                && keys.iter().all(|known| known.jwk != jwk)
                && let Ok(key) = DecodingKey::from_jwk(&jwk)
            {
                keys.push(Arc::new(SigningKey { jwk, key, withdrawn: Arc::default() }));
            }
        }
    }
}

/// Verifies signature, issuer and audience.
fn verified_claims(token: &str, algorithm: Algorithm, key: &DecodingKey, issuer: &Issuer) -> Result<Value, Error> {
    let mut validation = Validation::new(algorithm);
    validation.set_issuer(&[&issuer.issuer]);
    validation.validate_aud = false;
    validation.set_required_spec_claims(&["iss"]);
    // `check_lifetime` does this, by the runtime's clock.
    validation.validate_exp = false;
    let decoded = jsonwebtoken::decode(token, key, &validation).map_err(|error| match error.kind() {
        Cause::MissingRequiredClaim(claim) => refused(&format!("it lacks the claim {claim}")),
        _ => refused("its signature is wrong"),
    });
    let claims: Value = decoded?.claims;
    // Cognito's access tokens name their audience only as the client.
    let audience = claims.get("aud").or(claims.get("client_id")).ok_or_else(|| refused("it lacks the claim aud"))?;
    let is_ours = |it: &Value| *it == issuer.audience;
    match is_ours(audience) || audience.as_array().is_some_and(|all| all.iter().any(is_ours)) {
        true => Ok(claims),
        false => Err(refused("it is for another audience")),
    }
}

/// Returns when the token expires, in milliseconds since the Unix epoch.
fn check_lifetime(claims: &Value, now_ms: u64) -> Result<u64, Error> {
    let millis = |claim: &Value| claim.as_f64().map(|seconds| (seconds * 1_000.0) as u64);
    let expires_at_ms = millis(&claims["exp"]).ok_or_else(|| refused("it lacks the claim exp"))?;
    if claims.get("nbf").is_some_and(|start| millis(start).is_none_or(|start| start > now_ms + CLOCK_SKEW_MS)) {
        return Err(refused("it is not valid yet"));
    }
    if now_ms < expires_at_ms { Ok(expires_at_ms) } else { Err(refused("it has expired")) }
}

fn principal_of(claims: &Value, issuer: &Issuer) -> Result<Principal, Error> {
    let claim = issuer.principal_claim.as_deref().unwrap_or("sub");
    let name = find_claim(claims, claim).and_then(Value::as_str).filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| refused(&format!("it lacks the claim {claim}")))?;
    if claim == "email" && claims.get("email_verified").is_some_and(|it| it != true && it != "true") {
        return Err(refused("its email address is not verified"));
    }
    let mut roles = issuer.roles_claim.as_ref().map_or(Ok(Vec::new()), |claim| roles_of(claims, claim))?;
    if let Some((namespace, _)) = name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':')) {
        roles.push(format!("system:serviceaccounts:{namespace}"));
    }
    let prefixed = |name: &str| format!("{}:{name}", issuer.name);
    Principal::new(&prefixed(name), roles.iter().map(|role| prefixed(role))).map_err(|error| refused(&error.message))
}

/// A claim by its name, or by a path such as `realm_access.roles`. Names may have dots too.
fn find_claim<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    let nested = |(dot, _)| find_claim(claims.get(&path[..dot])?, &path[dot + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(nested))
}

/// Roles that cannot be read refuse the token, because a `forbid` for a role would miss its holder.
fn roles_of(claims: &Value, claim: &str) -> Result<Vec<String>, Error> {
    let roles = match find_claim(claims, claim) {
        // As Entra ID does for a user with many groups.
        None if claims["_claim_names"].get(claim).is_some() => {
            return Err(refused(&format!("its claim {claim} must be fetched from elsewhere")));
        }
        None | Some(Value::Null) => &[],
        Some(Value::Array(roles)) => &roles[..],
        Some(role) => std::slice::from_ref(role),
    };
    let roles: Option<Vec<_>> = roles.iter().map(|role| role.as_str().map(str::to_owned)).collect();
    roles.ok_or_else(|| refused(&format!("its claim {claim} is neither a text nor a list of texts")))
}

fn refused(reason: &str) -> Error {
    Error::new(ErrorKind::Forbidden, format!("the token is refused: {reason}"))
}
