//! The interface to the language of policies, so that a build can do without Cedar.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use chrono::{DateTime, SecondsFormat};
use granary_catalog::{CatalogView, Policies};
use granary_runtime::Runtime;
use granary_tls::ConnectionInfo;
use granary_types::{Error, FeatureGroup};

use crate::action::Action;
use crate::decision::{HiddenFeatures, Verdict};
use crate::principal::Principal;
use crate::resource::Resource;

/// Evaluates one version of the policies. `granary-policies` has the implementation.
pub trait PolicyEngine: Debug + Send + Sync {
    /// Validates a policy. With a catalog, the feature groups and features that it names must exist. Blocks.
    ///
    /// # Errors
    /// `Invalid`, with the first mistake.
    fn validate(&self, name: &str, text: &str, catalog: Option<&CatalogView>) -> Result<(), Error>;

    /// An engine for another version of the policies. `arn_prefix` is `arn:aws:sagemaker:<region>:<account>:`. Blocks.
    ///
    /// # Errors
    /// If a policy cannot be parsed.
    fn with_policies(&self, source: Arc<Policies>, arn_prefix: &str) -> Result<Arc<dyn PolicyEngine>, Error>;

    /// The policies that are evaluated.
    fn source(&self) -> &Policies;

    /// Decides a request. For a read of a feature group it also finds the features that are hidden.
    fn decide(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
        context: RequestContext<'_>,
    ) -> (Verdict, HiddenFeatures);

    /// False if no feature is protected from anybody, so that puts need not look.
    fn may_forbid_features(&self) -> bool;

    /// The features of a group on which a statement forbids `action`, which is an action on features.
    fn forbidden_features(
        &self,
        principal: &Principal,
        action: Action,
        group: &Arc<FeatureGroup>,
        context: RequestContext<'_>,
    ) -> HiddenFeatures;

    /// The text of a statement.
    fn text_of(&self, id: &str) -> Option<String>;
}

/// The id of the first statement that has read the address of a request, which was not known.
pub(crate) type AddressReader = OnceLock<String>;

/// What a policy can read about a request.
#[derive(Debug, Clone, Copy)]
pub struct RequestContext<'a> {
    pub(crate) connection: &'a ConnectionInfo,
    /// Set for an explanation without an address.
    pub(crate) address_reader: Option<&'a AddressReader>,
    pub(crate) runtime: &'a Runtime,
}

impl RequestContext<'_> {
    /// The address that the request comes from; `None` in an explanation that was given none.
    pub fn source_ip(&self) -> Option<IpAddr> {
        self.address_reader.is_none().then_some(self.connection.source_ip)
    }

    /// Notes that a statement has failed for lack of the address. False if the address is known.
    pub fn blames_address(&self, statement: &str) -> bool {
        self.address_reader.map(|reader| reader.get_or_init(|| statement.to_owned())).is_some()
    }

    /// Whether the connection has TLS.
    pub fn is_tls(&self) -> bool {
        self.connection.is_tls
    }

    /// The present time, in RFC 3339 with milliseconds and `Z`.
    pub fn time(&self) -> String {
        time_text(self.runtime.now_millis())
    }
}

/// RFC 3339 with milliseconds and `Z`, the only form with a fraction that Cedar accepts for UTC.
pub(crate) fn time_text(ms: u64) -> String {
    DateTime::from_timestamp_millis(ms.cast_signed()).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// The engine of a build without policies. It refuses every policy, so in a cluster that has one only administrators get in.
#[derive(Debug, Default)]
pub struct NoPolicyEngine(Arc<Policies>);

fn unsupported() -> Error {
    Error::invalid("this build of Granary lacks the feature `policies`")
}

impl PolicyEngine for NoPolicyEngine {
    fn validate(&self, _: &str, _: &str, _: Option<&CatalogView>) -> Result<(), Error> {
        Err(unsupported())
    }

    fn with_policies(&self, source: Arc<Policies>, _: &str) -> Result<Arc<dyn PolicyEngine>, Error> {
        if source.by_name.is_empty() { Ok(Arc::new(Self(source))) } else { Err(unsupported()) }
    }

    fn source(&self) -> &Policies {
        &self.0
    }

    fn decide(&self, _: &Principal, _: Action, _: Resource<'_>, _: RequestContext<'_>) -> (Verdict, HiddenFeatures) {
        (Verdict::NotPermitted, HiddenFeatures::default())
    }

    fn may_forbid_features(&self) -> bool {
        false
    }

    fn forbidden_features(
        &self,
        _: &Principal,
        _: Action,
        _: &Arc<FeatureGroup>,
        _: RequestContext<'_>,
    ) -> HiddenFeatures {
        HiddenFeatures::default()
    }

    fn text_of(&self, _: &str) -> Option<String> {
        None
    }
}
