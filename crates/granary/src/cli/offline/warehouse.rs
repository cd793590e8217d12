//! `granary offline move-warehouse` and `adopt-warehouse`: change which warehouse the cluster uses.
//!
//! A move first gives the catalog the new URL and a new token, so that all processes stop to use the old warehouse. Only then
//! does it write the token there. So a copy that has the token has every load and purge.

use std::path::PathBuf;

use clap::Args;
use granary_catalog::CatalogView;
use granary_offline_store::{Claim, Warehouse};
use granary_proto::internal::SetWarehouse;
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use super::stored_catalog::typed;
use crate::cli::global::{self, Global};
use crate::cli::role_args::ObjectArgs;
use crate::cluster::first_catalog;
use crate::cluster::warehouse::set_warehouse;
use crate::config::Config;
use crate::output::Output;
use crate::roles::owner_monitor;
use crate::{client, roles};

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
    seeds: Vec<String>,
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
            let token = next_token(old_token);
            self.record(&catalog, &new, token).await?;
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
        warehouse.put_token(token).await.map_err(typed)?;
        let location = warehouse.location();
        self.record(&catalog, location, token).await?;
        Output::new(self.global.output).write_result(
            || format!("the cluster uses {location} as it is: first set the retentions that have changed since the copy, then repeat the loads and purges, \
                     and delete the directories of the groups that were dropped since"),
            || json!({ "location": location }),
        )
    }

    async fn catalog(&self) -> anyhow::Result<CatalogView> {
        let seeds = global::seeds(&self.args.seeds, self.config, self.global);
        Ok(CatalogView::from_wire(&first_catalog(seeds, &self.global.nodes, false).await?)?)
    }

    async fn open(&self, catalog: &CatalogView, claim: Claim) -> anyhow::Result<Warehouse> {
        let warehouse = roles::warehouse(self.config, self.runtime).await?;
        let warehouse = warehouse.for_cluster(catalog.cluster, claim).await.map_err(typed)?;
        warehouse.owner().map_err(typed)?;
        Ok(warehouse)
    }

    async fn record(&self, catalog: &CatalogView, location: &str, token: u64) -> anyhow::Result<()> {
        let previous = catalog.warehouse.as_ref().map(|recorded| recorded.location.clone()).unwrap_or_default();
        let nodes = catalog.nodes().iter().map(|node| client::channel(&node.address, &self.global.nodes));
        let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(set_warehouse(self.runtime, &nodes, SetWarehouse { location: location.to_owned(), previous, token }).await?)
    }
}

fn next_token(token: u64) -> u64 {
    (token / TOKENS_PER_MOVE + 1).saturating_mul(TOKENS_PER_MOVE)
}
