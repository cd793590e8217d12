//! Authentication: the one place that decides who is calling.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use granary_catalog::{CatalogView, Policies};
use granary_proto::v1::Policy;
use granary_quotas::Meters;
use granary_runtime::Runtime;
use granary_tls::{ConnectionInfo, PeerIdentity};
use granary_types::{Error, ErrorKind};
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue};
use http::request::Parts;
use parking_lot::RwLock;
use prometheus::{IntCounter, IntGauge, Registry};
use tokio::sync::watch;

use crate::access_keys::{AccessKey, AccessKeys};
use crate::action::Action;
use crate::audit::{self, AuditEntry};
use crate::authorizer::Authorizer;
use crate::browsers::{AllowedHosts, host_of, is_cross_origin};
use crate::caller::{Caller, StoredCaller};
use crate::inherited;
use crate::issuer::{self, Issuer};
use crate::policy_engine::{NoPolicyEngine, PolicyEngine};
use crate::principal::{ADMIN, CLUSTER, Credential, METRICS_SCRAPER, Principal};
use crate::refusals::Refusals;
use crate::resource::Resource;
use crate::tokens::TokenVerifier;

/// How long requests may still arrive over a connection that is being closed because its certificate has expired.
const CERTIFICATE_GRACE_MS: u64 = 10_000;

/// The beginning of a bearer token that is an access key, encoded as for Basic. No JWT begins like this.
const KEY_AS_TOKEN: &str = "access-key.";

/// Where the access keys come from.
#[derive(Clone)]
pub enum KeySource {
    /// A file, which is read again and again.
    File(PathBuf),
    /// A text that never changes.
    Text(String),
}

impl fmt::Debug for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.fmt(f),
            Self::Text(_) => f.write_str("Text"),
        }
    }
}

/// The settings of access control. By default no kind of credentials is accepted, so nobody gets in.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The access keys.
    pub access_keys: Option<KeySource>,
    /// A further key of the principal `cluster`, for a cluster in one process.
    pub process_key: Option<AccessKey>,
    /// Whether keys may only monitor the cluster until [`AccessControl::follow`] has read their revocations.
    pub awaits_catalog: bool,
    /// How often a file of keys is read.
    pub reload_interval: Duration,
    /// The issuers whose tokens are accepted.
    pub issuers: Vec<Issuer>,
    /// Whether a client certificate with a SPIFFE name identifies a caller.
    pub client_certificates: bool,
    /// Whether callers without credentials may do everything.
    pub allow_anonymous: bool,
    /// The names under which the process answers if it admits callers without credentials.
    pub allowed_hosts: AllowedHosts,
    /// Whether Granary's processes must show their certificate on the internal port.
    pub require_peer_certificate: bool,
    /// The principals that may do everything: names, and `role:<name>`.
    pub administrators: Vec<String>,
    /// Evaluates the policies. By default every policy is refused.
    pub policy_engine: Arc<dyn PolicyEngine>,
    /// The start of ARNs, `arn:aws:sagemaker:<region>:<account>:`.
    pub arn_prefix: String,
    /// The file of the audit log; `None` for the log of the process.
    pub audit_log: Option<PathBuf>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            access_keys: None,
            process_key: None,
            awaits_catalog: false,
            reload_interval: Duration::from_secs(5),
            issuers: Vec::new(),
            client_certificates: false,
            allow_anonymous: false,
            allowed_hosts: AllowedHosts::default(),
            require_peer_certificate: false,
            administrators: vec![ADMIN.to_owned()],
            policy_engine: Arc::new(NoPolicyEngine::default()),
            arn_prefix: "arn:aws:sagemaker:us-east-1:000000000000:".to_owned(),
            audit_log: None,
        }
    }
}

/// Authenticates the requests of a process. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AccessControl(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    settings: Settings,
    authorizer: Arc<Authorizer>,
    keys: RwLock<Arc<AccessKeys>>,
    tokens: TokenVerifier,
    cluster: Arc<Credential>,
    anonymous_requests: IntCounter,
    reload_failed: IntGauge,
    reload_error: RwLock<Option<String>>,
}

impl AccessControl {
    /// Reads the access keys, and starts to keep them and the issuers' keys up to date. Only administrators get in until
    /// there are policies from [`Self::follow`].
    ///
    /// # Errors
    /// `Invalid` if the keys cannot be read, or the audit log cannot be written.
    pub async fn start(runtime: &Runtime, settings: Settings) -> Result<Self, Error> {
        if let Some(file) = &settings.audit_log {
            audit::append(file, "").map_err(|error| Error::invalid(format!("open {}: {error}", file.display())))?;
        }
        let access = Self::new(runtime, settings);
        let text = access.read_keys().await?;
        access.install_keys(text.as_deref())?;
        if matches!(access.0.settings.access_keys, Some(KeySource::File(_))) {
            runtime.spawn_until_shutdown("access-keys", access.clone().keep_reloading(text));
        }
        Ok(access)
    }

    /// Access control that lets everybody do everything.
    pub fn open(runtime: &Runtime) -> Self {
        Self::new(runtime, Settings { allow_anonymous: true, ..Settings::default() })
    }

    /// The meters of the callers of this process.
    pub fn meters(&self) -> &Arc<Meters> {
        &self.0.authorizer.meters
    }

    /// Like [`Self::start`], but reads no access keys.
    pub fn new(runtime: &Runtime, settings: Settings) -> Self {
        let authorizer = Authorizer {
            runtime: runtime.clone(),
            administrators: settings.administrators.iter().cloned().collect(),
            arn_prefix: settings.arn_prefix.clone(),
            audit_log: settings.audit_log.clone(),
            refusals: Refusals::new(),
            meters: Meters::new(runtime),
            awaits_revocations: AtomicBool::new(settings.awaits_catalog && settings.access_keys.is_some()),
            catalog: std::sync::OnceLock::new(),
            engine: Arc::clone(&settings.policy_engine),
            failure: Default::default(),
            policies: watch::Sender::new(None),
        };
        let anonymous = IntCounter::new("granary_auth_anonymous_requests_total", "Requests served without credentials");
        let reload_failed = IntGauge::new("granary_auth_reload_failed", "1 while the file of access keys is refused");
        Self(Arc::new(Inner {
            authorizer: Arc::new(authorizer),
            keys: RwLock::default(),
            reload_error: RwLock::default(),
            tokens: TokenVerifier::start(runtime, settings.issuers.clone()),
            cluster: Credential::permanent(Principal::new(CLUSTER, []).expect("the name is valid")),
            anonymous_requests: anonymous.expect("the name is valid"),
            reload_failed: reload_failed.expect("the name is valid"),
            settings,
        }))
    }

    /// Adds the metrics `granary_auth_*`.
    ///
    /// # Errors
    /// When the registry has them already.
    pub fn register_metrics(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.0.authorizer.refusals.count.clone()))?;
        registry.register(Box::new(self.0.anonymous_requests.clone()))?;
        registry.register(Box::new(self.0.reload_failed.clone()))
    }

    /// The runtime, whose clock decides whether credentials have expired.
    pub fn runtime(&self) -> &Runtime {
        &self.0.authorizer.runtime
    }

    /// Whether any kind of credentials is configured.
    pub fn is_enabled(&self) -> bool {
        let settings = &self.0.settings;
        settings.access_keys.is_some() || !settings.issuers.is_empty() || settings.client_certificates
    }

    /// Whether callers without credentials may do everything.
    pub fn allows_anonymous(&self) -> bool {
        self.0.settings.allow_anonymous
    }

    /// Refuses a request that a foreign web page may have made through its visitor's browser. Every port calls it
    /// first.
    ///
    /// # Errors
    /// `Forbidden` for a request of another origin, and without authentication for a host name that is not allowed.
    pub fn check_origin(&self, parts: &Parts, connection: &ConnectionInfo) -> Result<(), Error> {
        let message = if is_cross_origin(parts) {
            "Granary takes no requests from web pages of other origins".to_owned()
        } else if self.allows_anonymous() && !self.0.settings.allowed_hosts.admit(parts, connection.is_tls) {
            let host = host_of(parts).unwrap_or_default();
            format!("without authentication, Granary answers only under names in auth.allowed_hosts: host={host:?}")
        } else {
            return Ok(());
        };
        self.0.authorizer.refusals.record(
            self.runtime(),
            "foreign_origin",
            &connection.source_ip.to_string(),
            &message,
        );
        Err(Error::new(ErrorKind::Forbidden, message))
    }

    /// Identifies a caller by `Authorization: Basic` or `Bearer`, or else by the certificate of the connection.
    ///
    /// # Errors
    /// `Forbidden` for missing or wrong credentials; `Unavailable` if the keys of a token's issuer cannot be fetched.
    pub async fn authenticate(&self, headers: &HeaderMap, connection: &ConnectionInfo) -> Result<Caller, Error> {
        // While TLS is permissive, Granary's processes send their key too, which a process that requires TLS ignores.
        let reads_header = self.is_enabled() && connection.identity != Some(PeerIdentity::ClusterPeer);
        let credential = match headers.get(AUTHORIZATION).filter(|_| reads_header) {
            Some(header) => self.verify_header(header).await.map(Some),
            None => self.verify_connection(connection),
        };
        let credential = credential.inspect_err(|error| self.record_failure(connection, &error.message))?;
        Ok(Caller::new(&self.0.authorizer, credential, connection))
    }

    /// Identifies a caller by a signature. `verify` returns the key that made it.
    ///
    /// # Errors
    /// That of `verify`; that of `ended`, which gets the reason, for a key that was revoked or has expired.
    pub fn authenticate_signed<E: fmt::Display>(
        &self,
        connection: &ConnectionInfo,
        verify: impl FnOnce(&AccessKeys) -> Result<&AccessKey, E>,
        ended: impl FnOnce(&'static str) -> E,
    ) -> Result<Caller, E> {
        let keys = self.keys();
        let accepted = verify(&keys).and_then(|key| self.accept(key).map_err(ended));
        let credential = accepted.inspect_err(|error| self.record_failure(connection, &error.to_string()))?;
        Ok(Caller::new(&self.0.authorizer, Some(credential), connection))
    }

    /// A caller that has proved nothing, to explain and test decisions. `name` is the id of a key or a principal, who gets
    /// `roles` in addition to those of the key.
    ///
    /// # Errors
    /// `Invalid` for a name that no principal can have, and as [`AccessKeys::find`].
    pub fn impersonate(
        &self,
        name: &str,
        roles: &[String],
        source_ip: Option<IpAddr>,
        is_tls: bool,
    ) -> Result<Caller, Error> {
        let (keys, now_ms) = (self.keys(), self.runtime().now_millis());
        let key = keys.find(name, now_ms)?;
        let roles = key.iter().flat_map(|key| key.principal().roles()).chain(roles).cloned();
        let credential = Credential::permanent(Principal::new(key.map_or(name, |key| key.principal().name()), roles)?);
        if key.is_some_and(|key| key.has_ended(now_ms)) {
            credential.revoke();
        }
        let mut connection = ConnectionInfo { is_tls, ..ConnectionInfo::default() };
        connection.source_ip = source_ip.unwrap_or(connection.source_ip);
        Ok(Caller::explained(&self.0.authorizer, credential, &connection, source_ip.is_some()))
    }

    /// The policies that keep the permissions of today's callers in a cluster that
    /// [awaits them](CatalogView::awaits_inherited_policies).
    pub fn inherited_policies(&self) -> Vec<Policy> {
        let (keys, settings) = (self.keys(), &self.0.settings);
        let principals = keys.all().map(AccessKey::principal).filter(|it| !self.is_administrator(it));
        let principals = principals.map(|it| &**it.name()).filter(|name| *name != METRICS_SCRAPER).collect();
        let of_issuers = settings.issuers.iter().map(|issuer| format!("{}:", issuer.name));
        let prefixes: Vec<_> = of_issuers.chain(settings.client_certificates.then(|| "spiffe://".to_owned())).collect();
        inherited::policies(&principals, &prefixes, self.runtime().now_millis())
    }

    /// The principal of the key with this id, or else this name if a key has it. Reads the key file again, because the
    /// key may be a moment old.
    pub async fn principal_of_key(&self, name: &str) -> Option<Arc<str>> {
        if let Ok(Some(text)) = self.read_keys().await {
            // The periodic reload reports a file that is refused.
            self.install_keys(Some(&text)).ok();
        }
        let keys = self.keys();
        let key = keys.get(name).or_else(|| keys.all().find(|key| &**key.principal().name() == name));
        key.map(|key| Arc::clone(key.principal().name()))
    }

    /// The caller whose name the writes of a source have, and to whom quotas apply. It must not be asked for permissions.
    ///
    /// # Errors
    /// `Invalid` for a name that no source can have.
    pub fn caller_of_source(&self, source: &str) -> Result<Caller, Error> {
        let credential = Credential::permanent(Principal::new(&format!("source:{source}"), [])?);
        Ok(Caller::new(&self.0.authorizer, Some(credential), &ConnectionInfo::default()))
    }

    /// The caller of a job that this process takes over, from [`Caller::to_stored`]. The text must come from Granary's own
    /// objects in the warehouse. A caller with an access key gets the roles that the key has now.
    ///
    /// # Errors
    /// `Forbidden` if the key was revoked, or if the caller is anonymous and this process admits none; `Corrupt`.
    pub fn restore_caller(&self, stored: &str) -> Result<Caller, Error> {
        let StoredCaller { principal, key_id, source_ip, is_tls } = serde_json::from_str(stored)
            .map_err(|error| Error::new(ErrorKind::Corrupt, format!("decode the caller of a job: {error}")))?;
        let refused = |why: &str| Error::new(ErrorKind::Forbidden, format!("the caller of the job {why}"));
        let credential = match (principal, key_id) {
            (None, _) if self.allows_anonymous() => None,
            (None, _) => return Err(refused("had no credentials")),
            (Some((name, roles)), None) => Some(Credential::permanent(Principal::new(&name, roles)?)),
            (Some((name, _)), Some(id)) => {
                let keys = self.keys();
                let key = keys.get(&id).filter(|key| **key.principal().name() == name);
                let credential = key.and_then(|key| self.accept(key).ok());
                Some(credential.ok_or_else(|| refused("had an access key that was revoked or has expired"))?)
            }
        };
        Ok(Caller::new(&self.0.authorizer, credential, &ConnectionInfo { source_ip, is_tls, identity: None }))
    }

    /// Begins an entry of the audit log for a job that cannot be taken over, in the name of the caller from
    /// [`Caller::to_stored`]. It checks no permission, because that caller may have lost all.
    pub fn audit_of_stored_caller(
        &self,
        stored: &str,
        action: Action,
        resource: Resource<'_>,
        details: serde_json::Value,
    ) -> AuditEntry {
        let change = |caller: StoredCaller| audit::Change {
            principal: caller.principal.map(|(name, _)| name),
            ..self.0.authorizer.change(caller.source_ip, action, resource, details)
        };
        AuditEntry(serde_json::from_str(stored).ok().map(change).map(Box::new))
    }

    /// Checks that a caller is one of Granary's own processes.
    ///
    /// # Errors
    /// `Forbidden` for everybody else, including administrators.
    pub fn authorize_peer(&self, caller: &Caller) -> Result<(), Error> {
        let name = caller.principal().map(|principal| &**principal.name());
        let has_certificate = caller.connection().is_some_and(|it| it.identity == Some(PeerIdentity::ClusterPeer));
        if has_certificate || (!self.0.settings.require_peer_certificate && name.is_none_or(|name| name == CLUSTER)) {
            return Ok(());
        }
        let message = "only Granary's own processes may call this internal service";
        self.0.authorizer.refusals.record(self.runtime(), "denied", name.unwrap_or_default(), message);
        Err(Error::new(ErrorKind::Forbidden, message))
    }

    /// The current access keys.
    pub fn keys(&self) -> Arc<AccessKeys> {
        Arc::clone(&self.0.keys.read())
    }

    /// Whether a key is that of [`Settings::process_key`], which is in no file.
    pub fn is_process_key(&self, key: &AccessKey) -> bool {
        self.0.settings.process_key.as_ref().is_some_and(|own| own.id == key.id)
    }

    /// Whether a principal may do everything, whatever the policies say.
    pub fn is_administrator(&self, principal: &Principal) -> bool {
        self.0.authorizer.is_administrator(principal)
    }

    /// Why the key file was refused when it was last read. The text has no secret.
    pub fn reload_error(&self) -> Option<String> {
        self.0.reload_error.read().clone()
    }

    /// Applies the revocations and expiries of the newest catalog now. [`Self::follow`] does so in the background.
    pub fn apply_key_states(&self) {
        // This lock excludes a second update, which could have an older catalog, but no request.
        self.apply_key_states_to(&self.0.keys.upgradable_read());
    }

    /// Keeps the policies and the ends of the keys up to date with the catalog.
    pub fn follow(&self, catalog: watch::Receiver<Arc<CatalogView>>) {
        self.0.authorizer.catalog.get_or_init(|| catalog.clone());
        self.runtime().spawn_until_shutdown("key-states", self.clone().follow_key_states(catalog.clone()));
        let own = self.clone();
        let following = Arc::clone(&self.0.authorizer).follow(catalog, move || own.inherited_policies());
        self.runtime().spawn_until_shutdown("policies", following);
    }

    /// Sets the policies of a process that has no catalog.
    ///
    /// # Errors
    /// `Invalid` if one cannot be parsed.
    pub fn set_policies(&self, policies: Policies) -> Result<(), Error> {
        self.0.authorizer.install(Arc::new(policies))
    }

    /// Checks that requests can be decided.
    ///
    /// # Errors
    /// `Unavailable` before the policies are loaded.
    pub fn ready(&self) -> Result<(), Error> {
        if self.0.authorizer.awaits_revocations.load(Ordering::Acquire) {
            return Err(self.0.authorizer.catalog_missing());
        }
        if self.is_enabled() { self.0.authorizer.current().map(drop) } else { Ok(()) }
    }

    /// Waits until decisions use at least this [`Policies::version`].
    pub async fn wait_for_policies(&self, version: u64) {
        let mut policies = self.0.authorizer.policies.subscribe();
        policies.wait_for(|it| it.as_ref().is_some_and(|it| it.source().version >= version)).await.ok();
    }

    async fn verify_header(&self, header: &HeaderValue) -> Result<Arc<Credential>, Error> {
        let (scheme, value) = header.to_str().ok().and_then(|text| text.split_once(' ')).unwrap_or_default();
        let key = if scheme.eq_ignore_ascii_case("Bearer") {
            match value.trim().strip_prefix(KEY_AS_TOKEN) {
                Some(key) => key,
                None => return self.0.tokens.verify(value.trim()).await,
            }
        } else if scheme.eq_ignore_ascii_case("Basic") {
            value.trim()
        } else {
            return Err(Error::new(ErrorKind::Forbidden, "the authorization header is neither Basic nor Bearer"));
        };
        let credential = self.0.keys.read().verify_basic(key).map(|key| self.accept(key));
        let credential = credential.unwrap_or(Err("the access key is unknown, or its secret is wrong"));
        credential.map_err(|why| Error::new(ErrorKind::Forbidden, why))
    }

    /// The credential of a key whose secret was proved, or why the key has ended.
    fn accept(&self, key: &AccessKey) -> Result<Arc<Credential>, &'static str> {
        key.status.accept(self.runtime().now_millis()).map(|()| Arc::clone(&key.credential))
    }

    fn apply_key_states_to(&self, keys: &AccessKeys) {
        let states = self.0.authorizer.catalog.get().map(|catalog| Arc::clone(&catalog.borrow().key_states));
        keys.apply(&states.unwrap_or_default());
    }

    async fn follow_key_states(self, mut catalog: watch::Receiver<Arc<CatalogView>>) {
        let mut applied = 0;
        loop {
            let Ok(version) = catalog.wait_for(|view| view.version > applied).await.map(|view| view.version) else {
                return;
            };
            self.apply_key_states();
            self.0.authorizer.awaits_revocations.store(false, Ordering::Release);
            applied = version;
        }
    }

    fn verify_connection(&self, connection: &ConnectionInfo) -> Result<Option<Arc<Credential>>, Error> {
        match &connection.identity {
            Some(PeerIdentity::ClusterPeer) => Ok(Some(Arc::clone(&self.0.cluster))),
            Some(PeerIdentity::Spiffe { name, expires_at_ms }) if self.0.settings.client_certificates => {
                let principal = Principal::new(name, []).map_err(|it| Error::new(ErrorKind::Forbidden, it.message))?;
                Ok(Some(Credential::expiring(principal, expires_at_ms + CERTIFICATE_GRACE_MS, Arc::default())))
            }
            _ if self.allows_anonymous() => {
                self.0.anonymous_requests.inc();
                Ok(None)
            }
            _ => Err(Error::new(ErrorKind::Forbidden, "the request has no access key, token or client certificate")),
        }
    }

    fn record_failure(&self, connection: &ConnectionInfo, error: &str) {
        self.0.authorizer.refusals.record(self.runtime(), "unauthenticated", &connection.source_ip.to_string(), error);
    }

    async fn read_keys(&self) -> Result<Option<String>, Error> {
        match &self.0.settings.access_keys {
            Some(KeySource::File(file)) => issuer::read(file).await.map(Some),
            Some(KeySource::Text(text)) => Ok(Some(text.clone())),
            None => Ok(None),
        }
    }

    fn install_keys(&self, text: Option<&str>) -> Result<(), Error> {
        let mut keys = text.map(AccessKeys::parse).transpose()?.unwrap_or_default();
        self.0.settings.process_key.clone().map_or(Ok(()), |key| keys.add(key))?;
        if self.0.settings.require_peer_certificate {
            // They were sent in plain text before.
            keys.remove_cluster_keys();
        }
        let mut current = self.0.keys.write();
        if current.cluster_key().is_some() && keys.cluster_key().is_none() {
            return Err(Error::invalid(
                "there is no key of `cluster`, without which Granary's processes refuse each other",
            ));
        }
        keys.replace(&current);
        self.apply_key_states_to(&keys);
        *current = Arc::new(keys);
        Ok(())
    }

    /// Compares contents, because Kubernetes replaces the files of a secret by changing a link.
    async fn keep_reloading(self, mut installed: Option<String>) {
        loop {
            self.runtime().sleep(self.0.settings.reload_interval).await;
            let reloaded = self.read_keys().await.and_then(|text| {
                if text != installed {
                    self.install_keys(text.as_deref())?;
                    installed = text;
                    tracing::info!("the access keys were reloaded");
                }
                Ok(())
            });
            *self.0.reload_error.write() = reloaded.as_ref().err().map(ToString::to_string);
            self.0.reload_failed.set(reloaded.is_err().into());
            if let Err(error) = reloaded {
                tracing::warn!(%error, "cannot reload the access keys, the previous ones stay in use");
            }
        }
    }
}

/// Converts an `Authorization` header with Basic to one with Bearer for the same access key. Others are returned as
/// they are. Clients of Arrow Flight send a password only once, and then need a bearer token. This one needs no state,
/// is accepted by every process, and ends with its key. It is as secret as the key.
pub fn as_bearer(header: &str) -> String {
    match header.split_once(' ') {
        Some((scheme, key)) if scheme.eq_ignore_ascii_case("Basic") => format!("Bearer {KEY_AS_TOKEN}{}", key.trim()),
        _ => header.to_owned(),
    }
}
