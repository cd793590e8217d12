//! `granary offline move-warehouse` and `adopt-warehouse`: change which warehouse the cluster uses.
//!
//! A move first gives the catalog the new URL and a new token, so that all processes stop to use the old warehouse. Only then
//! does it write the token there. So a copy that has the token has every load and purge.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use granary_catalog::{CatalogView, set_warehouse};
use granary_offline_store::{Claim, Warehouse};
use granary_proto::convert::feature_group_to_wire;
use granary_proto::internal::SetWarehouse;
use granary_proto::v1;
use granary_runtime::Runtime;
use granary_server::args::ObjectArgs;
use granary_server::cluster::first_catalog;
use granary_server::config::Config;
use granary_server::roles;
use granary_server::roles::offline::owner_monitor;
use granary_statistics::StatisticsStore;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::stored_catalog::{self, typed};
use crate::client;
use crate::commands::global::{self, Global};
use crate::output::Output;

/// A move or an adoption raises the token to the next multiple of this number, which no job that is under way can reach.
const TOKENS_PER_MOVE: u64 = 1 << 32;

/// A warehouse, and the cluster that it is for.
#[derive(Debug, Args)]
pub(crate) struct WarehouseArgs {
    #[command(flatten)]
    pub(crate) objects: ObjectArgs,
    /// Data directory of `granary dev`, if the offline store is in it [default: ./granary-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Addresses of nodes, separated by commas [default: cluster.seeds if it is configured, otherwise the endpoint]
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) seeds: Vec<String>,
}

/// The connection of a command to the cluster and to the warehouse of its configuration.
pub(super) struct WarehouseCommand<'a> {
    pub(super) args: &'a WarehouseArgs,
    pub(super) config: &'a Config,
    pub(super) runtime: &'a Runtime,
    pub(super) global: &'a Global,
}

impl WarehouseCommand<'_> {
    /// Closes the warehouse, so that it can be copied to `new_url`. Can be repeated after a failure.
    pub(super) async fn move_to(&self, new_url: &str) -> anyhow::Result<()> {
        let (new, catalog) = (Warehouse::location_of(new_url).map_err(typed)?, self.catalog().await?);
        let warehouse = self.open(&catalog, Claim::Never).await?;
        let recorded =
            catalog.warehouse.as_ref().ok_or_else(|| Error::invalid("the cluster has used no warehouse yet"))?;
        if new == warehouse.location() {
            return Err(Error::invalid(format!("--object-store must name the old warehouse: location={new}")).into());
        }
        let old_token = warehouse.token().await.map_err(typed)?;
        let token = if recorded.location == new && next_token(old_token) > recorded.token {
            let message = format!("this move was made before: do not copy again if {new} has been used since");
            return Err(Error::new(ErrorKind::InUse, message).into());
        } else if recorded.location == new {
            recorded.token
        } else {
            recorded.check_location(warehouse.location())?;
            if old_token < recorded.token {
                return Err(Error::invalid("the old warehouse is itself an incomplete or outdated copy").into());
            }
            check_no_files_wait(&warehouse, &catalog).await?;
            let token = next_token(old_token);
            self.record(&catalog, &new, token, Vec::new()).await?;
            token
        };
        self.runtime.sleep(2 * owner_monitor::INTERVAL).await;
        warehouse.put_token(token).await.map_err(typed)?;
        let old = warehouse.location();
        Output::new(self.global.output).write_result(
            || format!("{old} is no longer used: make {new} an exact copy of it, and then restart with that object_store.url"),
            || json!({ "from": old, "to": new }),
        )
    }

    /// Makes the warehouse that of the cluster, whatever it lacks.
    pub(super) async fn adopt(&self) -> anyhow::Result<()> {
        let catalog = self.catalog().await?;
        let warehouse = self.open(&catalog, Claim::IfUnused).await?;
        let recorded = catalog.warehouse.as_ref().map_or(0, |recorded| recorded.token);
        let token = next_token(warehouse.token().await.map_err(typed)?.max(recorded));
        let restored = restored_groups(&warehouse, &catalog).await?;
        let names: Vec<String> = restored.iter().map(|group| group.name.clone()).collect();
        let location = warehouse.location();
        // The catalog comes first, so that the warehouse stays refused if either step fails.
        self.record(&catalog, location, token, restored).await?;
        warehouse.put_token(token).await.map_err(typed)?;
        let drop_again =
            |name: &String| format!("\nit has files of a dropped group: repeat `granary offline drop {name}`");
        Output::new(self.global.output).write_result(
            || {
                let drops: String = names.iter().map(drop_again).collect();
                format!("the cluster uses {location} as it is: `granary offline status` names the tables that lack something{drops}")
            },
            || json!({ "location": location, "groups_to_drop_again": names }),
        )
    }

    async fn catalog(&self) -> anyhow::Result<CatalogView> {
        let seeds = global::seeds(&self.args.seeds, self.config, self.global);
        Ok(CatalogView::from_wire(&first_catalog(seeds, &self.global.nodes, false).await?)?)
    }

    async fn open(&self, catalog: &CatalogView, claim: Claim) -> anyhow::Result<Warehouse> {
        let warehouse = roles::offline::warehouse(self.config, self.runtime).await?;
        let warehouse = warehouse.for_cluster(catalog.cluster, claim).await.map_err(typed)?;
        warehouse.owner().map_err(typed)?;
        Ok(warehouse)
    }

    async fn record(
        &self,
        catalog: &CatalogView,
        location: &str,
        token: u64,
        restored_groups: Vec<v1::FeatureGroup>,
    ) -> anyhow::Result<()> {
        let previous = catalog.warehouse.as_ref().map(|recorded| recorded.location.clone()).unwrap_or_default();
        let nodes = catalog.nodes().iter().map(|node| client::channel(&node.address, &self.global.nodes));
        let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
        let change =
            SetWarehouse { location: location.to_owned(), previous, token, restored_groups, ..SetWarehouse::default() };
        Ok(set_warehouse(self.runtime, &nodes, change).await?)
    }
}

/// Of two external files that wait for their import, the later one wins. A copy changes the times that tell which is the later one.
async fn check_no_files_wait(warehouse: &Warehouse, catalog: &CatalogView) -> Result<(), Error> {
    for group in catalog.groups_with_versions().filter(|group| group.offline.is_some()) {
        let Some(table) = warehouse.existing_table(group).await.map_err(typed)? else { continue };
        let files = table.count_waiting_files().await.map_err(typed)?;
        if files > 1 {
            let message = format!(
                "external files wait for their import, and a copy would lose their order: repeat the command after the compactor's \
                 next scan: feature_group={} files={files}",
                group.name
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
    }
    Ok(())
}

/// The groups that have left the catalog, but of which the warehouse has a table or statistics. The catalogs that are stored in
/// the warehouse have their definitions.
async fn restored_groups(warehouse: &Warehouse, catalog: &CatalogView) -> anyhow::Result<Vec<v1::FeatureGroup>> {
    let Some(owner) = warehouse.owner().map_err(typed)? else { return Ok(Vec::new()) };
    let (mut dropped, mut restored) = (BTreeMap::new(), Vec::new());
    for (version, _) in warehouse.stored_catalogs(owner).await.map_err(typed)? {
        let stored = match stored_catalog::read(warehouse, owner, version).await {
            // The other versions have most of its groups.
            Err(error) if error.kind == ErrorKind::Corrupt => continue,
            stored => stored?,
        };
        let unknown = stored.groups_with_deleted().filter(|group| catalog.group_by_id(group.id).is_none());
        dropped.extend(unknown.map(|group| (group.id, group.clone())));
    }
    for group in dropped.values() {
        let has_table = group.offline.is_some() && warehouse.has_objects(group).await.map_err(typed)?;
        if has_table || !StatisticsStore::new(warehouse, group)?.is_empty().await? {
            restored.push(feature_group_to_wire(group));
        }
    }
    Ok(restored)
}

fn next_token(token: u64) -> u64 {
    (token / TOKENS_PER_MOVE + 1).saturating_mul(TOKENS_PER_MOVE)
}
