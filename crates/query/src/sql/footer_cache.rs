//! The cache of Parquet footers, which only holds those of files that never change.
//!
//! Other programs may overwrite their files. DataFusion notices that by size and modification time, but delta-rs 1.1 gives
//! it no modification time, and S3 has whole seconds. A new file of the same size would be read with the old footer: with
//! wrong statistics, and perhaps with wrong columns.

use std::time::Duration;

use datafusion::common::{HashMap, TableReference};
use datafusion::datasource::physical_plan::parquet::metadata::CachedParquetMetaData;
use datafusion::error::Result;
use datafusion::execution::cache::cache_manager::CachedFileMetadataEntry as Footer;
use datafusion::execution::cache::default_cache::DefaultCache;
use datafusion::execution::cache::{Cache, CacheEntryInfo};
use granary_offline_store::{is_granary_file_name, is_written_by_granary};
use object_store::path::Path;

/// DataFusion's cache, for the files that Granary has written and given unique names.
pub(super) struct FooterCache(DefaultCache<Path, Footer>);

impl FooterCache {
    /// DataFusion sets the size limit when it takes the cache.
    pub(super) fn new() -> Self {
        Self(DefaultCache::new(0))
    }
}

impl Cache<Path, Footer> for FooterCache {
    fn put(&self, path: &Path, footer: Footer) -> Option<Footer> {
        // SageMaker gives its files names of the same form.
        let parquet = footer.file_metadata.as_any().downcast_ref::<CachedParquetMetaData>();
        let is_own = path.filename().is_some_and(is_granary_file_name)
            && parquet.is_some_and(|it| is_written_by_granary(it.parquet_metadata()));
        if is_own { self.0.put(path, footer) } else { None }
    }

    fn get(&self, path: &Path) -> Option<Footer> {
        self.0.get(path)
    }

    fn remove(&self, path: &Path) -> Option<Footer> {
        self.0.remove(path)
    }

    fn contains_key(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn clear(&self) {
        self.0.clear();
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn cache_limit(&self) -> usize {
        self.0.cache_limit()
    }

    fn update_cache_limit(&self, bytes: usize) {
        self.0.update_cache_limit(bytes);
    }

    fn cache_ttl(&self) -> Option<Duration> {
        self.0.cache_ttl()
    }

    fn update_cache_ttl(&self, ttl: Option<Duration>) {
        self.0.update_cache_ttl(ttl);
    }

    fn drop_table_entries(&self, table: &TableReference) -> Result<()> {
        self.0.drop_table_entries(table)
    }

    fn list_entries(&self) -> HashMap<Path, CacheEntryInfo<Footer>> {
        self.0.list_entries()
    }
}
