//! A table of the files below a directory, or of exactly those that a caller was permitted to read.
//!
//! Listing the directory again for such a caller would read files that were added after the check.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::exec_err;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::listing::{ListingTableUrl, PartitionedFile};
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableType};
use datafusion::object_store::ObjectMeta;
use datafusion::object_store::path::Path;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use futures::TryStreamExt;

use super::parquet_columns::MatchColumns;

/// The extensions by which Athena recognises a compressed text file.
const COMPRESSED: [&str; 7] = ["gz", "bz2", "deflate", "lz4", "lzo", "snappy", "zst"];

/// Files below a directory. As in Athena, files and directories whose names begin with `_` or `.` are not read.
#[derive(Debug)]
pub(super) struct FileList {
    pub(super) directory: ListingTableUrl,
    /// `None` for all files.
    pub(super) files: Option<Vec<ObjectMeta>>,
    pub(super) format: Arc<dyn FileFormat>,
    pub(super) schema: SchemaRef,
}

impl FileList {
    async fn files_to_read(&self, state: &dyn Session) -> Result<Vec<PartitionedFile>> {
        let (store, prefix) = (state.runtime_env().object_store(&self.directory)?, self.directory.prefix());
        let files = match &self.files {
            Some(files) => files.clone(),
            None => store.list(Some(prefix)).try_collect().await?,
        };
        let is_read = |file: &ObjectMeta| {
            let parts = file.location.prefix_match(prefix);
            file.size > 0 && parts.is_some_and(|mut parts| parts.all(|part| !part.as_ref().starts_with(['_', '.'])))
        };
        Ok(files.into_iter().filter(is_read).map(PartitionedFile::from).collect())
    }
}

#[tonic::async_trait]
impl TableProvider for FileList {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        _filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let files = self.files_to_read(state).await?;
        if files.is_empty() {
            return Ok(Arc::new(EmptyExec::new(datafusion::common::project_schema(&self.schema, projection)?)));
        }
        let is_compressed = |path: &&Path| path.extension().is_some_and(|extension| COMPRESSED.contains(&extension));
        if let Some(path) = files.iter().map(|file| &file.object_meta.location).find(is_compressed)
            && self.format.get_ext() != "parquet"
        {
            return exec_err!(
                "NOT_SUPPORTED: compressed text files are not read: file={}",
                path.filename().unwrap_or_default()
            );
        }
        let source = self.format.file_source(self.schema().into());
        let scan = FileScanConfigBuilder::new(self.directory.object_store(), source)
            .with_file_groups(FileGroup::new(files).split_files(state.config().target_partitions()))
            .with_projection_indices(projection.cloned())?
            .with_expr_adapter(Some(Arc::new(MatchColumns)))
            .with_limit(limit);
        self.format.create_physical_plan(state, scan.build()).await
    }
}
