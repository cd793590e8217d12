//! Encrypts a visitor's token for the session cookie, so that no other API accepts what the cookie contains.
//!
//! Browsers send a cookie to every port of a host, and so to other programs. Only the signature of the token is
//! encrypted, which keeps the cookie small. The key is in the warehouse, so all query services share it. It gives no
//! access by itself: the token is verified for every request.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use granary_query::GuardedQueryService;
use granary_types::{Error, ErrorKind};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::OnceCell;

/// The name of the key among Granary's own objects.
const KEY_OBJECT: &str = "console-cookie-key";

/// Seals and opens tokens. Reads or creates the key when it is first needed.
pub(crate) struct TokenSeal {
    query: GuardedQueryService,
    key: OnceCell<LessSafeKey>,
}

impl TokenSeal {
    pub(crate) fn new(query: GuardedQueryService) -> Self {
        Self { query, key: OnceCell::new() }
    }

    /// The token with the part after its last dot encrypted.
    pub(crate) async fn seal(&self, token: &str) -> Result<String, Error> {
        let (claims, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (nonce, mut sealed) = (random::<NONCE_LEN>()?, signature.as_bytes().to_vec());
        let key = self.key().await?;
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(claims), &mut sealed)
            .map_err(|_| malformed())?;
        Ok(format!("{claims}.{}", URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat())))
    }

    /// The token that [`Self::seal`] was given.
    pub(crate) async fn open(&self, sealed: &str) -> Result<String, Error> {
        let key = self.key().await?;
        let opened = || {
            let (claims, sealed) = sealed.rsplit_once('.')?;
            let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
            let (nonce, sealed) = bytes.split_first_chunk_mut()?;
            let signature = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(claims), sealed).ok()?;
            Some(format!("{claims}.{}", str::from_utf8(signature).ok()?))
        };
        opened().ok_or_else(|| Error::new(ErrorKind::Forbidden, "the session has ended"))
    }

    async fn key(&self) -> Result<&LessSafeKey, Error> {
        let read = async || {
            let bytes = self.query.create_once(KEY_OBJECT, random::<32>()?.to_vec()).await?;
            let damaged =
                |_| Error::new(ErrorKind::Corrupt, format!("delete the damaged object _granary/{KEY_OBJECT}"));
            UnboundKey::new(&AES_256_GCM, &bytes).map(LessSafeKey::new).map_err(damaged)
        };
        self.key.get_or_try_init(read).await
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Error::new(ErrorKind::Internal, "there are no random numbers"))?;
    Ok(bytes)
}

fn malformed() -> Error {
    Error::new(ErrorKind::Forbidden, "the token is malformed")
}
