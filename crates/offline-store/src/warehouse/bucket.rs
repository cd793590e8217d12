//! Opens buckets of S3, Google Cloud Storage and Azure as object stores, with their options and retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, Error, ObjectStore, ObjectStoreScheme, Result, RetryConfig};
use url::Url;

use super::aws_settings::with_aws_defaults;
use super::kms::KmsClients;
use super::long_transfers::LongTransfers;

/// The prefixes of environment variables that configure a bucket. The object store itself accepts shorter names, but a
/// `TOKEN` or `BUCKET` in the environment may mean something else.
const PREFIXES: [&str; 3] = ["aws_", "google_", "azure_"];

/// The clients of a bucket.
pub(super) struct Bucket {
    pub(super) store: Arc<dyn ObjectStore>,
    /// Only S3 has them.
    pub(super) kms: Option<KmsClients>,
}

/// Opens the bucket of any `s3://`, `gs://` or `az://` URL, with the environment and `options` as for a warehouse.
///
/// # Errors
/// If the URL or an option is invalid.
pub fn open_bucket(url: &Url, options: BTreeMap<String, String>) -> Result<Arc<dyn ObjectStore>> {
    open(url, options).map(|bucket| bucket.store)
}

/// Opens the bucket at `url`. Makes no request.
///
/// # Errors
/// If the URL or an option is invalid.
pub(super) fn open(url: &Url, options: BTreeMap<String, String>) -> Result<Bucket> {
    let environment = std::env::vars().map(|(key, value)| (key.to_ascii_lowercase(), value));
    let environment = environment.filter(|(key, _)| PREFIXES.iter().any(|prefix| key.starts_with(prefix)));
    let options: Vec<(String, String)> = environment.chain(options).collect();
    macro_rules! configured {
        ($builder:ty) => {
            options
                .into_iter()
                .fold(<$builder>::new().with_url(url.as_str()), |builder, (key, value)| match key.parse() {
                    Ok(key) => builder.with_config(key, value),
                    Err(_) => builder,
                })
                .with_retry(retry())
        };
    }
    let without_kms = |store: Arc<dyn ObjectStore>| Bucket { store, kms: None };
    Ok(match ObjectStoreScheme::parse(url)?.0 {
        ObjectStoreScheme::AmazonS3 => {
            let builder = with_aws_defaults(configured!(AmazonS3Builder));
            let store = builder.clone().build()?;
            Bucket { kms: Some(KmsClients::new(builder, &store)), store: LongTransfers::over(store) }
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            without_kms(LongTransfers::over(configured!(GoogleCloudStorageBuilder).build()?))
        }
        ObjectStoreScheme::MicrosoftAzure => {
            without_kms(LongTransfers::over(configured!(MicrosoftAzureBuilder).build()?))
        }
        _ => return Err(Error::NotSupported { source: "neither a directory nor a bucket that is known".into() }),
    })
}

/// Retries cover short failures only. The log, the metrics and `granary status` then report an outage within seconds,
/// and the compactor starts its round again.
fn retry() -> RetryConfig {
    let backoff =
        BackoffConfig { init_backoff: Duration::from_millis(100), max_backoff: Duration::from_secs(2), base: 2.0 };
    RetryConfig { backoff, max_retries: 4, retry_timeout: Duration::from_secs(20) }
}
