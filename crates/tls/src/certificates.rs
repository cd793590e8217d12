//! One generation of certificate, key and roots, as rustls' configurations.
//!
//! Each generation has its own session cache, so a session cannot be resumed after its root was removed.

use std::path::Path;
use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig, Side};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::settings::{Error, Settings};

/// Who a verified certificate belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerIdentity {
    /// One of Granary's processes.
    ClusterPeer,
    /// A workload.
    Spiffe {
        /// Its `spiffe://` name.
        name: Arc<str>,
        /// When its certificate expires, in milliseconds since the Unix epoch.
        expires_at_ms: u64,
    },
}

impl PeerIdentity {
    /// The peer name must be there as it is: a wildcard does not make a certificate Granary's.
    pub(crate) fn of(certificate: &[u8], peer_name: Option<&str>) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(certificate).ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        if peer_name.is_some_and(|peer_name| names.contains(&GeneralName::DNSName(peer_name))) {
            return Some(Self::ClusterPeer);
        }
        let mut uris = names.iter().filter_map(|name| if let GeneralName::URI(uri) = name { Some(*uri) } else { None });
        let expires_at_ms = (u64::try_from(certificate.validity().not_after.timestamp()).ok()? + 1) * 1_000;
        match (uris.next(), uris.next()) {
            // SPIFFE allows exactly one.
            (Some(uri), None) if uri.starts_with("spiffe://") => Some(Self::Spiffe { name: uri.into(), expires_at_ms }),
            _ => None,
        }
    }
}

/// The contents of the files.
#[derive(PartialEq, Eq)]
pub(crate) struct Files {
    identity: Option<(Vec<u8>, Vec<u8>)>,
    ca: Option<Vec<u8>>,
}

impl Files {
    pub(crate) fn read(settings: &Settings) -> Result<Self, Error> {
        let read = |path: &Path| std::fs::read(path).map_err(|cause| Error::Read { path: path.to_owned(), cause });
        let identity = settings.identity.as_ref().map(|(chain, key)| Ok((read(chain)?, read(key)?))).transpose()?;
        Ok(Self { identity, ca: settings.ca.as_deref().map(read).transpose()? })
    }
}

#[derive(Debug)]
pub(crate) struct Certificates {
    pub(crate) client: Arc<ClientConfig>,
    /// `None` without a certificate.
    pub(crate) server: Option<Arc<ServerConfig>>,
    chain: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    /// When the first certificate of the chain and the first root expire, in seconds since the Unix epoch.
    pub(crate) expiry: [(&'static str, Option<i64>); 2],
}

impl Certificates {
    pub(crate) fn new(files: &Files) -> Result<Self, Error> {
        // The binary has two providers, so rustls cannot choose one itself.
        let provider = Arc::new(default_provider());
        let listed = match &files.ca {
            Some(pem) => parse_certificates(pem).ok_or(Error::Malformed("root certificate"))?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let (mut roots, roots_expiry) = (RootCertStore::empty(), first_expiry(&listed));
        roots.add_parsable_certificates(listed);
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let client_verifier =
            verifier.allow_unauthenticated().build().map_err(|_| Error::Malformed("root certificate"))?;
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let client = client.expect("ring supports them").with_root_certificates(Arc::clone(&roots));
        let (mut client, server, chain) = match &files.identity {
            None => (client.with_no_client_auth(), None, Vec::new()),
            Some((chain, key)) => {
                let chain = parse_certificates(chain).ok_or(Error::Malformed("certificate"))?;
                let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| Error::Malformed("private key"))?;
                let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
                let server =
                    server.expect("ring supports them").with_client_cert_verifier(Arc::clone(&client_verifier));
                let mut server = server.with_single_cert(chain.clone(), key.clone_key()).map_err(Error::Key)?;
                server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
                (client.with_client_auth_cert(chain.clone(), key).map_err(Error::Key)?, Some(Arc::new(server)), chain)
            }
        };
        client.alpn_protocols = vec![b"h2".to_vec()];
        let expiry = [("certificate", first_expiry(&chain)), ("ca", roots_expiry)];
        Ok(Self { client: Arc::new(client), server, chain, roots, client_verifier, expiry })
    }

    /// Checks that other processes with the same files would accept this one, as a client and as a server.
    pub(crate) fn check_own(&self, peer_name: &str, now: UnixTime) -> Result<(), Error> {
        for side in [Side::Client, Side::Server] {
            self.verify(&self.chain, side, now).map_err(Error::Untrusted)?;
        }
        match PeerIdentity::of(&self.chain[0], Some(peer_name)) {
            Some(PeerIdentity::ClusterPeer) => Ok(()),
            _ => Err(Error::PeerName(peer_name.to_owned())),
        }
    }

    /// Verifies that the chain of a client or a server leads to one of the roots.
    pub(crate) fn verify(&self, chain: &[CertificateDer<'_>], side: Side, at: UnixTime) -> Result<(), rustls::Error> {
        let (own, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        if side == Side::Client {
            return self.client_verifier.verify_client_cert(own, intermediates, at).map(drop);
        }
        let algorithms = self.client.crypto_provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(own)?,
            &self.roots,
            intermediates,
            at,
            algorithms,
        )
    }
}

fn parse_certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok().filter(|parsed| !parsed.is_empty())
}

fn first_expiry(certificates: &[CertificateDer<'_>]) -> Option<i64> {
    certificates.iter().filter_map(|it| Some(parse_x509_certificate(it).ok()?.1.validity().not_after.timestamp())).min()
}
