//! Copies to the catalog who may read the tables of feature groups that Lake Formation has closed.
//!
//! The documents of [`crate::table_permissions`] are the source. From the catalog, every check of `ReadHistory` obeys them,
//! so they also bind SQL, joins, subscriptions and the files.

use std::time::Duration;

use granary_auth::Caller;
use granary_catalog::{CatalogView, DENY_BY_DEFAULT_VERSION};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{ClosedHistories, HistoryReaders};
use granary_shard_client::ClusterClient;
use granary_types::{Error, ErrorKind};

use crate::documents::Documents;
use crate::glue::group_of_table;
use crate::identity::SHARED_ROLE;
use crate::table_permissions::{Permission, Permissions, TableGrants, TableId};

const CATALOG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the copy may lack a change whose process has ended in the middle.
const REPAIR_INTERVAL: Duration = Duration::from_mins(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the catalog's copy up to date. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ClosedHistoriesCopier {
    client: ClusterClient,
    permissions: Permissions,
    account_id: String,
}

impl ClosedHistoriesCopier {
    pub(crate) fn new(client: ClusterClient, documents: Documents, account_id: &str) -> Self {
        let permissions = Permissions::new(documents, &Caller::trusted(), account_id);
        Self { client, permissions, account_id: account_id.to_owned() }
    }

    /// Copies at the start, which covers an upgrade and a restore, and then now and again.
    pub(crate) async fn run(self) {
        loop {
            let copied =
                Box::pin(self.copy()).await.inspect_err(|error| tracing::debug!(%error, "copy closed histories"));
            self.client.runtime().sleep(if copied.is_ok() { REPAIR_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Returns when the catalog equals the documents. Of two processes that copy at once, the later one reads last.
    ///
    /// # Errors
    /// `Unavailable`, also while the cluster version is too low for a copy that is needed.
    pub(crate) async fn copy(&self) -> Result<(), Error> {
        loop {
            let catalog = self.client.current_catalog(CATALOG_TIMEOUT).await?;
            let wanted = self.read(&catalog).await;
            let wanted = wanted.map_err(|it| Error::new(ErrorKind::Unavailable, format!("read the grants: {it}")))?;
            if wanted == *catalog.closed_histories {
                return Ok(());
            }
            catalog.membership().check_version(DENY_BY_DEFAULT_VERSION, "restrictions of Lake Formation")?;
            self.client.propose(Command::SetClosedHistories(wanted)).await?;
        }
    }

    async fn read(&self, catalog: &CatalogView) -> object_store::Result<ClosedHistories> {
        // A deleted group has no table in Glue, and its files stay as closed as they were.
        let mut closed = ClosedHistories::clone(&catalog.closed_histories);
        closed.by_feature_group.retain(|id, _| catalog.deleted_groups().iter().any(|group| group.id.0 == *id));
        for (table, grants) in self.permissions.table_grants(&[]).await? {
            let group = group_of_table(catalog, &table.database, &table.name);
            if let Some(group) = group.filter(|group| group.created_at_ms == table.created_ms && !grants.is_open())
                && let Some(readers) = self.readers(&table, &grants).await?
            {
                closed.by_feature_group.insert(group.id.0, readers);
            }
        }
        Ok(closed)
    }

    /// `None` if a grant is for every caller.
    async fn readers(&self, table: &TableId, grants: &TableGrants) -> object_store::Result<Option<HistoryReaders>> {
        let (account, mut readers) = (&self.account_id, HistoryReaders::default());
        for (hash, _) in grants.grants().iter().filter(|(_, granted)| granted.contains(&Permission::Select)) {
            let Some(grant) = self.permissions.grant_of(table, hash, Permission::Select).await? else { continue };
            let of_account = grant.principal.strip_prefix(&format!("arn:aws:iam::{account}:"));
            match of_account.and_then(|name| name.split_once('/')) {
                Some(("role", SHARED_ROLE)) => return Ok(None),
                Some(("role", role)) => readers.roles.push(role.to_owned()),
                Some((_, user)) => readers.principals.push(user.to_owned()),
                None if grant.principal.trim_end_matches(":IAMPrincipals") == account => return Ok(None),
                None => {}
            }
        }
        Ok(Some(readers))
    }
}
