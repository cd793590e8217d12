//! Grants and revokes the ready-made roles, by putting and deleting their policies.

use granary_auth::{AccessControl, Action, Grant, GrantedRole, Resource};
use granary_proto::v1::{GrantRequest, PutPolicyRequest};
use granary_types::{Error, ErrorKind};

use crate::Router;

impl Router {
    /// Puts a policy for each group of a request, and returns their names.
    ///
    /// # Errors
    /// `NotFound` for an unknown principal or group, before anything is changed; otherwise as [`Router::put_policy`].
    pub async fn grant(&self, access: &AccessControl, request: &GrantRequest) -> Result<Vec<String>, Error> {
        let (role, grantee) = self.parse_grant(access, request, request.allow_unknown).await?;
        let grants = request.feature_groups.iter().map(|pattern| Grant::new(&grantee, role, pattern));
        let grants: Vec<_> = grants.collect::<Result<_, _>>()?;
        let view = self.context.view();
        let is_unknown = |name: &&String| !name.contains('*') && view.group(name).is_none_or(|it| it.name != **name);
        if let Some(unknown) = request.feature_groups.iter().find(is_unknown)
            && role != GrantedRole::Owner
            && !request.allow_unknown
        {
            return Err(view.unknown_group(unknown));
        }
        for grant in &grants {
            let (name, text) = (grant.policy_name(), grant.policy_text());
            self.put_policy(PutPolicyRequest { name, text, ..Default::default() }).await?;
        }
        Ok(grants.iter().map(Grant::policy_name).collect())
    }

    /// Deletes the policies of [`Router::grant`], and returns their names.
    ///
    /// # Errors
    /// `NotFound` if one is missing, before anything is changed; otherwise as [`Router::delete_policy`].
    pub async fn revoke(&self, access: &AccessControl, request: &GrantRequest) -> Result<Vec<String>, Error> {
        let (role, grantee) = self.parse_grant(access, request, true).await?;
        let mut names = Vec::new();
        for pattern in &request.feature_groups {
            let name = Grant::new(&grantee, role, pattern)?.policy_name();
            if self.context.view().policies().get(&name).is_err() {
                let message = format!("{grantee} was not granted {role} on {pattern}: see the list of policies");
                return Err(Error::new(ErrorKind::NotFound, message));
            }
            if !names.contains(&name) {
                names.push(name);
            }
        }
        for name in &names {
            self.delete_policy(name).await?;
        }
        Ok(names)
    }

    /// Checks the permission, brings the catalog up to date, and returns the role and whom it is for.
    async fn parse_grant(
        &self,
        access: &AccessControl,
        request: &GrantRequest,
        allow_unknown: bool,
    ) -> Result<(GrantedRole, String), Error> {
        self.caller.authorize(Action::ChangePolicies, Resource::Cluster)?;
        let (role, name) = (request.role.parse()?, &request.grantee);
        if request.feature_groups.is_empty() {
            return Err(Error::invalid("name at least one feature group, or `*` for all"));
        }
        self.sync_catalog(None).await?;
        match access.principal_of_key(name).await {
            Some(principal) => Ok((role, principal.to_string())),
            // Roles, and the principals of tokens and certificates, are not known in advance.
            None if allow_unknown || name.contains(':') => Ok((role, name.clone())),
            None => {
                let message =
                    format!("no access key has the id or the principal {name:?}; a role is written role:NAME");
                Err(Error::new(ErrorKind::NotFound, message))
            }
        }
    }
}
