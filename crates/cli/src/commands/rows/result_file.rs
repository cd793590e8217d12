//! Writes a result to a file, or to a directory of files, on the local disk or in a bucket. Nothing has its name
//! before all rows are written.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use arrow::array::RecordBatch;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use arrow::ipc::writer::FileWriter;
use granary_ingest::BucketPath;
use granary_server::config::Config;
use granary_types::{Error, ErrorKind};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use tempfile::TempDir;

use super::convert::for_text;
use super::csv;
use super::result_format::Format;
use crate::commands::files::bucket_opener;

/// A row group of Parquet is in memory until it has this size.
const ROW_GROUP_BYTES: usize = 128 << 20;
/// The empty object that says that a prefix has all files, as Spark writes it.
const SUCCESS: &str = "_SUCCESS";

/// A result that is being written. If it is dropped, nothing remains, and an older file with its name is unchanged.
pub(super) struct ResultFile<'a> {
    path: &'a Path,
    bucket: Option<BucketPath>,
    format: Format,
    /// Set if the result is a directory.
    rows_per_file: Option<NonZeroUsize>,
    /// Has the directory `parts` with the files.
    temporary: TempDir,
    names: Vec<String>,
    /// The writer of the last file, and the rows in it.
    last: Option<(Writer, usize)>,
}

enum Writer {
    Parquet(ArrowWriter<File>),
    Arrow(FileWriter<BufWriter<File>>),
    Csv(File),
}

impl<'a> ResultFile<'a> {
    /// # Errors
    /// `Invalid` for an unknown extension, or if nothing can be created there; `InUse` for a directory with files.
    pub(super) async fn create(
        path: &'a Path,
        rows_per_file: Option<NonZeroUsize>,
        config: &Config,
    ) -> anyhow::Result<Self> {
        let (format, bucket) = (Format::of(path)?, BucketPath::parse(path, &bucket_opener(config))?);
        let is_taken = match &bucket {
            Some(bucket) => !bucket.list().await?.is_empty(),
            None => path.is_dir() || (rows_per_file.is_some() && path.exists()),
        };
        if is_taken {
            let message = format!("{} exists, and its files would be mixed with the new ones", path.display());
            return Err(Error::new(ErrorKind::InUse, message).into());
        }
        let parent = if bucket.is_some() { std::env::temp_dir() } else { path.parent().unwrap_or(path).to_owned() };
        let temporary = tempfile::Builder::new().prefix(".granary-result-").tempdir_in(parent);
        let temporary = temporary.map_err(|error| Error::invalid(format!("create {}: {error}", path.display())))?;
        let result = Self { path, bucket, format, rows_per_file, temporary, names: Vec::new(), last: None };
        fs::create_dir(result.parts())?;
        Ok(result)
    }

    /// Adds rows. All batches must have the same columns.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> anyhow::Result<()> {
        let path = self.path;
        self.write_batch(batch).with_context(|| format!("write {}", path.display()))
    }

    /// Completes the files and gives them their names. Returns their number.
    pub(super) async fn finish(mut self) -> anyhow::Result<usize> {
        let path = self.path;
        self.publish().await.with_context(|| format!("write {}", path.display()))?;
        Ok(self.names.len())
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        self.last.take().context("the response has no columns")?.0.finish()?;
        let parts = self.parts();
        match (&self.bucket, self.rows_per_file) {
            (None, None) => fs::rename(parts.join(&self.names[0]), self.path)?,
            (None, Some(_)) => fs::rename(parts, self.path)?,
            (Some(object), None) => object.upload(File::open(parts.join(&self.names[0]))?).await?,
            (Some(prefix), Some(_)) => {
                for name in &self.names {
                    prefix.join(name).upload(File::open(parts.join(name))?).await?;
                }
                prefix.join(SUCCESS).upload(std::io::empty()).await?;
            }
        }
        Ok(())
    }

    /// Unlike the temporary directory itself, this one has the permissions of any new one.
    fn parts(&self) -> PathBuf {
        self.temporary.path().join("parts")
    }

    fn write_batch(&mut self, batch: &RecordBatch) -> anyhow::Result<()> {
        let mut rest = if self.format == Format::Parquet { without_seconds(batch)? } else { batch.clone() };
        let rows_max = self.rows_per_file.map_or(usize::MAX, NonZeroUsize::get);
        while self.last.is_none() || rest.num_rows() > 0 {
            let (mut writer, rows) = match self.last.take() {
                Some((writer, rows)) if rows < rows_max => (writer, rows),
                full => {
                    full.map_or(Ok(()), |(writer, _)| writer.finish())?;
                    let extension = self.path.extension().unwrap_or_default().to_string_lossy();
                    self.names.push(format!("part-{:05}.{extension}", self.names.len()));
                    let file = File::create_new(self.parts().join(&self.names[self.names.len() - 1]))?;
                    (Writer::new(self.format, file, rest.schema())?, 0)
                }
            };
            let taken = rest.num_rows().min(rows_max - rows);
            writer.write(&rest.slice(0, taken))?;
            (self.last, rest) = (Some((writer, rows + taken)), rest.slice(taken, rest.num_rows() - taken));
        }
        Ok(())
    }
}

impl Writer {
    fn new(format: Format, file: File, schema: SchemaRef) -> anyhow::Result<Self> {
        Ok(match format {
            Format::Parquet => {
                let properties = WriterProperties::builder()
                    .set_compression(Compression::SNAPPY)
                    .set_max_row_group_bytes(Some(ROW_GROUP_BYTES));
                Self::Parquet(ArrowWriter::try_new(file, schema, Some(properties.build()))?)
            }
            Format::Arrow => Self::Arrow(FileWriter::try_new_buffered(file, &schema)?),
            Format::Csv => {
                (&file).write_all(csv::lines(&for_text(&RecordBatch::new_empty(schema))?, true)?.as_bytes())?;
                Self::Csv(file)
            }
        })
    }

    fn write(&mut self, batch: &RecordBatch) -> anyhow::Result<()> {
        match self {
            Self::Parquet(writer) => writer.write(batch)?,
            Self::Arrow(writer) => writer.write(batch)?,
            Self::Csv(file) => file.write_all(csv::lines(&for_text(batch)?, false)?.as_bytes())?,
        }
        Ok(())
    }

    /// Completes the file and syncs it.
    fn finish(self) -> anyhow::Result<()> {
        let file = match self {
            Self::Parquet(writer) => writer.into_inner()?,
            Self::Arrow(writer) => writer.into_inner()?.into_inner()?,
            Self::Csv(file) => file,
        };
        Ok(file.sync_all()?)
    }
}

/// Converts timestamps in seconds to milliseconds. Parquet has no such unit, and other readers would see integers.
fn without_seconds(batch: &RecordBatch) -> anyhow::Result<RecordBatch> {
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let kind = match field.data_type() {
            DataType::Timestamp(TimeUnit::Second, zone) => DataType::Timestamp(TimeUnit::Millisecond, zone.clone()),
            other => other.clone(),
        };
        columns.push(cast(column, &kind)?);
        fields.push(Field::clone(field).with_data_type(kind));
    }
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}
