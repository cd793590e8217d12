//! A client of AWS KMS for its calls `Encrypt` and `Decrypt`. `object_store` finds the credentials and signs the requests.

use std::time::Duration;

use anyhow::Context;
use axum::http::{Request, StatusCode};
use granary_encryption::{Error, KeyService, KeyServiceCall, WrappedKey};
use granary_runtime::{Backoff, Runtime};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer};
use object_store::client::{HttpConnector, HttpRequestBody, ReqwestConnector};
use object_store::{ClientOptions, RetryConfig};
use serde_json::{Value, json};

const RETRIES_MAX: u32 = 3;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The client. It keeps no connection, because calls are rare.
#[derive(Debug)]
pub(super) struct Kms {
    pub(super) runtime: Runtime,
    pub(super) region: Option<String>,
    pub(super) endpoint: Option<String>,
}

impl KeyService for Kms {
    fn encrypt<'a>(&'a self, key: &'a str, data_key: String) -> KeyServiceCall<'a, WrappedKey> {
        Box::pin(async move {
            let response = self.call("Encrypt", key, json!({ "Plaintext": data_key })).await?;
            Ok(WrappedKey { wrapping_key: text(&response, "KeyId"), ciphertext: text(&response, "CiphertextBlob") })
        })
    }

    fn decrypt<'a>(&'a self, wrapped: &'a WrappedKey) -> KeyServiceCall<'a, String> {
        Box::pin(async move {
            let request = json!({ "CiphertextBlob": wrapped.ciphertext });
            Ok(text(&self.call("Decrypt", &wrapped.wrapping_key, request).await?, "Plaintext"))
        })
    }
}

impl Kms {
    async fn call(&self, action: &str, key: &str, mut request: Value) -> Result<Value, Error> {
        request["KeyId"] = key.into();
        request["EncryptionContext"] = json!({ "granary": "data-key" });
        let mut backoff = Backoff::new(Duration::from_millis(200), TIMEOUT);
        loop {
            let (reason, is_final) = match self.send(action, key, request.to_string()).await {
                Ok((StatusCode::OK, response)) => return Ok(response),
                Ok((status, response)) => {
                    let (kind, message) =
                        (text(&response, "__type"), text(&response, "message") + &text(&response, "Message"));
                    (format!("{status} {kind} {message}"), status.is_client_error() && !kind.contains("Throttling"))
                }
                Err(error) => (format!("{error:#}"), false),
            };
            if is_final || backoff.failures() >= RETRIES_MAX {
                return Err(Error::Service { key: key.to_owned(), reason: format!("{action}: {}", reason.trim_end()) });
            }
            self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
        }
    }

    async fn send(&self, action: &str, key: &str, body: String) -> anyhow::Result<(StatusCode, Value)> {
        let aws = AmazonS3Builder::from_env();
        let region = key.strip_prefix("arn:").and_then(|arn| arn.split(':').nth(2)).map(str::to_owned);
        let region =
            region.or_else(|| self.region.clone()).or_else(|| aws.get_config_value(&AmazonS3ConfigKey::Region));
        // The ARN may come from a file, and must not choose another host.
        let region = region.filter(|region| region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'));
        let region = region.context("the key has no region, set encryption.kms_region")?;
        let no_retries = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let aws = granary_offline_store::with_aws_defaults(aws.with_region(&region))
            .with_bucket_name("unused")
            .with_retry(no_retries)
            .build()?;
        let credential = aws.credentials().get_credential().await.context("find credentials")?;

        let url = self.endpoint.clone().unwrap_or_else(|| format!("https://kms.{region}.amazonaws.com/"));
        let mut request = Request::post(url)
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{action}"))
            .body(HttpRequestBody::from(body))?;
        AwsAuthorizer::new(&credential, "kms", &region).authorize(&mut request, None);
        let options = ClientOptions::new().with_timeout(TIMEOUT).with_allow_http(self.endpoint.is_some());
        let (head, body) = ReqwestConnector::default().connect(&options)?.execute(request).await?.into_parts();
        Ok((head.status, serde_json::from_slice(&body.bytes().await?).unwrap_or_default()))
    }
}

fn text(response: &Value, field: &str) -> String {
    response[field].as_str().unwrap_or_default().to_owned()
}
