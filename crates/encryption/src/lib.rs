//! Envelope encryption of stored data, with ring's AES-256-GCM (`docs/internals/adr/0053-encryption.md`).
//!
//! A data directory and a backup each have a random *data key*, which is stored only as a [`WrappedKey`]. The operator's
//! [`WrappingKeys`] turn that into a [`Cipher`], which encrypts single messages, or the [`blocks`] of a file.

pub mod blocks;
mod cipher;
#[cfg(test)]
mod tests;
mod wrapping;

use std::io;
use std::path::PathBuf;

pub use cipher::Cipher;
pub use wrapping::{KeyService, KeyServiceCall, WrappedKey, WrappingKeys};

/// Why a data key cannot be wrapped or unwrapped. The data itself may be intact, so no caller treats this as damage.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process lacks the wrapping key.
    #[error(
        "the data is encrypted, and neither encryption.key_file nor encryption.kms_key_id has its key: needed_key={0}"
    )]
    Missing(String),
    /// The key file cannot be used.
    #[error("read encryption.key_file: path={}", .0.display())]
    KeyFile(PathBuf, #[source] io::Error),
    /// The key service refuses, or does not respond.
    #[error("call AWS KMS: {reason}: key={key}")]
    Service {
        /// The wrapping key.
        key: String,
        /// What has failed.
        reason: String,
    },
    /// The wrapping key does not give the data key.
    #[error("the data key cannot be unwrapped: wrapping_key={0}")]
    Unwrap(String),
}
