//! The caller of a request, who is asked for permission before each operation.

mod explanation;
mod protected_features;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use granary_quotas::{MemoryKind, MemoryReservation, Meter, Meters, RunningGuard, Task};
use granary_tls::ConnectionInfo;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, FeatureOrdinal, Subject};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::action::{Action, ResourceType};
use crate::audit::{AuditEntry, Change};
use crate::authorizer::Authorizer;
use crate::decision::{HiddenFeatures, Verdict};
use crate::operation::Operation;
use crate::policy_engine::RequestContext;
use crate::principal::{CLUSTER, Credential, METRICS_SCRAPER, Principal};
use crate::resource::Resource;

/// The name under which callers without credentials are metered.
const ANONYMOUS: &str = "anonymous";
/// How often running work looks whether its caller's credentials were revoked.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub use explanation::Explanation;
use explanation::Trace;
pub use protected_features::ProtectedFeatures;

/// An authenticated caller. Each check uses the policies of that moment, so it can be kept for a stream. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Caller(Option<Arc<Authenticated>>);

#[derive(Debug)]
struct Authenticated {
    authorizer: Arc<Authorizer>,
    /// `None` for an anonymous caller of a process that admits those.
    credential: Option<Arc<Credential>>,
    is_unrestricted: bool,
    /// Whether the caller's reads are left out of the usage of the groups.
    is_inspecting: bool,
    connection: ConnectionInfo,
    meter: OnceLock<Option<Arc<Meter>>>,
    /// The guards of the query that this request has started, while the query runs.
    query: Mutex<Weak<Mutex<Vec<RunningGuard>>>>,
    response: Mutex<Option<MemoryReservation>>,
    /// Set if the caller only exists to be explained.
    trace: Option<Box<Trace>>,
}

impl Authenticated {
    fn new(authorizer: &Arc<Authorizer>, credential: Option<Arc<Credential>>, connection: &ConnectionInfo) -> Self {
        Self {
            authorizer: Arc::clone(authorizer),
            is_unrestricted: credential.as_ref().is_none_or(|it| authorizer.is_administrator(&it.principal)),
            is_inspecting: false,
            credential,
            connection: connection.clone(),
            meter: OnceLock::new(),
            query: Mutex::default(),
            response: Mutex::default(),
            trace: None,
        }
    }

    fn context(&self) -> RequestContext<'_> {
        let address_reader = self.trace.as_ref().and_then(|trace| trace.address_reader.as_ref());
        RequestContext { connection: &self.connection, address_reader, runtime: &self.authorizer.runtime }
    }
}

/// The caller of a job, as it is stored for another process. It has no secret, and proves nothing.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredCaller {
    /// The name and the roles; `None` for an anonymous caller.
    pub(crate) principal: Option<(String, Vec<String>)>,
    pub(crate) key_id: Option<String>,
    pub(crate) source_ip: IpAddr,
    pub(crate) is_tls: bool,
}

enum Decision {
    Unrestricted,
    InvalidCredential,
    MetricsScraper {
        is_allowed: bool,
    },
    ByPolicies(Verdict),
    /// A view or a serving log is refused because of its source.
    BySource(Verdict),
    /// Rejected messages are refused because of their connection or their target.
    ByOrigin(Verdict),
    /// Lake Formation has closed the history of the group, or of one of its inputs.
    ClosedHistory,
}

impl Decision {
    fn is_allowed(&self) -> bool {
        matches!(
            self,
            Self::Unrestricted | Self::MetricsScraper { is_allowed: true } | Self::ByPolicies(Verdict::Permitted(_))
        )
    }

    fn statement(&self) -> Option<&Arc<str>> {
        match self {
            Self::ByPolicies(verdict) | Self::BySource(verdict) | Self::ByOrigin(verdict) => match verdict {
                Verdict::Permitted(id) | Verdict::Forbidden(id) => Some(id),
                Verdict::NotPermitted => None,
            },
            _ => None,
        }
    }

    fn reason(&self) -> String {
        match self {
            Self::Unrestricted => "administrators may do everything".to_owned(),
            Self::ClosedHistory => "the table needs a grant of SELECT in Lake Formation".to_owned(),
            Self::InvalidCredential => "its credentials have expired or were revoked".to_owned(),
            Self::MetricsScraper { .. } => "this principal may read metrics and nothing else".to_owned(),
            Self::ByPolicies(Verdict::NotPermitted) => "no statement permits it".to_owned(),
            Self::ByPolicies(Verdict::Permitted(id)) => format!("statement {id} permits it"),
            Self::ByPolicies(Verdict::Forbidden(id)) => format!("statement {id} forbids it"),
            Self::ByOrigin(verdict) => format!(
                "rejected messages need UseConnection on their connection, and all features of their source's group, and {}",
                Self::ByPolicies(verdict.clone()).reason()
            ),
            Self::BySource(verdict) => format!(
                "a view or a serving log needs the same permission on its source and on the features that it reads, and {}",
                Self::ByPolicies(verdict.clone()).reason()
            ),
        }
    }
}

impl Caller {
    /// A caller inside this process, who may do everything and is not audited. Never use it for a request.
    pub fn trusted() -> Self {
        Self(None)
    }

    pub(crate) fn new(
        authorizer: &Arc<Authorizer>,
        credential: Option<Arc<Credential>>,
        connection: &ConnectionInfo,
    ) -> Self {
        Self(Some(Arc::new(Authenticated::new(authorizer, credential, connection))))
    }

    /// The same caller for a look at the data, such as in the console, which does not make a feature a used feature.
    #[must_use]
    pub fn for_inspection(&self) -> Self {
        let same = |it: &Authenticated| Authenticated::new(&it.authorizer, it.credential.clone(), &it.connection);
        Self(self.0.as_deref().map(|caller| Arc::new(Authenticated { is_inspecting: true, ..same(caller) })))
    }

    /// The same caller for one of the calls in a stream, each of which reserves memory for its own response.
    #[must_use]
    pub fn for_call(&self) -> Self {
        let same = |it: &Authenticated| Authenticated {
            authorizer: Arc::clone(&it.authorizer),
            credential: it.credential.clone(),
            connection: it.connection.clone(),
            meter: OnceLock::from(self.meter().cloned()),
            query: Mutex::default(),
            response: Mutex::default(),
            trace: None,
            ..*it
        };
        Self(self.0.as_deref().map(|caller| Arc::new(same(caller))))
    }

    /// The caller that the port has put into the extensions of a request.
    ///
    /// # Errors
    /// `Forbidden` if there is none, so a service that is served without authentication refuses everybody.
    pub fn of(extensions: &http::Extensions) -> Result<Self, Error> {
        extensions.get().cloned().ok_or_else(|| Error::new(ErrorKind::Forbidden, "the request was not authenticated"))
    }

    /// The same caller for a job, which may take longer than a token lasts. A revocation still ends its permissions.
    ///
    /// # Errors
    /// `Forbidden` if the credentials have expired or were revoked already.
    pub fn for_job(&self) -> Result<Self, Error> {
        let Some(caller) = &self.0 else { return Ok(Self::trusted()) };
        self.check_valid()?;
        let credential = caller.credential.as_deref().map(Credential::without_expiry);
        Ok(Self::new(&caller.authorizer, credential, &caller.connection))
    }

    /// As [`Self::is_valid`].
    ///
    /// # Errors
    /// `Forbidden`.
    pub fn check_valid(&self) -> Result<(), Error> {
        if self.is_valid() { Ok(()) } else { Err(self.invalid_credential()) }
    }

    /// Waits until the credentials are revoked or their access key expires, and returns the error for the running work.
    /// As for a job, a token that runs out ends nothing.
    pub async fn revoked(&self) -> Error {
        let Some(Authenticated { authorizer, credential: Some(credential), .. }) = self.0.as_deref() else {
            return std::future::pending().await;
        };
        let credential = credential.without_expiry();
        while credential.is_valid(&authorizer.runtime) {
            authorizer.runtime.sleep(REVOCATION_CHECK_INTERVAL).await;
        }
        self.invalid_credential()
    }

    fn invalid_credential(&self) -> Error {
        let (name, reason) = (self.principal().map_or("", |it| it.name()), Decision::InvalidCredential.reason());
        Error::new(ErrorKind::Forbidden, format!("User::{name:?} is not authorized: {reason}"))
    }

    /// A text without secrets, from which [`crate::AccessControl::restore_caller`] makes this caller in another process.
    pub fn to_stored(&self) -> String {
        let ConnectionInfo { source_ip, is_tls, .. } = self.connection().cloned().unwrap_or_default();
        let principal = self.principal().map(|it| (it.name().to_string(), it.roles().iter().cloned().collect()));
        let key_id = self.0.as_ref().and_then(|caller| Some(caller.credential.as_ref()?.key.as_ref()?.id.clone()));
        serde_json::to_string(&StoredCaller { principal, key_id, source_ip, is_tls }).expect("a caller is JSON")
    }

    /// `None` for an anonymous or trusted caller.
    pub fn principal(&self) -> Option<&Principal> {
        Some(&self.0.as_ref()?.credential.as_ref()?.principal)
    }

    /// The meters of the process; `None` for a trusted caller.
    pub fn meters(&self) -> Option<&Meters> {
        Some(&self.0.as_ref()?.authorizer.meters)
    }

    /// The meter of the principal; `None` for Granary's own work, to which no quota applies.
    pub fn meter(&self) -> Option<&Arc<Meter>> {
        let caller = self.0.as_ref()?;
        let find = || {
            let name = self.principal().map_or(ANONYMOUS, |principal| principal.name());
            (name != CLUSTER).then(|| caller.authorizer.meters.of_principal(name))
        };
        caller.meter.get_or_init(find).as_ref()
    }

    /// The meter that counts the caller's reads in the usage of the groups; `None` also for [`Self::for_inspection`].
    pub fn usage_meter(&self) -> Option<&Arc<Meter>> {
        self.meter().filter(|_| self.0.as_ref().is_some_and(|caller| !caller.is_inspecting))
    }

    /// The meter of a feature group, if a quota of the group applies to this caller.
    pub fn group_meter(&self, group: FeatureGroupId) -> Option<Arc<Meter>> {
        self.meter().and(self.meters())?.of_group(group)
    }

    /// Counts a query towards the principal's quota until the result is dropped.
    ///
    /// # Errors
    /// Throttled if the principal runs as many queries as its quota allows.
    pub fn start_query(&self) -> Result<impl Send + Sync + use<>, Error> {
        let guard = self.meter().map(|meter| meter.start(Task::Query)).transpose()?;
        let guards = Arc::new(Mutex::new(Vec::from_iter(guard)));
        if let Some(caller) = &self.0 {
            *caller.query.lock() = Arc::downgrade(&guards);
        }
        Ok(guards)
    }

    /// Counts the query of [`Self::start_query`], if there is one, towards the quota of a group that the query reads.
    ///
    /// # Errors
    /// Throttled if as many other queries read the group as its quota allows.
    pub fn count_query_of(&self, group: FeatureGroupId) -> Result<(), Error> {
        let query = self.0.as_ref().and_then(|caller| caller.query.lock().upgrade());
        let Some((guards, meter)) = query.zip(self.group_meter(group)) else { return Ok(()) };
        let mut guards = guards.lock();
        if !guards.iter().any(|guard| guard.is_of(&meter)) {
            guards.push(meter.start(Task::Query)?);
        }
        Ok(())
    }

    /// Undoes [`Self::count_query_of`] for a query that has to wait, so that no two queries wait for each other.
    pub fn release_groups_of_query(&self) {
        let query = self.0.as_ref().and_then(|caller| caller.query.lock().upgrade());
        if let Some((guards, principal)) = query.zip(self.meter()) {
            guards.lock().retain(|guard| guard.is_of(principal));
        }
    }

    /// Reserves bytes of the process's `budget` for the response to this request, in place of an earlier reservation. Returns false if the
    /// principal holds too much. Granary's own work needs no reservation.
    pub fn reserve_response(&self, bytes: usize, budget: usize) -> bool {
        let (Some(caller), Some(principal)) = (&self.0, self.meter()) else { return true };
        let empty = || caller.authorizer.meters.reservation(MemoryKind::Responses, Arc::clone(principal.name()));
        caller.response.lock().get_or_insert_with(empty).resize(bytes, budget)
    }

    /// Takes the reservation of [`Self::reserve_response`], which must be kept until the response is sent.
    pub fn take_response_memory(&self) -> Option<MemoryReservation> {
        self.0.as_ref()?.response.lock().take()
    }

    /// The connection that the request came over; `None` for a trusted caller.
    pub fn connection(&self) -> Option<&ConnectionInfo> {
        Some(&self.0.as_ref()?.connection)
    }

    /// Whether policies do not apply: to administrators, to Granary's processes, and without authentication.
    pub fn is_unrestricted(&self) -> bool {
        self.0.as_ref().is_none_or(|caller| caller.is_unrestricted)
    }

    /// Whether the credentials have neither expired nor been revoked since the request began.
    pub fn is_valid(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|caller| caller.credential.as_ref().is_none_or(|it| it.is_valid(&caller.authorizer.runtime)))
    }

    /// Checks a permission. A refusal is counted and logged.
    ///
    /// # Errors
    /// `Forbidden`, which names principal, action, resource and reason; `Unavailable` before the policies are loaded.
    pub fn authorize(&self, action: Action, resource: Resource<'_>) -> Result<(), Error> {
        self.require(action, resource).map(drop)
    }

    /// Checks all that an operation needs, and returns the features that it must not return.
    ///
    /// # Errors
    /// As [`Self::authorize`].
    pub fn authorize_operation(&self, operation: Operation, resource: Resource<'_>) -> Result<HiddenFeatures, Error> {
        for &action in operation.other_actions {
            let is_on_cluster = action.resource_type() == ResourceType::Cluster;
            self.authorize(action, if is_on_cluster { Resource::Cluster } else { resource })?;
        }
        let hidden = self.require(operation.action, resource)?;
        if let Resource::Group(group) = resource {
            self.authorize_all_features(operation.features, group)?;
        }
        Ok(hidden)
    }

    /// Checks the permission for a read of values, and returns the features that it must not return.
    ///
    /// # Errors
    /// As [`Self::authorize`].
    pub fn authorize_read(&self, action: Action, group: &Arc<FeatureGroup>) -> Result<HiddenFeatures, Error> {
        self.require(action, Resource::Group(group))
    }

    /// Refuses a request that names a hidden feature.
    ///
    /// # Errors
    /// `Forbidden` for the first of them.
    pub fn authorize_features(
        &self,
        group: &FeatureGroup,
        hidden: &HiddenFeatures,
        named: impl IntoIterator<Item = FeatureOrdinal>,
    ) -> Result<(), Error> {
        let feature = |ordinal| group.schema.all_features_ever().find(|feature| feature.ordinal == ordinal);
        let find = |ordinal| Some((hidden.forbidden_by(ordinal)?, feature(ordinal)?));
        let first = if hidden.is_empty() { None } else { named.into_iter().find_map(find) };
        let Some((id, feature)) = first else { return Ok(()) };
        let reason = Decision::ByPolicies(Verdict::Forbidden(Arc::clone(id))).reason();
        Err(self.refuse_by(Some(id), Action::ReadFeature, Resource::Feature(group, feature), &reason))
    }

    /// Like [`Self::authorize`], for filtering a list: a refusal is no error, and is not logged.
    ///
    /// # Errors
    /// `Unavailable` before the policies are loaded.
    pub fn may(&self, action: Action, resource: Resource<'_>) -> Result<bool, Error> {
        Ok(self.decide(action, resource)?.0.is_allowed())
    }

    /// Like [`Self::authorize_read`], for filtering a list: `None` if the caller may not read the group.
    ///
    /// # Errors
    /// `Unavailable` before the policies are loaded.
    pub fn may_read(&self, action: Action, group: &Arc<FeatureGroup>) -> Result<Option<HiddenFeatures>, Error> {
        let (decision, hidden) = self.decide(action, Resource::Group(group))?;
        Ok(decision.is_allowed().then_some(hidden))
    }

    /// Whether the caller may read a feature by `action`, for a place that only has names. An empty `feature` stands
    /// for the group as a whole. False if the group or the policies are not known.
    pub fn may_read_named(&self, action: Action, group: &str, feature: &str) -> bool {
        let may_read = || {
            let group = Arc::clone(self.0.as_ref()?.authorizer.catalog.get()?.borrow().group(group)?);
            let hidden = self.may_read(action, &group).ok()??;
            Some(feature.is_empty() || !hidden.contains(group.schema.by_name(feature)?.ordinal))
        };
        self.is_unrestricted() || may_read() == Some(true)
    }

    /// Counts and logs a refusal, and returns its error. For rules that are not in the policies.
    pub fn refuse(&self, action: Action, resource: Resource<'_>, reason: &str) -> Error {
        self.refuse_by(None, action, resource, reason)
    }

    fn refuse_by(&self, statement: Option<&Arc<str>>, action: Action, resource: Resource<'_>, reason: &str) -> Error {
        let name = self.principal().map_or("", |principal| principal.name());
        let message = format!("User::{name:?} is not authorized to perform {action} on {resource}: {reason}");
        match self.0.as_deref() {
            Some(Authenticated { trace: Some(trace), .. }) => {
                *trace.refusal.lock() = Some((format!("{action} on {resource}: {reason}"), statement.cloned()));
            }
            Some(caller) => caller.authorizer.refusals.record(&caller.authorizer.runtime, "denied", name, &message),
            None => {}
        }
        Error::new(ErrorKind::Forbidden, message)
    }

    /// Converts an error about an unknown feature group, so that a restricted caller learns neither which groups exist
    /// nor, without the permission, whether this one does. Other errors are returned as they are.
    pub fn conceal_groups(&self, action: Action, error: Error) -> Error {
        let (ErrorKind::NotFound, Some(Subject::FeatureGroup { name }), false) =
            (error.kind, error.subject.as_deref(), self.is_unrestricted())
        else {
            return error;
        };
        match self.authorize(action, Resource::group_named(name)) {
            Ok(()) => Error { message: format!("feature group {name:?} does not exist"), ..error },
            Err(refused) => refused,
        }
    }

    /// Checks the permission for a change of the control plane, and begins its entry in the audit log.
    ///
    /// # Errors
    /// As [`Self::authorize`].
    pub fn authorize_change(
        &self,
        action: Action,
        resource: Resource<'_>,
        details: Value,
    ) -> Result<AuditEntry, Error> {
        self.authorize(action, resource)?;
        Ok(self.audit(action, resource, details))
    }

    /// Begins an entry in the audit log without a check, for a change that the caller may make as an owner.
    pub fn audit(&self, action: Action, resource: Resource<'_>, details: Value) -> AuditEntry {
        let change = |caller: &Arc<Authenticated>| Change {
            principal: self.principal().map(|principal| principal.name().to_string()),
            ..caller.authorizer.change(caller.connection.source_ip, action, resource, details)
        };
        AuditEntry(self.0.as_ref().map(change).map(Box::new))
    }

    fn require(&self, action: Action, resource: Resource<'_>) -> Result<HiddenFeatures, Error> {
        let (decision, hidden) = self.decide(action, resource)?;
        if decision.is_allowed() {
            Ok(hidden)
        } else {
            Err(self.refuse_by(decision.statement(), action, resource, &decision.reason()))
        }
    }

    fn decide(&self, action: Action, resource: Resource<'_>) -> Result<(Decision, HiddenFeatures), Error> {
        let plain = |decision| Ok((decision, HiddenFeatures::default()));
        if let (Action::ReadHistory, Resource::Group(group), Some(caller)) = (action, resource, &self.0)
            && caller.authorizer.is_history_closed(group, self.principal())
        {
            return plain(Decision::ClosedHistory);
        }
        let Some(caller @ Authenticated { authorizer, credential: Some(credential), is_unrestricted, .. }) =
            self.0.as_deref()
        else {
            return plain(Decision::Unrestricted);
        };
        authorizer.check_revocations_known(credential, action)?;
        if !credential.is_valid(&authorizer.runtime) {
            return plain(Decision::InvalidCredential);
        }
        if *is_unrestricted {
            return plain(Decision::Unrestricted);
        }
        if &**credential.principal.name() == METRICS_SCRAPER {
            return plain(Decision::MetricsScraper { is_allowed: matches!(action, Action::ReadMetrics) });
        }
        let (policies, context) = (authorizer.current()?, caller.context());
        let (verdict, mut hidden) = policies.decide(&credential.principal, action, resource, context);
        if let (Resource::Group(group), Verdict::Permitted(_)) = (resource, &verdict)
            && (group.view_version.is_some() || group.is_generated())
            && action.group() == Action::ReadFeature.group()
        {
            let decide_input = |id, action| {
                if authorizer.catalog.get().is_some_and(|catalog| catalog.borrow().is_dropped(id)) {
                    return Ok((Verdict::NotPermitted, HiddenFeatures::default()));
                }
                let input = authorizer.catalog.get().and_then(|catalog| catalog.borrow().group_by_id(id).cloned());
                let input = input.ok_or_else(|| {
                    Error::new(ErrorKind::Unavailable, "the catalog does not have the view's source yet")
                })?;
                Ok::<_, Error>(policies.decide(&credential.principal, action, Resource::Group(&input), context))
            };
            if let Some(view) = &group.view {
                let inherited = match decide_input(view.source, action)? {
                    (Verdict::Permitted(_), of_source) => hidden.inherit(view, &of_source),
                    (refusal, _) => Err(refusal),
                };
                if let Err(refusal) = inherited {
                    return plain(Decision::BySource(refusal));
                }
            }
            // A rejected message may have any field of the topic, also for features that were added later.
            if let Some(rejected) = &group.rejected_messages {
                let connection = Resource::Connection(&rejected.connection);
                let (of_connection, _) =
                    policies.decide(&credential.principal, Action::UseConnection, connection, context);
                let (_, hidden) = decide_input(rejected.target.group, action)?;
                if let refusal @ (Verdict::Forbidden(_) | Verdict::NotPermitted) =
                    hidden.refusal_of(&Vec::from_iter(hidden.ordinals())).unwrap_or(of_connection)
                {
                    return plain(Decision::ByOrigin(refusal));
                }
            }
            // A serving log has online values, which may never have been in a history.
            let actions = [action].into_iter().chain(group.serving_log.as_ref().map(|_| Action::GetRecord));
            for (input, action) in actions.flat_map(|action| group.inputs().iter().map(move |it| (it, action))) {
                let (of_input, hidden) = decide_input(input.group, action)?;
                let of_feature = hidden.refusal_of(&input.features);
                if let refusal @ (Verdict::Forbidden(_) | Verdict::NotPermitted) = of_feature.unwrap_or(of_input) {
                    return plain(Decision::BySource(refusal));
                }
            }
        }
        Ok((Decision::ByPolicies(verdict), hidden))
    }
}
