//! Deletes the table of a deleted feature group (`docs/internals/adr/0035-deleted-groups.md`).

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::{BoxFuture, ready};
use futures::{StreamExt, TryStreamExt};
use granary_types::FeatureGroup;
use object_store::path::Path;
use url::Url;

use super::durable_local::{remove_empty_directories, remove_staged_files};
use crate::blocking::run_blocking;
use crate::{Error, Mentions, Warehouse};

impl Warehouse {
    /// The directory of a group in [`Self::object_store`]. It has the table in `data`, and Iceberg's `metadata`.
    ///
    /// # Errors
    /// Those of [`Self::table_url`].
    pub fn group_directory(&self, group: &FeatureGroup) -> Result<Path, Error> {
        let url = self.table_url(group)?;
        let wrong = |reason: String| Error::Location { location: url.to_string(), reason };
        let directory =
            url.path().trim_end_matches('/').strip_suffix("/data").ok_or_else(|| wrong("is no table".to_owned()))?;
        Path::from_url_path(directory).map_err(|error| wrong(error.to_string()))
    }

    /// Whether there is any object in the directory of a group.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], and those of [`Self::table_url`].
    pub async fn has_objects(&self, group: &FeatureGroup) -> Result<bool, Error> {
        Ok(self.store.list(Some(&self.group_directory(group)?)).try_next().await?.is_some())
    }

    /// Deletes all objects in the directory of a group, also those of other programs, except for the directories of
    /// `others` within it. Returns their number. Can be repeated after any failure.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], and those of [`Self::table_url`].
    pub fn drop_table<'a>(
        &'a self,
        group: &'a FeatureGroup,
        others: &'a [Arc<FeatureGroup>],
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            self.store_current_catalog().await?;
            self.delete_witness(group).await?;
            self.forget_imports(group).await?;
            self.delete_verification(group).await?;
            let directory = self.group_directory(group)?;
            let others =
                others.iter().filter(|other| other.id != group.id).filter_map(|other| self.group_directory(other).ok());
            let kept: Vec<Path> = others.filter(|other| other.prefix_matches(&directory)).collect();
            let has_others = !kept.is_empty();
            let is_own = move |path: &Path| ready(!kept.iter().any(|other| path.prefix_matches(other)));
            let files = self.store.list(Some(&directory)).map_ok(|file| file.location).try_filter(is_own);
            let (mut deletions, mut count) = (self.store.delete_stream(files.boxed()), 0);
            while let Some(deleted) = deletions.next().await {
                match deleted {
                    Ok(_) => count += 1,
                    Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            // A put into the table of another group may be under way.
            let now = UNIX_EPOCH + Duration::from_nanos(self.runtime.now_nanos());
            let before = if has_others { now - Duration::from_hours(1) } else { now };
            if let Some(local) = self.local_path(&directory).filter(|local| local.exists()) {
                run_blocking(move || {
                    remove_staged_files(&local, &|_, written| written < before)?;
                    Ok(remove_empty_directories(&local, &|_| true, true)?)
                })
                .await?;
            }
            Ok(count)
        })
    }

    /// On a local disk, removes the empty directories below `directory` whose names have an identifier; without
    /// `mentions`, all of them.
    ///
    /// # Errors
    /// Those of the disk.
    pub async fn remove_empty_directories(
        &self,
        directory: &Path,
        mentions: Option<Arc<Mentions>>,
    ) -> Result<(), Error> {
        let Some(local) = self.local_path(directory) else { return Ok(()) };
        let is_all = mentions.is_none();
        let is_selected = move |name: &str| mentions.as_ref().is_some_and(|mentions| mentions.are_in(name));
        run_blocking(move || Ok(remove_empty_directories(&local, &is_selected, is_all)?)).await
    }

    /// Removes the files that killed puts have left below `directory` of a local warehouse, which no listing shows. `is_abandoned`
    /// gets the name of such a file, which begins with that of its object, and the time of its last write. A put whose file is
    /// removed while it runs fails.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn remove_unfinished_puts(
        &self,
        directory: &Path,
        is_abandoned: impl Fn(&str, SystemTime) -> bool + Send + 'static,
    ) -> Result<(), Error> {
        let Some(local) = self.local_path(directory).filter(|local| local.exists()) else { return Ok(()) };
        run_blocking(move || Ok(remove_staged_files(&local, &is_abandoned)?)).await
    }

    fn local_path(&self, path: &Path) -> Option<std::path::PathBuf> {
        let mut url = Url::parse("file:///").ok()?;
        url.path_segments_mut().ok()?.pop_if_empty().extend(path.parts());
        self.local_directory(&url)
    }
}
