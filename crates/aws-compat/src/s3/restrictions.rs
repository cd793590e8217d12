//! Refuses requests that ask for a protection which Granary's S3 does not give.

use serde_json::Value;

use super::{Request, S3Error};

/// The beginnings of the names of headers that lock or encrypt an object.
const PROTECTIONS: [&str; 4] = [
    "x-amz-object-lock-",
    "x-amz-bucket-object-lock-enabled",
    "x-amz-server-side-encryption",
    "x-amz-copy-source-server-side-encryption",
];

impl Request {
    /// Checks the headers, and the parameters that stand for headers in a signed URL. `kms_key` is the key with which the
    /// object is encrypted anyway.
    pub(super) fn check_restrictions(&self, account_id: &str, kms_key: Option<&str>) -> Result<(), S3Error> {
        let headers = self.call.headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap_or("?")));
        for (name, value) in headers.chain(self.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())))
        {
            let name = name.to_ascii_lowercase();
            let is_met = match name.as_str() {
                "x-amz-expected-bucket-owner" | "x-amz-source-expected-bucket-owner" if value != account_id => {
                    return Err(S3Error::new(403, "AccessDenied", format!("the bucket belongs to {account_id}")));
                }
                "x-amz-server-side-encryption" => kms_key.is_some() && value == "aws:kms",
                "x-amz-server-side-encryption-aws-kms-key-id" => kms_key == Some(value),
                "x-amz-server-side-encryption-bucket-key-enabled" => true,
                "x-amz-bucket-object-lock-enabled" => value.eq_ignore_ascii_case("false"),
                "x-amz-object-lock-legal-hold" => value == "OFF",
                _ => !PROTECTIONS.iter().any(|start| name.starts_with(start)),
            };
            if !is_met {
                return Err(S3Error::not_implemented(&format!("{name}: it neither locks nor encrypts this object")));
            }
        }
        Ok(())
    }
}

/// Accepts a bucket policy only if it has no statements, because only Granary's own policies decide.
pub(super) fn check_bucket_policy(policy: &[u8]) -> Result<(), S3Error> {
    let policy: Value = serde_json::from_slice(policy)
        .map_err(|_| S3Error::new(400, "MalformedPolicy", "Policies must be valid JSON"))?;
    let statements = policy["Statement"].as_array().map_or(std::slice::from_ref(&policy["Statement"]), Vec::as_slice);
    if statements.is_empty() {
        return Ok(());
    }
    Err(S3Error::not_implemented(
        "bucket policies: restrict access with `granary access put` or `granary access import`",
    ))
}
