//! The TLS configuration of a process or a client: loads and reloads its files, and makes handshakes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use granary_runtime::Runtime;
use prometheus::{GaugeVec, IntCounterVec, IntGauge, Opts, Registry};
use rustls::pki_types::{ServerName, UnixTime};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certificates::{Certificates, Files};
use crate::settings::{Error, Mode, Settings};
use crate::stream::Stream;

/// The first byte of a TLS connection. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
const NEEDS_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 34\r\n\r\nthis port needs TLS: use https://\n";
/// How much of a request without TLS is read, so that the client is not reset before it has the response.
const DISCARDED_BYTES_MAX: u64 = 64 << 10;

/// The certificate and the roots of a process or a client. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tls(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    runtime: Runtime,
    settings: Settings,
    /// Whether the certificate is that of one of Granary's processes.
    is_server: bool,
    certificates: watch::Sender<Arc<Certificates>>,
    expiry_days: GaugeVec,
    reload_failed: IntGauge,
    reload_error: watch::Sender<Option<String>>,
    connections: IntCounterVec,
}

impl Tls {
    /// Loads the files of one of Granary's processes, and keeps reloading them.
    ///
    /// # Errors
    /// When they cannot be used, or other processes with the same files would refuse this one.
    pub fn server(runtime: &Runtime, settings: Settings) -> Result<Self, Error> {
        Self::start(runtime, settings, true)
    }

    /// Loads the files of a client, and keeps reloading them.
    ///
    /// # Errors
    /// When they cannot be used.
    pub fn client(runtime: &Runtime, settings: Settings) -> Result<Self, Error> {
        Self::start(runtime, settings, false)
    }

    fn start(runtime: &Runtime, settings: Settings, is_server: bool) -> Result<Self, Error> {
        let files = Files::read(&settings)?;
        let certificates = watch::Sender::new(Arc::new(Certificates::new(&files)?));
        let expiry =
            Opts::new("granary_tls_certificate_expiry_days", "Days until the first certificate in a file expires");
        let connections = Opts::new("granary_tls_connections_total", "Accepted connections: tls, plain or refused");
        let reload_failed = IntGauge::new("granary_tls_reload_failed", "1 while the files of TLS are refused");
        let tls = Self(Arc::new(Inner {
            runtime: runtime.clone(),
            settings,
            is_server,
            certificates,
            expiry_days: GaugeVec::new(expiry, &["file"]).expect("the name is valid"),
            reload_failed: reload_failed.expect("the name is valid"),
            reload_error: watch::Sender::new(None),
            connections: IntCounterVec::new(connections, &["result"]).expect("the name is valid"),
        }));
        tls.check(&tls.0.certificates.borrow())?;
        tls.report_expiry();
        runtime.spawn_until_shutdown("certificates", tls.clone().keep_reloading(files));
        Ok(tls)
    }

    /// Adds the metrics `granary_tls_*`.
    ///
    /// # Errors
    /// When the registry has them already.
    pub fn register_metrics(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.0.expiry_days.clone()))?;
        registry.register(Box::new(self.0.reload_failed.clone()))?;
        registry.register(Box::new(self.0.connections.clone()))
    }

    /// Why the files were refused when they were last read.
    pub fn reload_error(&self) -> Option<String> {
        self.0.reload_error.borrow().clone()
    }

    /// Whether a certificate of the process's own chain has expired.
    pub fn has_expired(&self) -> bool {
        let [(_, of_chain), _] = self.0.certificates.borrow().expiry;
        of_chain.is_some_and(|end| end < self.now().as_secs().cast_signed())
    }

    /// Opens a connection for HTTP/2. The caller sets the timeout.
    ///
    /// # Errors
    /// When the server cannot be reached, or its certificate is refused.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Stream> {
        let host = host.trim_matches(['[', ']']);
        let open = || async move {
            TcpStream::connect((host, port)).await.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp))
        };
        self.connect_over(host, open).await
    }

    /// As [`Self::connect`], over a connection from `open`. `host` has no brackets.
    ///
    /// # Errors
    /// That of `open`, and when the server's certificate is refused.
    pub async fn connect_over<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        host: &str,
        open: impl Fn() -> F,
    ) -> io::Result<Stream> {
        let peer_name = self.0.settings.peer_name.as_deref();
        let name = ServerName::try_from(peer_name.unwrap_or(host).to_owned()).map_err(io::Error::other)?;
        let mut certificates = self.0.certificates.subscribe();
        let connector = TlsConnector::from(Arc::clone(&certificates.borrow_and_update().client));
        match connector.connect(name, open().await?).await {
            Ok(stream) => Stream::encrypted(stream.into(), certificates, peer_name, self.now()),
            Err(error) if self.0.settings.mode == Mode::Permissive && !speaks_tls(&error) => {
                Stream::plain(open().await?)
            }
            Err(error) => Err(error),
        }
    }

    /// Makes the handshake of a new connection. The caller sets the timeout.
    pub(crate) async fn accept(&self, mut tcp: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        if tcp.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let count = |result| self.0.connections.with_label_values(&[result]).inc();
        if first[0] == HANDSHAKE_RECORD {
            let mut certificates = self.0.certificates.subscribe();
            let config = certificates.borrow_and_update().server.clone().ok_or(io::ErrorKind::Unsupported)?;
            let stream = TlsAcceptor::from(config).accept(tcp).await.inspect_err(|_| count("refused"))?;
            count("tls");
            return Stream::encrypted(stream.into(), certificates, self.0.settings.peer_name.as_deref(), self.now());
        }
        if self.0.settings.mode == Mode::Permissive {
            count("plain");
            return Stream::plain(tcp);
        }
        count("refused");
        tcp.write_all(NEEDS_TLS).await?;
        tcp.shutdown().await?;
        tokio::io::copy(&mut tokio::io::AsyncReadExt::take(tcp, DISCARDED_BYTES_MAX), &mut tokio::io::sink()).await?;
        Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS"))
    }

    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_nanos(self.0.runtime.now_nanos()))
    }

    fn check(&self, certificates: &Certificates) -> Result<(), Error> {
        let peer_name = self.0.settings.peer_name.as_deref().unwrap_or_default();
        if self.0.is_server { certificates.check_own(peer_name, self.now()) } else { Ok(()) }
    }

    /// Compares contents, because Kubernetes replaces the files of a secret by changing a link.
    async fn keep_reloading(self, mut installed: Files) {
        // It ends when this task has the last handle.
        while Arc::strong_count(&self.0) > 1 {
            self.0.runtime.sleep(self.0.settings.reload_interval).await;
            let settings = self.0.settings.clone();
            let Ok(files) = self.0.runtime.blocking(move || Files::read(&settings)).await else { continue };
            let reloaded = files.and_then(|files| {
                if files != installed {
                    let certificates = Certificates::new(&files)?;
                    self.check(&certificates)?;
                    self.0.certificates.send_replace(Arc::new(certificates));
                    installed = files;
                    tracing::info!("the TLS certificates were reloaded");
                }
                Ok(())
            });
            self.0.reload_error.send_replace(reloaded.as_ref().err().map(ToString::to_string));
            self.0.reload_failed.set(reloaded.is_err().into());
            if let Err(error) = reloaded {
                tracing::warn!(%error, "cannot reload the TLS certificates, the previous ones stay in use");
            }
            self.report_expiry();
        }
    }

    fn report_expiry(&self) {
        for (file, expires_at) in self.0.certificates.borrow().expiry {
            let Some(expires_at) = expires_at else { continue };
            let seconds = expires_at - self.now().as_secs().cast_signed();
            self.0.expiry_days.with_label_values(&[file]).set(seconds as f64 / 86_400.0);
        }
    }
}

/// Whether a handshake failed although the server has TLS, for example because of its certificate.
fn speaks_tls(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    cause.is_some_and(|cause| !matches!(cause, rustls::Error::InvalidMessage(_)))
}
