//! Lists access keys, revokes them, and sets their expiries. The key file has the keys, and the catalog their states.

use granary_auth::{AccessControl, AccessKey, Action, Resource};
use granary_catalog::KeyStates;
use granary_proto::internal::KeyTime;
use granary_proto::internal::meta_command::Command;
use granary_proto::v1::AccessKeyDescription;
use granary_types::{Error, ErrorKind};
use serde_json::{Value, json};

use crate::Router;
use crate::admin::feature_services::done;

impl Router {
    /// The keys in this process's key file, by principal and id, with their last uses in any process.
    ///
    /// # Errors
    /// `Unavailable` if the meta group does not respond.
    pub async fn list_access_keys(&self, access: &AccessControl) -> Result<Vec<AccessKeyDescription>, Error> {
        self.caller.authorize(Action::ListAccessKeys, Resource::Cluster)?;
        // The reports come first, because a use leaves them once the catalog has it.
        let reports = self.process_reports().await?;
        self.sync_catalog(None).await?;
        let mut states = KeyStates::clone(&self.context.view().key_states);
        for report in reports {
            states.record_uses(&report.key_uses);
        }
        let (keys, now_ms) = (access.keys(), self.context.runtime.now_millis());
        let in_file = keys.all().filter(|key| !access.is_process_key(key));
        let mut listed: Vec<_> = in_file.map(|key| describe(key, &states, now_ms)).collect();
        listed.sort_by(|a, b| (&a.principal, &a.id).cmp(&(&b.principal, &b.id)));
        Ok(listed)
    }

    /// Ends a key for ever. A repetition changes nothing.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a key of Granary's processes; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn revoke_access_key(&self, access: &AccessControl, id: &str) -> Result<(), Error> {
        let key = self.key_to_change(access, id)?;
        key.check_may_end()?;
        let details = json!({ "revoke": id, "owner": &**key.principal().name() });
        let command = Command::RevokeKey(KeyTime { id: key.id, at_ms: self.context.runtime.now_millis() });
        self.change_key(access, command, details).await
    }

    /// Sets the time at which a key ends, in milliseconds since the Unix epoch; `None` for never.
    ///
    /// # Errors
    /// As [`Router::revoke_access_key`]; `Invalid` for a revoked key, and if the key file ends the key earlier.
    pub async fn expire_access_key(&self, access: &AccessControl, id: &str, at_ms: Option<u64>) -> Result<(), Error> {
        let key = self.key_to_change(access, id)?;
        key.check_expiry(at_ms)?;
        let details = json!({ "expire": id, "owner": &**key.principal().name(), "expires_at_ms": at_ms });
        self.change_key(access, Command::ExpireKey(KeyTime { id: key.id, at_ms: at_ms.unwrap_or(0) }), details).await
    }

    fn key_to_change(&self, access: &AccessControl, id: &str) -> Result<AccessKey, Error> {
        self.caller.authorize(Action::ChangeAccessKeys, Resource::Cluster)?;
        // The message does not repeat the id, which may be a secret that was pasted by mistake.
        let unknown = || Error::new(ErrorKind::NotFound, "the router's key file has no access key with this id");
        let key = access.keys().get(id).cloned().ok_or_else(unknown)?;
        if access.is_administrator(key.principal()) && !self.caller.is_unrestricted() {
            let reason = "only administrators may change the key of an administrator";
            return Err(self.caller.refuse(Action::ChangeAccessKeys, Resource::Cluster, reason));
        }
        Ok(key)
    }

    async fn change_key(&self, access: &AccessControl, command: Command, details: Value) -> Result<(), Error> {
        self.wait_until_formed("changes of keys outside the key file").await?;
        let audit = self.caller.authorize_change(Action::ChangeAccessKeys, Resource::Cluster, details)?;
        self.execute_change("change_access_key", audit, command, done, |_| None).await?;
        access.apply_key_states();
        Ok(())
    }
}

fn describe(key: &AccessKey, states: &KeyStates, now_ms: u64) -> AccessKeyDescription {
    let (revoked_at_ms, expires_at_ms) = (key.revoked_at_ms(states), key.expires_at_ms(states));
    let state = match (revoked_at_ms, expires_at_ms) {
        (Some(_), _) => "revoked",
        (None, Some(end)) if end <= now_ms => "expired",
        (None, _) => "active",
    };
    AccessKeyDescription {
        id: key.id.clone(),
        principal: key.principal().name().to_string(),
        roles: key.principal().roles().iter().cloned().collect(),
        state: state.to_owned(),
        expires_at_ms: expires_at_ms.unwrap_or(0),
        revoked_at_ms: revoked_at_ms.unwrap_or(0),
        last_used_at_ms: states.uses.get(&key.id).copied().unwrap_or(0).max(key.last_used_at_ms()),
    }
}
