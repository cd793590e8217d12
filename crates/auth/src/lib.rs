//! Access control: finds out who is calling, and decides what that caller may do.
//!
//! * [`AccessControl`] turns the credentials of a request into a [`Caller`]: an access key, a token of an issuer, or a
//!   client certificate. Nothing else makes a caller from a request. It also refuses requests that foreign web pages
//!   make.
//! * A [`Caller`] is asked before each operation. It has a [`PolicyEngine`] evaluate the policies of the catalog, and
//!   writes the audit log.
//!
//! `docs/operations/security.md` and `docs/operations/permissions.md` describe the behaviour.

mod access_control;
mod access_keys;
mod action;
mod audit;
mod authorizer;
mod browsers;
mod caller;
mod decision;
mod grants;
mod inherited;
mod issuer;
mod operation;
mod policy_engine;
mod principal;
mod refusals;
mod resource;
mod tokens;

pub use access_control::{AccessControl, KeySource, Settings, as_bearer};
pub use access_keys::{AccessKey, AccessKeys};
pub use action::{Action, ResourceType, schema_text};
pub use audit::AuditEntry;
pub use browsers::{AllowedHosts, may_be_foreign_link};
pub use caller::{Caller, Explanation, ProtectedFeatures};
pub use decision::{HiddenFeatures, Verdict};
pub use grants::{Grant, GrantedRole};
pub use issuer::Issuer;
pub use operation::Operation;
pub use policy_engine::{NoPolicyEngine, PolicyEngine, RequestContext};
pub use principal::{ADMIN, CLUSTER, Principal, is_iam_role_name};
pub use resource::Resource;
