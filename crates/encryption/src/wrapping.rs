//! Wrapping keys: the operator's keys, in a file or in AWS KMS, which encrypt only data keys.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, fs, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use crate::{Cipher, Error};

const FILE_PREFIX: &str = "file:";
const CONTEXT: &[u8] = b"data key";

/// The wrapping keys of a process. The default has none, and so does not encrypt.
#[derive(Debug, Clone, Default)]
pub struct WrappingKeys {
    /// A file with a key on each line, which is read at each use. The first key wraps, and all keys unwrap.
    pub key_file: Option<PathBuf>,
    /// The key of `service` that wraps in place of the file's first key.
    pub service_key: Option<String>,
    /// Unwraps with whichever of its keys has wrapped.
    pub service: Option<Arc<dyn KeyService>>,
}

/// A data key as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// `file:` and a fingerprint, or the ARN of a KMS key.
    pub wrapping_key: String,
    /// In base64.
    pub ciphertext: String,
}

/// A running call of a [`KeyService`].
pub type KeyServiceCall<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// A service that keeps wrapping keys to itself. Data keys are in base64.
pub trait KeyService: fmt::Debug + Send + Sync {
    /// Wraps a data key. The result names the key itself, also if `key` is an alias.
    fn encrypt<'a>(&'a self, key: &'a str, data_key: String) -> KeyServiceCall<'a, WrappedKey>;

    /// Unwraps a data key.
    fn decrypt<'a>(&'a self, wrapped: &'a WrappedKey) -> KeyServiceCall<'a, String>;
}

impl WrappingKeys {
    /// Whether the process encrypts.
    pub fn is_configured(&self) -> bool {
        self.key_file.is_some() || self.service_key.is_some()
    }

    /// Wraps a data key with the current key, and proves that the process can unwrap the result.
    ///
    /// # Errors
    /// If the current key cannot be used in both directions.
    pub async fn wrap_key(&self, cipher: &Cipher) -> Result<WrappedKey, Error> {
        let wrapped = if let (Some(service), Some(key)) = (&self.service, &self.service_key) {
            service.encrypt(key, BASE64_STANDARD.encode(cipher.key())).await?
        } else {
            let key = self.file_keys()?.into_iter().next().ok_or_else(|| Error::Missing("any".to_owned()))?;
            let mut message = cipher.key().to_vec();
            key.encrypt(CONTEXT, &mut message, 0);
            WrappedKey { wrapping_key: name_of(&key), ciphertext: BASE64_STANDARD.encode(message) }
        };
        if self.unwrap_key(&wrapped).await? == *cipher { Ok(wrapped) } else { Err(Error::Unwrap(wrapped.wrapping_key)) }
    }

    /// Unwraps a data key.
    ///
    /// # Errors
    /// If the process lacks the wrapping key, or may not use that key.
    pub async fn unwrap_key(&self, wrapped: &WrappedKey) -> Result<Cipher, Error> {
        let name = &wrapped.wrapping_key;
        let missing = || Error::Missing(name.clone());
        let cipher = if name.starts_with(FILE_PREFIX) {
            let key = self.file_keys()?.into_iter().find(|key| name_of(key) == *name).ok_or_else(missing)?;
            let message = BASE64_STANDARD.decode(&wrapped.ciphertext).unwrap_or_default();
            key.decrypt(CONTEXT, message).ok().and_then(|key| key.try_into().ok()).map(Cipher::new)
        } else {
            let service = self.service.as_ref().filter(|_| self.is_configured()).ok_or_else(missing)?;
            parse_key(&service.decrypt(wrapped).await?)
        };
        cipher.ok_or_else(|| Error::Unwrap(name.clone()))
    }

    /// Whether `name` is the name of a key in a file, and the process cannot read that key from its own file.
    pub fn lacks_file_key(&self, name: &str) -> bool {
        name.starts_with(FILE_PREFIX) && !self.file_keys().is_ok_and(|keys| keys.iter().any(|key| name_of(key) == name))
    }

    fn file_keys(&self) -> Result<Vec<Cipher>, Error> {
        let Some(path) = &self.key_file else { return Ok(Vec::new()) };
        let text = fs::read_to_string(path).map_err(|error| Error::KeyFile(path.clone(), error))?;
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(parse_key).collect::<Option<Vec<_>>>().filter(|keys| !keys.is_empty()).ok_or_else(|| {
            Error::KeyFile(
                path.clone(),
                io::Error::other("each line must be a key as `openssl rand -base64 32` prints it"),
            )
        })
    }
}

fn parse_key(text: &str) -> Option<Cipher> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok().map(Cipher::new)
}

fn name_of(key: &Cipher) -> String {
    format!("{FILE_PREFIX}{:016x}", key.id())
}
