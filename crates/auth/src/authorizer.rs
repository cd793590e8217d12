//! The state that all callers of a process share: the current policies, the administrators, and the logs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use granary_catalog::{CatalogView, Policies};
use granary_proto::v1::Policy;
use granary_quotas::Meters;
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, FeatureGroup};
use serde_json::Value;
use tokio::sync::watch;

use crate::action::Action;
use crate::audit::Change;
use crate::policy_engine::{PolicyEngine, time_text};
use crate::principal::{CLUSTER, Credential, Principal};
use crate::refusals::Refusals;
use crate::resource::Resource;

/// The pause before policies that could not be parsed are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Authorizer {
    pub(crate) runtime: Runtime,
    /// Names of principals, and of roles after `role:`.
    pub(crate) administrators: BTreeSet<String>,
    pub(crate) arn_prefix: String,
    pub(crate) audit_log: Option<PathBuf>,
    pub(crate) refusals: Refusals,
    pub(crate) meters: Arc<Meters>,
    /// Whether the process still waits for the catalog that says which keys are revoked.
    pub(crate) awaits_revocations: AtomicBool,
    /// The catalog that the policies come from.
    pub(crate) catalog: OnceLock<watch::Receiver<Arc<CatalogView>>>,
    /// The engine without any policies.
    pub(crate) engine: Arc<dyn PolicyEngine>,
    /// Why the policies of the catalog cannot be used.
    pub(crate) failure: parking_lot::Mutex<Option<String>>,
    /// `None` while the policies are unknown or cannot be parsed. Then only administrators get in.
    pub(crate) policies: watch::Sender<Option<Arc<dyn PolicyEngine>>>,
}

impl Authorizer {
    /// An entry of the audit log, without a principal and with an unknown outcome.
    pub(crate) fn change(&self, source_ip: IpAddr, action: Action, resource: Resource<'_>, details: Value) -> Change {
        Change {
            file: self.audit_log.clone(),
            time: time_text(self.runtime.now_millis()),
            principal: None,
            source_ip,
            action: action.name(),
            resource: resource.to_string(),
            details,
            outcome: "unknown",
            error: None,
        }
    }

    pub(crate) fn is_administrator(&self, principal: &Principal) -> bool {
        let includes = |entry: &String| match entry.strip_prefix("role:") {
            Some(role) => principal.roles().contains(role),
            None => **entry == **principal.name(),
        };
        &**principal.name() == CLUSTER || self.administrators.iter().any(includes)
    }

    /// Whether Lake Formation keeps a caller from the history of a group. It binds administrators too.
    pub(crate) fn is_history_closed(&self, group: &FeatureGroup, principal: Option<&Principal>) -> bool {
        let Some(catalog) = self.catalog.get().filter(|_| principal.is_none_or(|it| &**it.name() != CLUSTER)) else {
            return false;
        };
        let closed = Arc::clone(&catalog.borrow().closed_histories);
        let inputs = group.view.iter().map(|view| view.source).chain(group.inputs().iter().map(|input| input.group));
        let mut readers = inputs.chain([group.id]).filter_map(|id| closed.by_feature_group.get(&id.0));
        readers.any(|readers| principal.is_none_or(|principal| !principal.is_among(readers)))
    }

    /// Without a catalog, even an administrator's key may only look at the state of the cluster, which an operator needs
    /// most at that time.
    pub(crate) fn check_revocations_known(&self, credential: &Credential, action: Action) -> Result<(), Error> {
        if !self.awaits_revocations.load(Ordering::Acquire)
            || credential.key.is_none()
            || &**credential.principal.name() == CLUSTER
            || matches!(action, Action::DescribeCluster | Action::ReadMetrics)
        {
            return Ok(());
        }
        Err(self.catalog_missing())
    }

    pub(crate) fn catalog_missing(&self) -> Error {
        let cause = self.catalog.get().and_then(|catalog| catalog.borrow().refusal.clone());
        let cause = cause.map(|reason| format!(": the nodes refuse this process: {reason}")).unwrap_or_default();
        Error::new(ErrorKind::Unavailable, format!("the process has not received the catalog yet{cause}"))
    }

    pub(crate) fn current(&self) -> Result<Arc<dyn PolicyEngine>, Error> {
        let policies = self.policies.borrow().clone();
        policies.ok_or_else(|| {
            let cause = self.failure.lock().as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
            Error::new(ErrorKind::Unavailable, format!("the policies have not been loaded yet{cause}"))
        })
    }

    /// Replaces the policies, and so forgets all decisions. Blocks while they are parsed.
    pub(crate) fn install(&self, source: Arc<Policies>) -> Result<(), Error> {
        let previous = self.current().unwrap_or_else(|_| Arc::clone(&self.engine));
        let compiled = previous.with_policies(source, &self.arn_prefix);
        *self.failure.lock() = compiled.as_ref().err().map(|error| error.message.clone());
        self.policies.send_replace(compiled.clone().ok());
        compiled.map(drop)
    }

    /// Installs the policies of the catalog whenever they change. Until the catalog has the `inherited` ones, those of
    /// this process stand in for them.
    pub(crate) async fn follow(
        self: Arc<Self>,
        mut catalog: watch::Receiver<Arc<CatalogView>>,
        inherited: impl Fn() -> Vec<Policy>,
    ) {
        let (mut installed, state) = (None, |it: &CatalogView| (it.policies().version, it.awaits_inherited_policies()));
        loop {
            let changed = catalog.wait_for(|view| view.version > 0 && installed != Some(state(view)));
            let Ok(view) = changed.await.map(|view| Arc::clone(&view)) else { return };
            let source = match view.awaits_inherited_policies() {
                true => Arc::new(Policies::new(0, inherited())),
                false => Arc::clone(view.policies()),
            };
            let own = Arc::clone(&self);
            let outcome = self.runtime.blocking(move || own.install(source)).await;
            installed = matches!(outcome, Ok(Ok(()))).then(|| state(&view));
            if let Ok(Err(error)) = outcome {
                tracing::warn!(%error, "cannot parse a policy, so only administrators get in: replace or delete it");
                self.runtime.sleep(RETRY_PAUSE).await;
            }
        }
    }
}
