//! The settings and credentials that AWS's own tools would use: profiles, SSO, web identities and the roles of machines.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_config::Region;
use aws_config::default_provider::credentials::DefaultCredentialsChain;
use aws_config::meta::region::ProvideRegion;
use aws_config::profile::ProfileFileRegionProvider;
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use futures::executor::block_on;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::{CredentialProvider, Error, Result};
use tokio::sync::Mutex;

/// Credentials are fetched again so long before they expire.
const EXPIRY_MARGIN: Duration = Duration::from_mins(5);
const DEFAULT_REGION: &str = "us-east-1";

/// Fills in the region, the endpoint and the credentials that `builder` lacks. Reads only AWS's configuration files.
pub fn with_aws_defaults(mut builder: AmazonS3Builder) -> AmazonS3Builder {
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region).map(Region::new);
    let region = region.or_else(|| block_on(ProfileFileRegionProvider::new().region()));
    let region = region.unwrap_or(Region::from_static(DEFAULT_REGION));
    if builder.get_config_value(&AmazonS3ConfigKey::Endpoint).is_none()
        && let Some(url) =
            block_on(aws_config::from_env().region(region.clone()).no_credentials().load()).endpoint_url()
    {
        builder = builder.with_endpoint(url).with_allow_http(url.starts_with("http://"));
    }
    builder = builder.with_region(region.as_ref());
    if builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_some() {
        return builder;
    }
    builder.with_credentials(Arc::new(CredentialChain { region, last: Mutex::default() }))
}

#[derive(Debug)]
struct CredentialChain {
    region: Region,
    last: Mutex<Option<Credentials>>,
}

#[async_trait]
impl CredentialProvider for CredentialChain {
    type Credential = AwsCredential;

    #[expect(clippy::disallowed_methods, reason = "AWS's credentials expire in real time")]
    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        let mut last = self.last.lock().await;
        let is_fresh = |it: &Credentials| it.expiry().is_none_or(|end| end > SystemTime::now() + EXPIRY_MARGIN);
        let credentials = match last.clone().filter(is_fresh) {
            Some(credentials) => credentials,
            None => {
                let chain = Box::pin(DefaultCredentialsChain::builder().region(self.region.clone()).build()).await;
                let found = chain.provide_credentials().await;
                last.insert(found.map_err(|error| Error::Generic { store: "S3", source: error.into() })?).clone()
            }
        };
        Ok(Arc::new(AwsCredential {
            key_id: credentials.access_key_id().to_owned(),
            secret_key: credentials.secret_access_key().to_owned(),
            token: credentials.session_token().map(str::to_owned),
        }))
    }
}
