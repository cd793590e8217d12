//! Refuses to read files of other programs that are not as the table's log describes them.
//!
//! Each read of such a file is verified. A file that the query skips needs no check, because it is skipped for the
//! content that the table's version has.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Statistics;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::DefaultParquetFileReaderFactory;
use datafusion::datasource::physical_plan::{FileScanConfigBuilder, ParquetFileReaderFactory, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::parquet::arrow::arrow_reader::ArrowReaderOptions;
use datafusion::parquet::arrow::async_reader::AsyncFileReader;
use datafusion::parquet::errors::{ParquetError, Result as ParquetResult};
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use futures::future::BoxFuture;
use granary_offline_store::{ImportedContent, OfflineTable};
use object_store::ObjectStore;
use object_store::path::Path;

use crate::Error;
use crate::type_erased::scan_by_plan_scan;

/// The imported files of a table's version, by their paths in the object store.
#[derive(Debug, Clone, Default)]
pub(super) struct ImportedContents(Option<Arc<HashMap<Path, ImportedContent>>>);

impl ImportedContents {
    pub(super) fn of(table: &OfflineTable) -> Result<Self, Error> {
        let directory = Path::from_url_path(table.url().path()).map_err(object_store::Error::from)?;
        let with_path = |content: ImportedContent| (directory.parts().chain(content.path().parts()).collect(), content);
        Ok(Self(Some(Arc::new(table.imported_contents()?.into_iter().map(with_path).collect()))))
    }
}

/// A provider of delta-rs, with the checks.
#[derive(Debug)]
pub(super) struct CheckedImports {
    provider: Arc<dyn TableProvider>,
    table: OfflineTable,
    contents: Arc<HashMap<Path, ImportedContent>>,
}

impl CheckedImports {
    /// Returns the provider itself if Granary has written all files of the table.
    pub(super) fn wrap(
        provider: Arc<dyn TableProvider>,
        table: &OfflineTable,
        contents: &ImportedContents,
    ) -> Arc<dyn TableProvider> {
        match contents.0.clone() {
            Some(contents) => Arc::new(Self { provider, table: table.clone(), contents }),
            None => provider,
        }
    }

    fn with_checked_readers(
        &self,
        scan: &DataSourceExec,
        store: &Arc<dyn ObjectStore>,
    ) -> Option<Arc<dyn ExecutionPlan>> {
        let (config, source) = scan.downcast_to_file_source::<ParquetSource>()?;
        let factory = Arc::clone(source.parquet_file_reader_factory()?);
        let verifying = DefaultParquetFileReaderFactory::new(Arc::clone(store));
        let factory = Arc::new(CheckedReaderFactory { factory, verifying, contents: Arc::clone(&self.contents) });
        let source = Arc::new(source.clone().with_parquet_file_reader_factory(factory));
        let config = FileScanConfigBuilder::from(config.clone()).with_source(source).build();
        Some(Arc::new(scan.clone().with_data_source(Arc::new(config))))
    }

    fn plan_scan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let plan = self.provider.scan(state, projection, filters, limit).await?;
            let store = self.table.file_store().map_err(Error::from)?;
            let rewrite = |node: Arc<dyn ExecutionPlan>| {
                let checked = node.downcast_ref().and_then(|scan| self.with_checked_readers(scan, &store));
                Ok(checked.map_or(Transformed::no(node), Transformed::yes))
            };
            Ok(plan.transform_up(rewrite)?.data)
        })
    }
}

impl TableProvider for CheckedImports {
    fn schema(&self) -> SchemaRef {
        self.provider.schema()
    }

    fn table_type(&self) -> TableType {
        self.provider.table_type()
    }

    fn statistics(&self) -> Option<Statistics> {
        self.provider.statistics()
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        self.provider.supports_filters_pushdown(filters)
    }

    scan_by_plan_scan!();
}

#[derive(Debug)]
struct CheckedReaderFactory {
    factory: Arc<dyn ParquetFileReaderFactory>,
    /// Takes paths below the table.
    verifying: DefaultParquetFileReaderFactory,
    contents: Arc<HashMap<Path, ImportedContent>>,
}

impl ParquetFileReaderFactory for CheckedReaderFactory {
    fn create_reader(
        &self,
        partition_index: usize,
        mut file: PartitionedFile,
        metadata_size_hint: Option<usize>,
        metrics: &ExecutionPlanMetricsSet,
    ) -> Result<Box<dyn AsyncFileReader + Send>> {
        let Some(content) = self.contents.get(&file.object_meta.location).cloned() else {
            return self.factory.create_reader(partition_index, file, metadata_size_hint, metrics);
        };
        file.object_meta.location = content.path().clone();
        let reader = self.verifying.create_reader(partition_index, file, metadata_size_hint, metrics)?;
        Ok(Box::new(CheckedReader { reader, content }))
    }
}

/// Tells a file that was overwritten from a damaged one.
struct CheckedReader {
    reader: Box<dyn AsyncFileReader + Send>,
    content: ImportedContent,
}

async fn explained<T>(read: BoxFuture<'_, ParquetResult<T>>, content: &ImportedContent) -> ParquetResult<T> {
    let result = read.await;
    if result.is_err() {
        let failed = |error| ParquetError::External(Box::new(DataFusionError::from(Error::Table(error))));
        content.check().await.map_err(failed)?;
    }
    result
}

impl AsyncFileReader for CheckedReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        Box::pin(explained(self.reader.get_bytes(range), &self.content))
    }

    fn get_byte_ranges(&mut self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, ParquetResult<Vec<Bytes>>> {
        Box::pin(explained(self.reader.get_byte_ranges(ranges), &self.content))
    }

    fn get_metadata<'a>(
        &'a mut self,
        options: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        Box::pin(explained(self.reader.get_metadata(options), &self.content))
    }
}
