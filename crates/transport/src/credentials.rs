//! The credentials of a client, and gRPC channels that present them: TLS, and the header `Authorization`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use granary_runtime::Runtime;
use granary_tls::Tls;
use granary_types::Error;
use http::header::{AUTHORIZATION, HeaderValue};
use http::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::transport::{self, Endpoint};
use tower::Service;

use crate::failover;

/// How long a token from a file is used before the file is read again.
const TOKEN_REREAD_INTERVAL: Duration = Duration::from_secs(5);

/// An invalid address.
#[derive(Debug, thiserror::Error)]
#[error("address is invalid: address={address:?} {reason}")]
pub struct InvalidAddress {
    /// The address.
    pub address: String,
    /// What is wrong with it.
    pub reason: String,
}

/// The source of the header `Authorization`, which is asked for each call. Cheap to clone.
#[derive(Clone)]
pub struct Authorization(Arc<dyn Fn() -> Option<HeaderValue> + Send + Sync>);

impl Authorization {
    /// Sends an access key.
    pub fn access_key(id: &str, secret: &str) -> Self {
        let value = basic(id, secret);
        Self(Arc::new(move || value.clone()))
    }

    /// Sends the id and the secret that `current` returns at the time of a call.
    pub fn rotating_key(current: impl Fn() -> Option<(String, String)> + Send + Sync + 'static) -> Self {
        Self(Arc::new(move || current().and_then(|(id, secret)| basic(&id, &secret))))
    }

    /// Sends a token.
    ///
    /// # Errors
    /// `Invalid` for a text that a header cannot have.
    pub fn token(token: &str) -> Result<Self, Error> {
        let value = bearer(token)?;
        Ok(Self(Arc::new(move || Some(value.clone()))))
    }

    /// Sends the token in a file, which may be replaced at any time.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be read now. Later the last token is used in that case.
    pub fn token_file(runtime: &Runtime, file: PathBuf) -> Result<Self, Error> {
        let read = |file: &Path| match std::fs::read_to_string(file) {
            Ok(token) => bearer(&token),
            Err(error) => Err(Error::invalid(format!("read {}: {error}", file.display()))),
        };
        let (last, runtime) = (Mutex::new((read(&file)?, runtime.instant())), runtime.clone());
        Ok(Self(Arc::new(move || {
            let (value, read_at) = &mut *last.lock();
            if runtime.instant() >= *read_at + TOKEN_REREAD_INTERVAL {
                (*value, *read_at) = (read(&file).unwrap_or_else(|_| value.clone()), runtime.instant());
            }
            Some(value.clone())
        })))
    }

    /// Reads `GRANARY_ACCESS_KEY_ID` with `GRANARY_SECRET_ACCESS_KEY`, `GRANARY_TOKEN` or `GRANARY_TOKEN_FILE`.
    ///
    /// # Errors
    /// `Invalid` if more than one of the three is set, or only half of a key.
    pub fn from_environment(runtime: &Runtime) -> Result<Option<Self>, Error> {
        let key = variable_pair("GRANARY_ACCESS_KEY_ID", "GRANARY_SECRET_ACCESS_KEY")?;
        match (key, variable("GRANARY_TOKEN"), variable("GRANARY_TOKEN_FILE")) {
            (None, None, None) => Ok(None),
            (Some((id, secret)), None, None) => Ok(Some(Self::access_key(&id, &secret))),
            (None, Some(token), None) => Self::token(&token).map(Some),
            (None, None, Some(file)) => Self::token_file(runtime, file.into()).map(Some),
            _ => Err(Error::invalid("set only one of GRANARY_ACCESS_KEY_ID, GRANARY_TOKEN and GRANARY_TOKEN_FILE")),
        }
    }
}

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authorization")
    }
}

fn basic(id: &str, secret: &str) -> Option<HeaderValue> {
    format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))).parse().ok()
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    format!("Bearer {}", token.trim()).parse().map_err(|_| Error::invalid("the token has characters that no token has"))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn variable_pair(first: &str, second: &str) -> Result<Option<(String, String)>, Error> {
    match (variable(first), variable(second)) {
        (Some(_), None) | (None, Some(_)) => Err(Error::invalid(format!("set both {first} and {second}, or neither"))),
        (first, second) => Ok(first.zip(second)),
    }
}

/// The files in `GRANARY_CA_FILE`, `GRANARY_CERT_FILE` and `GRANARY_KEY_FILE`.
///
/// # Errors
/// `Invalid` for a certificate without its key, or the reverse.
pub fn tls_from_environment() -> Result<granary_tls::Settings, Error> {
    let identity =
        variable_pair("GRANARY_CERT_FILE", "GRANARY_KEY_FILE")?.map(|(chain, key)| (chain.into(), key.into()));
    Ok(granary_tls::Settings { identity, ca: variable("GRANARY_CA_FILE").map(Into::into), ..Default::default() })
}

/// How a client proves who it is, and whom it trusts. By default it is anonymous, and uses plain text.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    /// If set, it is used whatever the scheme of an address is.
    pub tls: Option<Tls>,
    /// An access key or a token.
    pub authorization: Option<Authorization>,
}

impl Credentials {
    /// A channel to `address`, which is `host:port`, optionally with a scheme. It connects on first use.
    ///
    /// # Errors
    /// If the address is invalid, or asks for TLS and there is none.
    pub fn channel(
        &self,
        address: &str,
        configure: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<GrpcChannel, InvalidAddress> {
        let endpoint = configure(self.endpoint(address)?.tcp_nodelay(true));
        let channel = match self.tls.clone() {
            None => endpoint.connect_lazy(),
            Some(tls) => endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                let (tls, host, port) = (tls.clone(), host_of(&uri), uri.port_u16().unwrap_or(443));
                Box::pin(async move { tls.connect(&host, port).await.map(TokioIo::new) })
            })),
        };
        Ok(GrpcChannel { channel, authorization: self.authorization.clone() })
    }

    /// As [`Self::channel`], for an address with several routers behind it. While an attempt to connect hangs, another
    /// starts every 300 ms. A connection to a machine that is gone breaks after about `dead_after`.
    ///
    /// # Errors
    /// As [`Self::channel`].
    pub fn failover_channel(
        &self,
        address: &str,
        dead_after: Duration,
        configure: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<GrpcChannel, InvalidAddress> {
        let endpoint = configure(self.endpoint(address)?);
        let channel = match self.tls.clone() {
            None => endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                Box::pin(async move {
                    failover::connect(host_of(&uri), uri.port_u16().unwrap_or(80), dead_after).await.map(TokioIo::new)
                })
            })),
            Some(tls) => endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                let (tls, host) = (tls.clone(), host_of(&uri));
                let open = move || failover::connect(host_of(&uri), uri.port_u16().unwrap_or(443), dead_after);
                Box::pin(async move { tls.connect_over(&host, open).await.map(TokioIo::new) })
            })),
        };
        Ok(GrpcChannel { channel, authorization: self.authorization.clone() })
    }

    fn endpoint(&self, address: &str) -> Result<Endpoint, InvalidAddress> {
        let invalid = |reason: String| InvalidAddress { address: address.to_owned(), reason };
        let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
        if !(scheme == "http" || scheme == "https" && self.tls.is_some()) {
            return Err(invalid("the scheme must be http, or https with credentials that have TLS".to_owned()));
        }
        // tonic knows nothing of the TLS below it.
        let endpoint = Endpoint::from_shared(format!("http://{rest}")).map_err(|error| invalid(error.to_string()))?;
        if self.tls.is_none() {
            return Ok(endpoint);
        }
        Ok(endpoint.origin(format!("https://{rest}").parse::<Uri>().map_err(|error| invalid(error.to_string()))?))
    }
}

fn host_of(uri: &Uri) -> String {
    uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

/// One HTTP/2 connection that presents credentials. Cheap to clone; clones share the connection.
#[derive(Debug, Clone)]
pub struct GrpcChannel {
    channel: transport::Channel,
    authorization: Option<Authorization>,
}

impl GrpcChannel {
    /// The same connection without the key or token, for libraries that take tonic's type.
    pub fn without_authorization(self) -> transport::Channel {
        self.channel
    }
}

impl Service<Request<Body>> for GrpcChannel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = transport::channel::ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(value) = self.authorization.as_ref().and_then(|source| source.0()) {
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        self.channel.call(request)
    }
}
