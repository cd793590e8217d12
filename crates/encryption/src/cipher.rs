//! Authenticated encryption of messages with a data key.
//!
//! A message is its ciphertext, the tag (16 bytes), a salt (16 bytes) and a counter (u32 BE). Its key is the HKDF of the
//! data key and the salt, and its nonce is the counter. Salts are random, and no stored salt is used to encrypt again. So
//! no crash, truncation or copy of a directory can repeat a nonce.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::{Mutex, RwLock};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{hkdf, hmac};

pub(crate) type Key = [u8; 32];
type Salt = [u8; 16];

/// A session key encrypts far less than the limits of AES-GCM allow. Each message counts with its overhead, so the counter
/// stays below 2^30.
const SESSION_BYTES_MAX: u64 = 32 << 30;
/// A key takes about 0.6 KiB.
const CACHED_KEYS_MAX: usize = 1_024;

/// A data key in use. Cheap to clone. Two ciphers are equal if their keys are.
#[derive(Clone)]
pub struct Cipher(Arc<Inner>);

struct Inner {
    key: Key,
    id: u64,
    secret: hkdf::Prk,
    hash_key: hmac::Key,
    session: Mutex<Session>,
    cached_keys: RwLock<BTreeMap<Salt, Arc<LessSafeKey>>>,
}

#[derive(Clone, Copy)]
struct Session {
    salt: Salt,
    messages: u32,
    bytes: u64,
}

impl Session {
    fn new() -> Self {
        Self { salt: random(), messages: 0, bytes: 0 }
    }
}

impl Cipher {
    /// How many bytes longer a message gets.
    pub const OVERHEAD: usize = 16 + size_of::<Salt>() + size_of::<u32>();

    /// A cipher with a new key. Unless the key is wrapped and stored, its data is lost with the last clone.
    pub fn random() -> Self {
        Self::new(random())
    }

    pub(crate) fn new(key: Key) -> Self {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"granary 1").extract(&key);
        let derive =
            |purpose: &[u8]| hmac::Key::from(secret.expand(&[purpose], hmac::HMAC_SHA256).expect("a short key"));
        let (id, hash_key) = (u64::from_be_bytes(short_hmac(&derive(b"id"), b"")), derive(b"hash"));
        Self(Arc::new(Inner {
            key,
            id,
            secret,
            hash_key,
            session: Mutex::new(Session::new()),
            cached_keys: RwLock::default(),
        }))
    }

    pub(crate) fn key(&self) -> &Key {
        &self.0.key
    }

    /// A fingerprint of the key, which is no secret.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// A hash that only the holders of the key can compute: the first half of an HMAC-SHA256.
    pub fn keyed_hash(&self, bytes: &[u8]) -> [u8; 16] {
        short_hmac(&self.0.hash_key, bytes)
    }

    /// Replaces the bytes from `start` on by their message. `context` says where the message belongs, and is needed to decrypt.
    pub fn encrypt(&self, context: &[u8], buffer: &mut Vec<u8>, start: usize) {
        let Session { salt, messages, .. } = self.count_message(buffer.len() - start);
        let (key, counter) = (self.session_key(&salt), messages.to_be_bytes());
        let tag = key.seal_in_place_separate_tag(nonce(counter), Aad::from(context), &mut buffer[start..]);
        buffer.reserve(Self::OVERHEAD);
        buffer.extend_from_slice(tag.expect("a message is far below 64 GiB").as_ref());
        buffer.extend_from_slice(&salt);
        buffer.extend_from_slice(&counter);
    }

    /// The content of a message.
    ///
    /// # Errors
    /// `InvalidData` if the message was changed, or has another key or context.
    pub fn decrypt(&self, context: &[u8], mut message: Vec<u8>) -> io::Result<Vec<u8>> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "encrypted data fails its authentication");
        let (rest, counter) = message.split_last_chunk_mut::<4>().ok_or_else(damaged)?;
        let (sealed, salt) = rest.split_last_chunk_mut::<16>().ok_or_else(damaged)?;
        let opened = self.session_key(salt).open_in_place(nonce(*counter), Aad::from(context), sealed);
        let len = opened.map_err(|_| damaged())?.len();
        message.truncate(len);
        Ok(message)
    }

    fn count_message(&self, len: usize) -> Session {
        let mut session = self.0.session.lock();
        if session.bytes >= SESSION_BYTES_MAX {
            *session = Session::new();
        }
        session.messages += 1;
        session.bytes += (len + Self::OVERHEAD) as u64;
        *session
    }

    fn session_key(&self, salt: &Salt) -> Arc<LessSafeKey> {
        if let Some(key) = self.0.cached_keys.read().get(salt) {
            return Arc::clone(key);
        }
        let purpose: [&[u8]; 2] = [b"session", salt];
        let key = Arc::new(LessSafeKey::new(self.0.secret.expand(&purpose, &AES_256_GCM).expect("a short key").into()));
        let mut cached = self.0.cached_keys.write();
        if cached.len() >= CACHED_KEYS_MAX {
            cached.clear();
        }
        cached.insert(*salt, Arc::clone(&key));
        key
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cipher({:016x})", self.id())
    }
}

impl PartialEq for Cipher {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Cipher {}

fn nonce(counter: [u8; 4]) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 4..].copy_from_slice(&counter);
    Nonce::assume_unique_for_key(nonce)
}

fn short_hmac<const N: usize>(key: &hmac::Key, bytes: &[u8]) -> [u8; N] {
    *hmac::sign(key, bytes).as_ref().first_chunk().expect("at most 32 bytes")
}

/// Not from a `Runtime`, whose numbers can be repeated.
fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system has random numbers");
    bytes
}
