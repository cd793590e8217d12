//! Notices the files of a dropped group that a backup has brought back.
//!
//! A drop leaves the group's definition in `_granary/dropped/<id>-<name in lower case>`. If a purge or a drop of that name finds
//! files in the group's directory again, the group returns to the catalog with an unfinished drop.
//!
//! That covers a backup that was copied over the warehouse. A backup that replaces the warehouse lacks these definitions, so
//! `adopt-warehouse` takes them from the backup's stored catalogs.

use std::sync::Arc;

use futures::TryStreamExt;
use granary_auth::{Action, Caller, Resource};
use granary_proto::convert::{feature_group_from_wire, feature_group_to_wire};
use granary_proto::internal::SetWarehouse;
use granary_proto::v1;
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use prost::Message;

use crate::{Context, Error};

/// The most dropped groups that are remembered. Those that were created first are forgotten first.
const GROUPS_MAX: usize = 10_000;

impl Context {
    /// Must be called before the group leaves the catalog.
    pub(crate) async fn remember_dropped(&self, group: &FeatureGroup) -> Result<(), Error> {
        if group.offline.is_none() {
            return Ok(());
        }
        let (store, name) =
            (self.warehouse.object_store(), format!("{:010}-{}", group.id.0, group.name.to_lowercase()));
        store.put(&self.dropped_directory()?.join(name), feature_group_to_wire(group).encode_to_vec().into()).await?;
        for old in self.dropped_paths().await?.iter().rev().skip(GROUPS_MAX) {
            store.delete(old).await?;
        }
        Ok(())
    }

    /// Brings the catalog up to date, and returns to it the dropped groups of this name that have files again. Changes
    /// nothing unless the caller may take `action` on all of them.
    pub(crate) async fn find_restored_groups(&self, caller: &Caller, action: Action, name: &str) -> Result<(), Error> {
        let Some((recorded, _)) = self.check_warehouse().await? else { return Ok(()) };
        let has_name = |path: &&Path| {
            path.filename().and_then(|file| file.split_once('-')).is_some_and(|(_, own)| own.eq_ignore_ascii_case(name))
        };
        let mut restored_groups = Vec::new();
        for path in self.dropped_paths().await?.iter().filter(has_name) {
            let definition = v1::FeatureGroup::decode(self.warehouse.object_store().get(path).await?.bytes().await?);
            let definition =
                definition.map_err(|error| ApiError::new(ErrorKind::Corrupt, format!("decode {path}: {error}")))?;
            let group = Arc::new(feature_group_from_wire(&definition)?);
            let (directory, catalog) = (self.warehouse.group_directory(&group)?, self.catalog.borrow().clone());
            // The directory may by now belong to a group that was created within the same second, or lie around one.
            let is_reused = catalog
                .groups_with_deleted()
                .any(|other| self.warehouse.group_directory(other).is_ok_and(|other| other.prefix_matches(&directory)));
            if !is_reused && self.warehouse.has_objects(&group).await? {
                caller.authorize(action, Resource::Group(&group))?;
                restored_groups.push(definition);
            }
        }
        if !restored_groups.is_empty() {
            let change = SetWarehouse { restored_groups, ..recorded.change() };
            self.router.for_caller(Caller::trusted()).record_warehouse(change).await?;
            self.query.sync_catalog().await?;
        }
        Ok(())
    }

    /// In the order of the groups' ids.
    async fn dropped_paths(&self) -> Result<Vec<Path>, Error> {
        let listing = self.warehouse.object_store().list(Some(&self.dropped_directory()?));
        let mut paths: Vec<Path> = listing.map_ok(|object| object.location).try_collect().await?;
        paths.sort();
        Ok(paths)
    }

    fn dropped_directory(&self) -> Result<Path, Error> {
        Ok(self.warehouse.private_directory()?.join("dropped"))
    }
}
