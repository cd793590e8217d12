//! Clients of an S3 bucket that have it encrypt what they write with a key of AWS KMS (SSE-KMS).
//!
//! `object_store` fixes the key when a client is built, so each key needs a client. They all share one connection pool
//! and the bucket's credentials: a client is only its configuration, and needs no cache.

use std::sync::{Arc, OnceLock};

use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientOptions, ObjectStore, Result};

use super::long_transfers::LongTransfers;

/// Builds the client for a key.
pub(super) struct KmsClients(AmazonS3Builder);

impl KmsClients {
    /// `builder` has the options with which `bucket` was built.
    pub(super) fn new(builder: AmazonS3Builder, bucket: &AmazonS3) -> Self {
        Self(builder.with_credentials(Arc::clone(bucket.credentials())).with_http_connector(SharedPool::default()))
    }

    /// A client that names `key` in each put and multipart upload. Makes no request.
    ///
    /// # Errors
    /// If the key cannot be the value of a header.
    pub(super) fn client(&self, key: &str) -> Result<Arc<dyn ObjectStore>> {
        Ok(LongTransfers::over(self.0.clone().with_sse_kms_encryption(key).build()?))
    }
}

/// Gives every client the same HTTP client.
#[derive(Debug, Default)]
struct SharedPool(OnceLock<HttpClient>);

impl HttpConnector for SharedPool {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        if let Some(client) = self.0.get() {
            return Ok(client.clone());
        }
        let client = ReqwestConnector::default().connect(options)?;
        Ok(self.0.get_or_init(|| client).clone())
    }
}
