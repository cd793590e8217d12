//! Finds the credentials of the client commands: in the environment, or else in the configuration of a process.

use granary_auth::AccessKeys;
use granary_runtime::Runtime;
use granary_server::config::Config;
use granary_tls::{Settings, Tls};
use granary_transport::{Authorization, Credentials, tls_from_environment};
use granary_types::Error;

/// The credentials for `endpoint`, and those for the nodes, whose certificates are verified by the peer name.
///
/// # Errors
/// `Invalid` for variables that contradict each other, and for files that cannot be used.
pub(super) fn load(endpoint: &str, config: &Config, runtime: &Runtime) -> Result<[Credentials; 2], Error> {
    let (mut authorization, mut files) = (Authorization::from_environment(runtime)?, tls_from_environment()?);
    let is_process = authorization.is_none() && files.identity.is_none();
    if let Some(process) = config.tls.settings() {
        let identity = if is_process { process.identity.clone() } else { files.identity };
        files = Settings { identity, ca: files.ca.or_else(|| process.ca.clone()), ..process };
    }
    if is_process && !config.tls.is_required() {
        authorization = cluster_key(config);
    }
    let is_https = endpoint.starts_with("https://");
    let for_nodes = Settings { peer_name: Some(config.tls.peer_name.clone()), ..files.clone() };
    let credentials = |has_tls: bool, settings| {
        let tls = has_tls.then(|| Tls::client(runtime, settings)).transpose();
        let tls = tls.map_err(|error| Error::invalid(format!("tls: {error}")))?;
        Ok::<_, Error>(Credentials { tls, authorization: authorization.clone() })
    };
    Ok([credentials(is_https, files)?, credentials(is_https || for_nodes.ca.is_some(), for_nodes)?])
}

/// A user who cannot read the keys is anonymous, and the server says what is missing.
fn cluster_key(config: &Config) -> Option<Authorization> {
    let keys = AccessKeys::parse(&config.auth.access_keys.as_ref()?.resolve().ok()?).ok()?;
    keys.cluster_key().map(|key| Authorization::access_key(&key.id, &key.secret))
}
