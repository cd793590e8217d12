//! Explanations: the checks of an operation, made for a caller who only asks what would happen.

use std::sync::Arc;

use granary_tls::ConnectionInfo;
use granary_types::{Error, ErrorKind};
use parking_lot::Mutex;

use super::{Authenticated, Caller, Decision};
use crate::authorizer::Authorizer;
use crate::decision::HiddenFeatures;
use crate::operation::Operation;
use crate::policy_engine::AddressReader;
use crate::principal::Credential;
use crate::resource::Resource;

/// Why a request is allowed or denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The decision.
    pub is_allowed: bool,
    /// The reason, for people.
    pub reason: String,
    /// The id and the text of the statement that decides, if one does.
    pub statement: Option<(String, String)>,
    /// The features that a read would not return.
    pub hidden: HiddenFeatures,
}

/// What the checks leave behind for an explanation, in place of logs and counts.
#[derive(Debug)]
pub(super) struct Trace {
    /// The reason of the last refusal, with the id of its statement.
    pub(super) refusal: Mutex<Option<(String, Option<Arc<str>>)>>,
    /// Set if the address of the request is not known.
    pub(super) address_reader: Option<AddressReader>,
}

impl Caller {
    /// A caller for [`Self::explain`]. Without `has_address`, the address of the connection is not looked at.
    pub(crate) fn explained(
        authorizer: &Arc<Authorizer>,
        credential: Arc<Credential>,
        connection: &ConnectionInfo,
        has_address: bool,
    ) -> Self {
        let trace = Trace { refusal: Mutex::default(), address_reader: (!has_address).then(AddressReader::default) };
        let caller = Authenticated::new(authorizer, Some(credential), connection);
        Self(Some(Arc::new(Authenticated { trace: Some(Box::new(trace)), ..caller })))
    }

    /// Makes the checks of [`Self::authorize_operation`], and says why they end as they do. For a caller from
    /// [`crate::AccessControl::impersonate`].
    ///
    /// # Errors
    /// `Invalid` if the answer needs the address of the request; `Unavailable` before the policies are loaded.
    pub fn explain(&self, operation: Operation, resource: Resource<'_>) -> Result<Explanation, Error> {
        let checked = self.authorize_operation(operation, resource);
        let trace = self.0.as_ref().and_then(|caller| caller.trace.as_deref());
        let (is_allowed, (reason, id), hidden) = match checked {
            Ok(hidden) => {
                let decision: Decision = self.decide(operation.action, resource)?.0;
                (true, (decision.reason(), decision.statement().cloned()), hidden)
            }
            Err(error) if error.kind == ErrorKind::Forbidden => {
                let refusal = trace.and_then(|trace| trace.refusal.lock().take());
                (false, refusal.unwrap_or((error.message, None)), HiddenFeatures::default())
            }
            Err(error) => return Err(error),
        };
        self.check_address_unread()?;
        let statement = match (id, &self.0) {
            (Some(id), Some(it)) => Some((id.to_string(), it.authorizer.current()?.text_of(&id).unwrap_or_default())),
            _ => None,
        };
        Ok(Explanation { is_allowed, reason, statement, hidden })
    }

    /// Checks that no decision for this caller has needed an address that was not given.
    ///
    /// # Errors
    /// `Invalid`, with the statement that reads the address.
    pub fn check_address_unread(&self) -> Result<(), Error> {
        let reader = self.0.as_ref().and_then(|caller| caller.trace.as_ref()?.address_reader.as_ref()?.get());
        reader.map_or(Ok(()), |id| {
            Err(Error::invalid(format!("statement {id} reads the address of the request: give a source IP")))
        })
    }
}
