//! Grants, revokes and lists permissions on tables.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::LakeFormation;
use super::operations::{LakeFormationRequest, check_principal, invalid, not_found, store_failed};
use crate::documents::digest;
use crate::json::{AwsError, JsonResult, epoch_seconds, paginate};
use crate::table_permissions::{ALL, EVERYBODY, Grant, Permission, TableGrants, TableId};

/// Parses the names of permissions; `ALL` means every permission.
fn permissions_of(names: &[String]) -> Result<Vec<Permission>, AwsError> {
    let mut permissions = Vec::new();
    for name in names {
        match Permission::ALL.into_iter().find(|permission| permission.name() == name) {
            Some(permission) => permissions.push(permission),
            None if name == ALL => permissions.extend(Permission::ALL),
            None => return Err(invalid(format!("{name:?} is no permission on a table"))),
        }
    }
    permissions.sort_unstable();
    permissions.dedup();
    Ok(permissions)
}

/// The names of permissions, with `ALL` first if all are there.
fn names(permissions: &[Permission]) -> Vec<&'static str> {
    let all = (permissions.len() == Permission::ALL.len()).then_some(ALL);
    all.into_iter().chain(permissions.iter().map(|permission| permission.name())).collect()
}

impl LakeFormation {
    /// The table in a call's `Resource`.
    async fn table(&self, resource: Option<&Map<String, Value>>) -> Result<TableId, AwsError> {
        let resource = resource.ok_or_else(|| invalid("Resource is missing"))?;
        let text = |of: &Value, member: &str| of.get(member).and_then(Value::as_str).map(str::to_owned);
        let whole = |table: &Value| {
            let excluded = table.get("ColumnWildcard")?.get("ExcludedColumnNames").and_then(Value::as_array);
            excluded.is_none_or(Vec::is_empty).then_some(())
        };
        let table = match (resource.get("Table"), resource.get("TableWithColumns")) {
            (Some(table), None) => table,
            (None, Some(table)) if whole(table).is_some() => table,
            (None, Some(_)) => return Err(invalid("Granary has no permissions on single columns: name the table")),
            _ => return Err(invalid("Granary keeps permissions on tables only: Resource must be a Table")),
        };
        self.check_catalog(text(table, "CatalogId").as_deref())?;
        let database = text(table, "DatabaseName").ok_or_else(|| invalid("DatabaseName is missing"))?;
        let name = text(table, "Name")
            .ok_or_else(|| invalid("Granary keeps permissions on each table by its name: Name is missing"))?;
        let found = self.glue.table_id(&database, &name).await?;
        let found = found.ok_or_else(|| not_found(format!("Table {database}.{name} not found.")))?;
        self.glue.check_concealed(&found.database, &found.name)?;
        Ok(found)
    }

    /// The stored grants on one table.
    async fn table_grants(&self, table: &TableId) -> Result<TableGrants, AwsError> {
        let table_grants =
            self.permissions.table_grants(&[&table.database, &table.name]).await.map_err(|e| store_failed(&e))?;
        Ok(table_grants.get(table).cloned().unwrap_or_default())
    }

    pub(super) async fn grant_permissions(&self, request: &LakeFormationRequest) -> JsonResult {
        let (principal, table, permissions) = self.parse_change(request).await?;
        let Some(permissions) = permissions else {
            self.permissions.grant_everybody(&table).await.map_err(|e| store_failed(&e))?;
            return Ok(json!({}));
        };
        check_principal(&principal)?;
        let grantable = permissions_of(&request.permissions_with_grant_option)?;
        if let Some(other) = grantable.iter().find(|permission| !permissions.contains(permission)) {
            return Err(invalid(format!("{} may not be passed on: it is not among Permissions", other.name())));
        }
        let granted_ms = self.runtime.now_millis();
        for permission in permissions {
            let grantable = grantable.contains(&permission);
            let grant = Grant { principal: principal.clone(), grantable, granted_ms };
            self.permissions.grant(&table, permission, &grant).await.map_err(|e| store_failed(&e))?;
        }
        Ok(json!({}))
    }

    pub(super) async fn revoke_permissions(&self, request: &LakeFormationRequest) -> JsonResult {
        let (principal, table, permissions) = self.parse_change(request).await?;
        let table_grants = self.table_grants(&table).await?;
        let nothing = |what: &str| invalid(format!("No permissions revoked. Grantee does not have: [{what}]"));
        let Some(permissions) = permissions else {
            if !table_grants.is_open() {
                return Err(nothing(ALL));
            }
            let now = self.runtime.now_millis();
            self.permissions.revoke_everybody(&table, now).await.map_err(|e| store_failed(&e))?;
            return Ok(json!({}));
        };
        let has = |permission: &Permission| table_grants.has(&principal, *permission);
        // Revoking ALL removes whatever was granted; a named permission must have been granted.
        let missing = permissions.iter().find(|permission| !has(permission));
        if let Some(missing) = missing
            && !(request.permissions.iter().any(|name| name == ALL) && permissions.iter().any(has))
        {
            return Err(nothing(missing.name()));
        }
        for permission in permissions {
            self.permissions.revoke(&table, permission, &principal).await.map_err(|e| store_failed(&e))?;
        }
        Ok(json!({}))
    }

    /// The principal, the table and the permissions of a change; `None` for everybody, who have all permissions or
    /// none.
    async fn parse_change(
        &self,
        request: &LakeFormationRequest,
    ) -> Result<(String, TableId, Option<Vec<Permission>>), AwsError> {
        if request.condition.is_some() {
            return Err(invalid("Granary has no conditions on permissions"));
        }
        let principal = request.principal.clone().ok_or_else(|| invalid("Principal is missing"))?;
        let principal = principal.data_lake_principal_identifier;
        let permissions = permissions_of(&request.permissions)?;
        if permissions.is_empty() {
            return Err(invalid("Permissions is empty"));
        }
        let table = self.table(request.resource.as_ref()).await?;
        if principal != EVERYBODY {
            return Ok((principal, table, Some(permissions)));
        }
        if permissions.len() < Permission::ALL.len() || !request.permissions_with_grant_option.is_empty() {
            return Err(invalid(format!("{EVERYBODY} have ALL on a table or nothing, and pass nothing on")));
        }
        Ok((principal, table, None))
    }

    pub(super) async fn list_permissions(&self, request: &LakeFormationRequest) -> JsonResult {
        if let Some(kind) = request.resource_type.as_deref().filter(|kind| *kind != "TABLE") {
            return Err(invalid(format!("Granary keeps permissions on tables only, not on {kind}")));
        }
        let (tables, prefix) = match &request.resource {
            Some(resource) => {
                let table = self.table(Some(resource)).await?;
                let prefix = vec![table.database.clone(), table.name.clone()];
                (vec![table], prefix)
            }
            None => (self.glue.table_ids().await?, Vec::new()),
        };
        let prefix: Vec<&str> = prefix.iter().map(String::as_str).collect();
        let table_grants = self.permissions.table_grants(&prefix).await.map_err(|e| store_failed(&e))?;
        let principal = request.principal.as_ref().map(|principal| principal.data_lake_principal_identifier.as_str());
        let entries = entries(&tables, &table_grants, principal);
        let (entries, next) =
            paginate(&entries, |entry| &entry.key, request.next_token.as_deref(), request.page_size());
        let mut list = Vec::with_capacity(entries.len());
        for entry in entries {
            list.extend(self.described_entry(entry).await?);
        }
        Ok(json!({ "PrincipalResourcePermissions": list, "NextToken": next }))
    }

    /// Describes an entry; `None` if everything was revoked in the meantime.
    async fn described_entry(&self, entry: &Entry<'_>) -> Result<Option<Value>, AwsError> {
        let table = json!({ "Table": {
            "CatalogId": self.account_id, "DatabaseName": entry.table.database, "Name": entry.table.name,
        } });
        let Some((hash, permissions)) = &entry.grants else {
            return Ok(Some(json!({
                "Principal": { "DataLakePrincipalIdentifier": EVERYBODY },
                "Resource": table, "Permissions": [ALL], "PermissionsWithGrantOption": [],
            })));
        };
        let (mut granted, mut grantable, mut newest) = (Vec::new(), Vec::new(), None::<Grant>);
        for permission in permissions {
            let grant =
                self.permissions.grant_of(entry.table, hash, *permission).await.map_err(|e| store_failed(&e))?;
            let Some(grant) = grant else { continue };
            granted.push(*permission);
            grantable.extend(grant.grantable.then_some(*permission));
            newest = newest.into_iter().chain([grant]).max_by_key(|grant| grant.granted_ms);
        }
        Ok(newest.map(|grant| {
            json!({
                "Principal": { "DataLakePrincipalIdentifier": grant.principal },
                "Resource": table,
                "Permissions": names(&granted),
                "PermissionsWithGrantOption": names(&grantable),
                "LastUpdated": epoch_seconds(grant.granted_ms),
            })
        }))
    }
}

/// The permissions of one principal on one table, as an entry of a list.
struct Entry<'a> {
    /// The sort key of the list.
    key: String,
    table: &'a TableId,
    /// The principal's hash and its permissions; `None` for everybody, who have all.
    grants: Option<(String, Vec<Permission>)>,
}

/// The entries for all principals on all tables, or only those of `principal`.
fn entries<'a>(
    tables: &'a [TableId],
    table_grants: &BTreeMap<TableId, TableGrants>,
    principal: Option<&str>,
) -> Vec<Entry<'a>> {
    let untouched = TableGrants::default();
    let hash = principal.map(|principal| digest(&[principal]));
    let mut entries = Vec::new();
    for table in tables {
        let table_grants = table_grants.get(table).unwrap_or(&untouched);
        let key = format!("{}/{}/", table.database, table.name);
        if table_grants.is_open() && principal.is_none_or(|principal| principal == EVERYBODY) {
            entries.push(Entry { key: key.clone(), table, grants: None });
        }
        for (of, permissions) in table_grants.grants() {
            if hash.as_ref().is_none_or(|hash| *hash == of) {
                entries.push(Entry { key: format!("{key}{of}"), table, grants: Some((of, permissions)) });
            }
        }
    }
    entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    entries
}
