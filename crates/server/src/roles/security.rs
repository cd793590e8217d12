//! The authentication and the TLS of a process. Every port is bound here, so none can be without them by mistake.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::Context;
use granary_auth::{ADMIN, AccessControl, AccessKey, AllowedHosts, Issuer, KeySource};
use granary_proto::internal::ProcessProblem;
use granary_runtime::Runtime;
use granary_tls::{Listener, Tls};
use granary_transport::{Authorization, Credentials};
use granary_types::Error;
use prometheus::Registry;
use tokio::net::{TcpListener, lookup_host};

use super::reporter::Reporter;
use crate::config::{Config, SecretRef};
use crate::host::hostname;
use crate::key_file;
use crate::memory::MemoryBudget;
use crate::metrics::FloodingConnections;

/// How a process identifies its callers, and itself to the other processes.
pub(crate) struct Security {
    pub(crate) access: AccessControl,
    pub(crate) credentials: Credentials,
    /// Tells the nodes about the problems of the process.
    pub(crate) reporter: Reporter,
    flooding: FloodingConnections,
    is_insecure: bool,
    memory_limit_bytes: u64,
}

/// A bound port, with the access control that its requests must pass.
pub(crate) struct Port {
    pub(crate) listener: Listener,
    pub(crate) access: AccessControl,
    pub(crate) address: SocketAddr,
    pub(super) flooding: FloodingConnections,
    /// Of the process.
    pub(super) memory_limit_bytes: u64,
    /// Says when clients should try another process. By default that is never.
    pub(super) reporter: Reporter,
}

impl From<Port> for granary_node::Port {
    fn from(port: Port) -> Self {
        Self::Tcp(port.listener, port.access)
    }
}

impl Security {
    /// Loads keys and certificates. `process_key` is for a cluster in one process, which needs no shared key.
    ///
    /// # Errors
    /// When a file cannot be used.
    pub(crate) async fn start(
        config: &Config,
        runtime: &Runtime,
        registry: &Registry,
        process_key: Option<AccessKey>,
    ) -> anyhow::Result<Self> {
        let tls = config.tls.settings().map(|settings| Tls::server(runtime, settings)).transpose();
        let tls = tls.map_err(|error| Error::invalid(format!("tls: {error}")))?;
        tls.as_ref().map_or(Ok(()), |tls| tls.register_metrics(registry))?;
        let access = AccessControl::start(runtime, access_settings(config, process_key)?).await.context("auth")?;
        access.register_metrics(registry)?;
        let reporter = Reporter::default();
        report_refused_files(&reporter, access.clone(), tls.clone());
        let keys = access.clone();
        let cluster_key = move || keys.keys().cluster_key().map(|key| (key.id.clone(), key.secret.clone()));
        let authorization =
            (access.is_enabled() && !config.tls.is_required()).then(|| Authorization::rotating_key(cluster_key));
        Ok(Self {
            access,
            credentials: Credentials { tls, authorization },
            reporter,
            flooding: FloodingConnections::register(registry)?,
            is_insecure: config.auth.insecure,
            memory_limit_bytes: MemoryBudget::of_process(config).1.limit_bytes(),
        })
    }

    /// Checks that nodes with this configuration would admit each other.
    ///
    /// # Errors
    /// `Invalid`, with what to add.
    pub(crate) fn check_peer_identity(&self) -> Result<(), Error> {
        if self.access.allows_anonymous()
            || self.credentials.tls.is_some()
            || self.access.keys().cluster_key().is_some()
        {
            return Ok(());
        }
        Err(Error::invalid(
            "authentication is on, but Granary's processes cannot identify each other: set tls.certificate, or add a \
             key with `granary access create-key cluster --file FILE` (docs/operations/security.md)",
        ))
    }

    /// Resolves an address to listen on.
    ///
    /// # Errors
    /// `Invalid` if other machines could reach it without authentication, unless that was asked for.
    pub(crate) async fn resolve(&self, address: &str) -> anyhow::Result<Vec<SocketAddr>> {
        let resolved: Vec<_> = lookup_host(address).await.with_context(|| format!("listen on {address}"))?.collect();
        if self.access.allows_anonymous() && !self.is_insecure && !resolved.iter().all(is_loopback) {
            return Err(Error::invalid(format!(
                "refusing to listen on {address} without authentication: anyone who reaches it could read and change \
                 everything; set auth.access_keys=file:PATH (docs/operations/security.md), or pass --insecure"
            ))
            .into());
        }
        Ok(resolved)
    }

    /// Binds `address`.
    ///
    /// # Errors
    /// As [`Self::resolve`]; and when the address is in use or does not belong to this machine.
    pub(crate) async fn bind(&self, address: &str) -> anyhow::Result<Port> {
        let tcp =
            TcpListener::bind(&*self.resolve(address).await?).await.with_context(|| format!("listen on {address}"))?;
        let address = tcp.local_addr()?;
        match (is_loopback(&address), self.access.allows_anonymous(), &self.credentials.tls) {
            (true, true, _) => tracing::info!(%address, "the port is open to everybody on this machine"),
            (false, true, _) => tracing::warn!(%address, "the port is open to everybody who reaches it"),
            (false, false, None) => {
                tracing::warn!(%address, "the port has no TLS: data and credentials are in plain text")
            }
            (true, false, _) | (false, false, Some(_)) => {}
        }
        let (flooding, memory_limit_bytes) = (self.flooding.clone(), self.memory_limit_bytes);
        let listener = Listener::new(tcp, self.credentials.tls.clone());
        Ok(Port {
            listener,
            access: self.access.clone(),
            address,
            flooding,
            memory_limit_bytes,
            reporter: Reporter::default(),
        })
    }
}

/// Reports a problem while the process cannot reload its access keys or its certificates, or its certificate has expired.
fn report_refused_files(reporter: &Reporter, access: AccessControl, tls: Option<Tls>) {
    reporter.add(move |report| {
        let errors = [("key file", access.reload_error()), ("TLS files", tls.as_ref().and_then(Tls::reload_error))];
        for (files, error) in errors {
            report.problems.extend(error.map(|error| ProcessProblem {
                what: format!("cannot load the {files}: {error}"),
                action: format!("repair the {files} before any restart; until then the previous contents stay in use"),
            }));
        }
        report.problems.extend(tls.as_ref().is_some_and(Tls::has_expired).then(|| ProcessProblem {
            what: "its TLS certificate has expired, so new connections fail".to_owned(),
            action: "renew the files of tls.certificate and tls.key, which needs no restart".to_owned(),
        }));
    });
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn access_settings(config: &Config, process_key: Option<AccessKey>) -> anyhow::Result<granary_auth::Settings> {
    let auth = &config.auth;
    let read_issuers = |file| Issuer::parse_all(&SecretRef::File(file).resolve().map_err(Error::invalid)?);
    let is_enabled = auth.access_keys.is_some() || auth.issuers.is_some() || auth.client_certificates;
    Ok(granary_auth::Settings {
        issuers: auth.issuers.clone().map(read_issuers).transpose().context("auth.issuers")?.unwrap_or_default(),
        access_keys: auth.access_keys.as_ref().map(key_source).transpose().context("auth.access_keys")?,
        process_key,
        awaits_catalog: true,
        reload_interval: auth.reload_interval,
        client_certificates: auth.client_certificates,
        allow_anonymous: auth.allow_anonymous || !is_enabled,
        allowed_hosts: allowed_hosts(config),
        require_peer_certificate: config.tls.is_required(),
        administrators: auth.administrators.clone(),
        policy_engine: super::service_settings::policy_engine(),
        arn_prefix: format!("arn:aws:sagemaker:{}:{}:", config.sagemaker.region, config.sagemaker.account_id),
        audit_log: auth.audit_log.clone(),
    })
}

/// The configured names, that of the machine, and those that the process listens on.
fn allowed_hosts(config: &Config) -> AllowedHosts {
    let addresses = [
        &config.router.listen,
        #[cfg(feature = "offline")]
        &config.query.listen,
        &config.metrics.listen,
    ];
    let own = addresses.into_iter().filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    let patterns = config.auth.allowed_hosts.iter().cloned().chain(own).chain([hostname()]).collect();
    AllowedHosts { patterns, private_names: config.auth.insecure }
}

/// Creates a file that does not exist, and prints the administrator's key.
fn key_source(reference: &SecretRef) -> anyhow::Result<KeySource> {
    let SecretRef::File(path) = reference else {
        return Ok(KeySource::Text(reference.resolve().map_err(Error::invalid)?));
    };
    let key = AccessKey::generate(ADMIN, &[])?;
    if key_file::create(path, &key)
        .with_context(|| format!("{} does not exist, and cannot be created", path.display()))?
    {
        let (path, exports) = (path.display(), key_file::exports(&key));
        writeln!(std::io::stdout(), "Created {path}. The administrator's key is shown only this once:\n{exports}")?;
    }
    Ok(KeySource::File(path.clone()))
}
