//! Stores and evaluates the permissions on tables that Lake Formation grants to principals.
//!
//! Every new table is open to everybody, which Lake Formation represents as a grant to `IAM_ALLOWED_PRINCIPALS`. After
//! that is revoked, only explicit grants count.
//!
//! | document below `lake-formation/permissions/<database>/<table>/<created>/` | meaning |
//! |---|---|
//! | `iam-revoked` | the table is no longer open to everybody |
//! | `<hash of the principal>-<permission>` | a grant |
//!
//! Each grant is a separate document, so that processes which change grants at the same time do not overwrite each
//! other's. The names of the documents alone determine the permissions. `<created>` is the table's creation time: a new
//! table of the same name starts without grants.

use std::collections::{BTreeMap, BTreeSet};

use granary_auth::Caller;
use object_store::Result;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::documents::{Documents, digest};
use crate::identity;

const IAM_REVOKED: &str = "iam-revoked";
/// Lake Formation's principal for everybody with access through IAM, which is every caller here.
pub(crate) const EVERYBODY: &str = "IAM_ALLOWED_PRINCIPALS";
pub(crate) const ALL: &str = "ALL";

/// The permissions of every new table, as the APIs write them.
pub(crate) fn open_to_everybody() -> Value {
    json!([{ "Principal": { "DataLakePrincipalIdentifier": EVERYBODY }, "Permissions": [ALL] }])
}

/// The permissions that can be granted on a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permission {
    Alter,
    Delete,
    Describe,
    Drop,
    Insert,
    Select,
}

impl Permission {
    pub(crate) const ALL: [Self; 6] =
        [Self::Alter, Self::Delete, Self::Describe, Self::Drop, Self::Insert, Self::Select];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Alter => "ALTER",
            Self::Delete => "DELETE",
            Self::Describe => "DESCRIBE",
            Self::Drop => "DROP",
            Self::Insert => "INSERT",
            Self::Select => "SELECT",
        }
    }
}

/// Identifies a table, and not another table that has or had its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableId {
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) created_ms: u64,
}

/// A permission that was granted to a principal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) principal: String,
    pub(crate) grantable: bool,
    pub(crate) granted_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Revoked {
    revoked_ms: u64,
}

/// The administrators of the data lake. As on AWS, they see every table but cannot read it without a grant.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Administrators {
    pub(crate) administrators: Vec<String>,
    pub(crate) readers: Vec<String>,
}

/// The grants on a table: the names of its documents.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct TableGrants(BTreeSet<String>);

impl TableGrants {
    pub(crate) fn is_open(&self) -> bool {
        !self.0.contains(IAM_REVOKED)
    }

    /// Whether the permission was granted to this principal.
    pub(crate) fn has(&self, principal: &str, permission: Permission) -> bool {
        self.0.contains(&grant_name(&digest(&[principal]), permission))
    }

    /// The permissions by the hash of the principal.
    pub(crate) fn grants(&self) -> BTreeMap<String, Vec<Permission>> {
        let mut grants: BTreeMap<String, Vec<Permission>> = BTreeMap::new();
        for (hash, name) in self.0.iter().filter_map(|name| name.split_once('-')) {
            let permission = Permission::ALL.into_iter().find(|permission| permission.name() == name);
            if let Some(permission) = permission {
                grants.entry(hash.to_owned()).or_default().push(permission);
            }
        }
        grants
    }

    /// Whether one of `principals` has the permission. Every permission includes Describe.
    fn allows(&self, principals: &[String], permission: Permission) -> bool {
        let any = |permission| principals.iter().any(|principal| self.has(principal, permission));
        self.is_open()
            || any(permission)
            || (permission == Permission::Describe && Permission::ALL.into_iter().any(any))
    }
}

fn grant_name(hash: &str, permission: Permission) -> String {
    format!("{hash}-{}", permission.name())
}

/// The permissions of all tables. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Permissions {
    documents: Documents,
    /// The principals that the caller is in Lake Formation: its user and roles, and all principals of the account.
    principals: Vec<String>,
}

impl Permissions {
    pub(crate) fn new(documents: Documents, caller: &Caller, account_id: &str) -> Self {
        let mut principals = identity::iam_arns(caller, account_id);
        principals.extend([account_id.to_owned(), format!("{account_id}:IAMPrincipals")]);
        Self { documents, principals }
    }

    fn path(&self, table: &TableId, name: &str) -> Path {
        let created = table.created_ms.to_string();
        self.documents.path(&["lake-formation", "permissions", &table.database, &table.name, &created, name])
    }

    fn settings_path(&self) -> Path {
        self.documents.path(&["lake-formation", "administrators"])
    }

    /// The grants on the tables of a database, on one table, or on all tables. A table whose permissions never changed
    /// has no entry.
    pub(crate) async fn table_grants(&self, prefix: &[&str]) -> Result<BTreeMap<TableId, TableGrants>> {
        let root = self.documents.path(&["lake-formation", "permissions"]);
        let directory = prefix.iter().fold(root.clone(), |path, segment| path.join(*segment));
        let mut table_grants: BTreeMap<TableId, TableGrants> = BTreeMap::new();
        for meta in self.documents.list(&directory).await? {
            let parts = meta.location.prefix_match(&root).into_iter().flatten();
            let parts: Vec<String> = parts.map(|part| part.as_ref().to_owned()).collect();
            let [database, name, created, document] = parts.as_slice() else { continue };
            let Ok(created_ms) = created.parse() else { continue };
            let table = TableId { database: database.clone(), name: name.clone(), created_ms };
            table_grants.entry(table).or_default().0.insert(document.clone());
        }
        Ok(table_grants)
    }

    /// The tables below `prefix` on which the caller lacks the permission. Some may not exist any more.
    pub(crate) async fn denied_tables(&self, prefix: &[&str], permission: Permission) -> Result<Vec<TableId>> {
        let table_grants = self.table_grants(prefix).await?;
        let denied =
            table_grants.into_iter().filter(|(_, table_grants)| !table_grants.allows(&self.principals, permission));
        let denied: Vec<TableId> = denied.map(|(table, _)| table).collect();
        if permission == Permission::Describe && !denied.is_empty() && self.caller_administers().await? {
            return Ok(Vec::new());
        }
        Ok(denied)
    }

    async fn caller_administers(&self) -> Result<bool> {
        let Administrators { administrators, readers } = self.administrators().await?;
        Ok(administrators.iter().chain(&readers).any(|principal| self.principals.contains(principal)))
    }

    pub(crate) async fn administrators(&self) -> Result<Administrators> {
        Ok(self.documents.get(&self.settings_path()).await?.unwrap_or_default())
    }

    pub(crate) async fn set_administrators(&self, administrators: &Administrators) -> Result<()> {
        self.documents.put(&self.settings_path(), administrators).await
    }

    /// Deletes the permissions of a table that was deleted. Every query lists the permissions of all tables.
    pub(crate) async fn forget(&self, table: &TableId) -> Result<()> {
        let created = table.created_ms.to_string();
        let directory = self.documents.path(&["lake-formation", "permissions", &table.database, &table.name, &created]);
        for document in self.documents.list(&directory).await? {
            self.documents.delete(&document.location).await?;
        }
        Ok(())
    }

    /// Opens a table to everybody.
    pub(crate) async fn grant_everybody(&self, table: &TableId) -> Result<()> {
        self.documents.delete(&self.path(table, IAM_REVOKED)).await.map(drop)
    }

    /// Restricts a table to principals with grants.
    pub(crate) async fn revoke_everybody(&self, table: &TableId, revoked_ms: u64) -> Result<()> {
        self.documents.put(&self.path(table, IAM_REVOKED), &Revoked { revoked_ms }).await
    }

    pub(crate) async fn grant(&self, table: &TableId, permission: Permission, grant: &Grant) -> Result<()> {
        self.documents.put(&self.path(table, &grant_name(&digest(&[&grant.principal]), permission)), grant).await
    }

    pub(crate) async fn revoke(&self, table: &TableId, permission: Permission, principal: &str) -> Result<()> {
        self.documents.delete(&self.path(table, &grant_name(&digest(&[principal]), permission))).await.map(drop)
    }

    /// The grant to a principal, by its hash; `None` if it was revoked in the meantime.
    pub(crate) async fn grant_of(&self, table: &TableId, hash: &str, permission: Permission) -> Result<Option<Grant>> {
        self.documents.get(&self.path(table, &grant_name(hash, permission))).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    const ACCOUNT: &str = "000000000000";

    fn table(created_ms: u64) -> TableId {
        TableId { database: "d".to_owned(), name: "t".to_owned(), created_ms }
    }

    async fn is_closed(permissions: &Permissions, permission: Permission) -> bool {
        permissions.denied_tables(&["d", "t"], permission).await.expect("read") == [table(1)]
    }

    #[tokio::test]
    async fn grants_by_one_process_apply_to_all_processes() {
        let documents = Documents::new(Arc::new(InMemory::new()), Path::from("_granary"));
        let [one, other] =
            [documents.clone(), documents].map(|documents| Permissions::new(documents, &Caller::trusted(), ACCOUNT));
        assert!(!is_closed(&other, Permission::Select).await);
        one.revoke_everybody(&table(1), 5).await.expect("kept");
        assert!(is_closed(&other, Permission::Select).await && is_closed(&other, Permission::Describe).await);
        let grant = |principal: &str| Grant { principal: principal.to_owned(), grantable: false, granted_ms: 5 };
        one.grant(&table(1), Permission::Select, &grant("arn:aws:iam::000000000000:role/others")).await.expect("kept");
        assert!(is_closed(&other, Permission::Select).await);
        for principal in ["arn:aws:iam::000000000000:role/granary", ACCOUNT, "000000000000:IAMPrincipals"] {
            one.grant(&table(1), Permission::Insert, &grant(principal)).await.expect("kept");
            assert!(is_closed(&other, Permission::Select).await, "{principal}");
            assert!(!is_closed(&other, Permission::Describe).await, "{principal}");
            one.grant(&table(1), Permission::Select, &grant(principal)).await.expect("kept");
            assert!(!is_closed(&other, Permission::Select).await, "{principal}");
            for permission in [Permission::Insert, Permission::Select] {
                one.revoke(&table(1), permission, principal).await.expect("kept");
            }
            assert!(is_closed(&other, Permission::Describe).await, "{principal}");
        }
        one.grant_everybody(&table(1)).await.expect("kept");
        assert!(!is_closed(&other, Permission::Select).await);
    }

    #[test]
    fn names_of_documents_determine_the_permissions() {
        let hash = digest(&["somebody"]);
        let table_grants = TableGrants([IAM_REVOKED.to_owned(), grant_name(&hash, Permission::Drop)].into());
        assert!(
            !table_grants.is_open()
                && table_grants.has("somebody", Permission::Drop)
                && !table_grants.has("somebody", Permission::Select)
        );
        assert_eq!(table_grants.grants(), BTreeMap::from([(hash, vec![Permission::Drop])]));
    }
}
