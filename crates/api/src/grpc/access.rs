//! The gRPC service `granary.v1.Access`: manages policies, and explains their decisions.

use std::sync::Arc;

use std::time::Duration;

use granary_auth::{AccessControl, Action, Caller, Operation, Resource, ResourceType};
use granary_proto::convert::status_of;
use granary_proto::v1;
use granary_proto::v1::access_server::Access;
use granary_router::{GuardedRouter, Router};
use granary_types::{Error, FeatureGroup};
use tonic::{Request, Response, Status};

use super::router_for;

/// How long this process may take to parse changed policies.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct AccessService {
    pub(crate) router: GuardedRouter,
    pub(crate) access: AccessControl,
}

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Access for AccessService {
    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let router = router_for(&self.router, &request).await?;
        let caller = router.caller();
        let principal = caller.principal().map(|principal| principal.name().to_string()).unwrap_or_default();
        Ok(Response::new(v1::WhoAmIResponse {
            principal,
            roles: roles(caller),
            administrator: caller.is_unrestricted(),
        }))
    }

    async fn list_access_keys(&self, request: Request<v1::ListAccessKeysRequest>) -> Reply<v1::ListAccessKeysResponse> {
        let router = router_for(&self.router, &request).await?;
        let keys = router.list_access_keys(&self.access).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::ListAccessKeysResponse { keys }))
    }

    async fn revoke_access_key(
        &self,
        request: Request<v1::RevokeAccessKeyRequest>,
    ) -> Reply<v1::RevokeAccessKeyResponse> {
        let router = router_for(&self.router, &request).await?;
        router.revoke_access_key(&self.access, &request.get_ref().id).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::RevokeAccessKeyResponse {}))
    }

    async fn expire_access_key(
        &self,
        request: Request<v1::ExpireAccessKeyRequest>,
    ) -> Reply<v1::ExpireAccessKeyResponse> {
        let router = router_for(&self.router, &request).await?;
        let v1::ExpireAccessKeyRequest { id, expires_at_ms } = request.into_inner();
        let at_ms = (expires_at_ms > 0).then_some(expires_at_ms);
        router.expire_access_key(&self.access, &id, at_ms).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(v1::ExpireAccessKeyResponse {}))
    }

    async fn put_policy(&self, request: Request<v1::PutPolicyRequest>) -> Reply<v1::PutPolicyResponse> {
        let router = router_for(&self.router, &request).await?;
        let warning = "this router admits callers without credentials, and no policy applies to them";
        let warning = self.access.allows_anonymous().then_some(warning);
        router.put_policy(request.into_inner()).await.map_err(|error| status_of(&error))?;
        self.wait_until_applied(&router).await?;
        Ok(Response::new(v1::PutPolicyResponse { warnings: warning.into_iter().map(str::to_owned).collect() }))
    }

    async fn delete_policy(&self, request: Request<v1::DeletePolicyRequest>) -> Reply<v1::DeletePolicyResponse> {
        let router = router_for(&self.router, &request).await?;
        router.delete_policy(&request.get_ref().name).await.map_err(|error| status_of(&error))?;
        self.wait_until_applied(&router).await?;
        Ok(Response::new(v1::DeletePolicyResponse {}))
    }

    async fn grant(&self, request: Request<v1::GrantRequest>) -> Reply<v1::GrantResponse> {
        let router = router_for(&self.router, &request).await?;
        let policies = router.grant(&self.access, request.get_ref()).await.map_err(|error| status_of(&error))?;
        self.wait_until_applied(&router).await?;
        Ok(Response::new(v1::GrantResponse { policies }))
    }

    async fn revoke(&self, request: Request<v1::GrantRequest>) -> Reply<v1::GrantResponse> {
        let router = router_for(&self.router, &request).await?;
        let policies = router.revoke(&self.access, request.get_ref()).await.map_err(|error| status_of(&error))?;
        self.wait_until_applied(&router).await?;
        Ok(Response::new(v1::GrantResponse { policies }))
    }

    async fn list_policies(&self, request: Request<v1::ListPoliciesRequest>) -> Reply<v1::ListPoliciesResponse> {
        let all = router_for(&self.router, &request).await?.policies().map_err(|error| status_of(&error))?;
        let policies = all.by_name.values().cloned().collect();
        Ok(Response::new(v1::ListPoliciesResponse { policies, enforced: !self.access.allows_anonymous() }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Reply<v1::ExplainResponse> {
        let router = router_for(&self.router, &request).await?;
        explain_decision(&self.access, &router, request.get_ref()).map(Response::new).map_err(|error| status_of(&error))
    }
}

impl AccessService {
    async fn wait_until_applied(&self, router: &Router) -> Result<(), Status> {
        let applied = self.access.wait_for_policies(router.catalog().policies().version);
        let late = |_| Status::deadline_exceeded("the change is stored, but this router has not applied it yet");
        tokio::time::timeout(APPLY_TIMEOUT, applied).await.map_err(late)
    }
}

/// Says whether a principal may do something, and why.
///
/// # Errors
/// `Forbidden` unless the router's caller may read the policies; `Invalid`.
pub fn explain_decision(
    access: &AccessControl,
    router: &Router,
    request: &v1::ExplainRequest,
) -> Result<v1::ExplainResponse, Error> {
    router.caller().authorize(Action::ReadPolicies, Resource::Cluster)?;
    let operation = Operation::find(&request.action)?;
    let (action, caller) = (operation.action(), impersonate(access, router, request)?);
    let (catalog, name) = (router.catalog(), request.resource.as_str());
    let resource = match action.resource_type() {
        ResourceType::Cluster => Resource::Cluster,
        kind if name.is_empty() => return Err(Error::invalid(format!("{action} needs a resource: type={kind:?}"))),
        ResourceType::FeatureGroup => catalog.group(name).map_or(Resource::group_named(name), Resource::Group),
        ResourceType::FeatureService => Resource::Service(name),
        ResourceType::Connection => Resource::Connection(name),
        ResourceType::AwsResource => Resource::Aws(name),
        ResourceType::Feature => {
            return Err(Error::invalid(
                "explain GetRecord or PutRecord on the group, which list the forbidden features",
            ));
        }
    };
    let explanation = caller.explain(operation, resource)?;
    let group = catalog.group(name).filter(|_| explanation.is_allowed);
    let hidden = group.into_iter().flat_map(|group| group.schema.all_features_ever()).filter_map(|feature| {
        let statement_id = explanation.hidden.forbidden_by(feature.ordinal)?.to_string();
        Some(v1::HiddenFeature { name: feature.name.clone(), statement_id })
    });
    let hidden_features = hidden.collect();
    let written = group.filter(|_| action.group() == Action::WriteFeature.group());
    let unwritable_features = written.map(|group| unwritable(&caller, group)).transpose()?.unwrap_or_default();
    caller.check_address_unread()?;
    let (statement_id, statement) = explanation.statement.unwrap_or_default();
    let is_unknown = matches!(resource, Resource::NewGroup(..));
    let reason =
        explanation.reason + if is_unknown { " (no such group exists; it was judged without tags)" } else { "" };
    let (allowed, roles) = (explanation.is_allowed, roles(&caller));
    Ok(v1::ExplainResponse { allowed, reason, statement_id, statement, roles, hidden_features, unwritable_features })
}

fn unwritable(caller: &Caller, group: &Arc<FeatureGroup>) -> Result<Vec<v1::HiddenFeature>, Error> {
    let protected = caller.protected_features(group)?;
    let features = group.schema.features().iter().filter_map(|feature| {
        let statement_id = protected.write_forbidden_by(feature.ordinal)?.to_string();
        Some(v1::HiddenFeature { name: feature.name.clone(), statement_id })
    });
    Ok(features.collect())
}

fn impersonate(access: &AccessControl, router: &Router, request: &v1::ExplainRequest) -> Result<Caller, Error> {
    let invalid = |_| Error::invalid(format!("{:?} is not an IP address", request.source_ip));
    let source_ip = (!request.source_ip.is_empty()).then(|| request.source_ip.parse()).transpose().map_err(invalid)?;
    let is_tls = router.caller().connection().is_some_and(|connection| connection.is_tls);
    access.impersonate(&request.principal, &request.roles, source_ip, is_tls)
}

fn roles(caller: &Caller) -> Vec<String> {
    caller.principal().map(|principal| principal.roles().iter().cloned().collect()).unwrap_or_default()
}
