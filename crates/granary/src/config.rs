//! The configuration of all roles, from one TOML file, the environment and flags.
//!
//! Later layers override earlier ones: defaults, file (`--config`), environment (`GRANARY__SECTION__KEY`), flags.
//! Unknown keys are refused. All mistakes are reported at once, each with its source. [`keys`] declares each key
//! once. The crates of the
//! roles have their own settings, which `roles::service_settings` makes from a [`Config`].

mod keys;
mod layers;
mod reference;
mod rules;
mod setting;
pub(crate) mod units;

pub(crate) use keys::Config;
use keys::{ObjectStore, Tls};
pub(crate) use layers::{Mistakes, Sources, load};
pub(crate) use reference::{print, reference};
pub(crate) use setting::{LogFormat, SecretRef};
pub(crate) use units::ByteCount;

impl Tls {
    /// `None` if the process has no certificate.
    pub(crate) fn settings(&self) -> Option<granary_tls::Settings> {
        let Self { certificate, key, ca, peer_name, mode, reload_interval } = self.clone();
        let (identity, peer_name) = (Some((certificate?, key?)), Some(peer_name));
        Some(granary_tls::Settings { identity, ca, peer_name, mode, reload_interval })
    }

    /// Whether every connection has TLS.
    pub(crate) fn is_required(&self) -> bool {
        self.certificate.is_some() && self.mode == granary_tls::Mode::Required
    }
}

impl ObjectStore {
    /// The options of the `object_store` crate that override the usual `AWS_` variables.
    ///
    /// # Errors
    /// When a secret cannot be read.
    pub(crate) fn options(&self) -> Result<Vec<(String, String)>, String> {
        let mut options = Vec::new();
        let mut push = |key: &str, value: String| options.push((key.to_owned(), value));
        if let Some(endpoint) = &self.s3_endpoint {
            push("aws_endpoint", endpoint.clone());
        }
        if let Some(region) = &self.s3_region {
            push("aws_region", region.clone());
        }
        if let Some(secret) = &self.s3_access_key_id {
            push("aws_access_key_id", secret.resolve()?);
        }
        if let Some(secret) = &self.s3_secret_access_key {
            push("aws_secret_access_key", secret.resolve()?);
        }
        if self.s3_allow_http {
            push("aws_allow_http", "true".to_owned());
        }
        if self.s3_virtual_hosted {
            push("aws_virtual_hosted_style_request", "true".to_owned());
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_store_options_contain_only_what_was_set() {
        assert_eq!(Config::default().object_store.options(), Ok(vec![]));
        let store = ObjectStore {
            s3_endpoint: Some("http://127.0.0.1:9000".to_owned()),
            s3_allow_http: true,
            ..Config::default().object_store
        };
        let options = store.options().expect("no secrets to read");
        assert_eq!(options.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["aws_endpoint", "aws_allow_http"]);
    }
}
