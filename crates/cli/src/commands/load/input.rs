//! The inputs of a load: files, and Delta tables, each of which counts as one file.

use std::path::{Path, PathBuf};

use arrow::array::RecordBatch;
use futures::StreamExt;
use granary_ingest::{BucketOpener, BytesRead, CsvOptions, InputFile, find_delta_table, find_files};
use granary_proto::v1::LoadFile;
use granary_query::DeltaSource;
use granary_types::Error;
use ring::digest::{SHA256, digest};
use tokio::runtime::Handle;

type Batches = Box<dyn Iterator<Item = Result<RecordBatch, Error>>>;

pub(super) enum Input {
    File(InputFile),
    Table { name: PathBuf, path: String, source: Box<DeltaSource> },
}

impl Input {
    /// Returns the inputs that the arguments name, in their order.
    pub(super) async fn find(arguments: &[PathBuf], open_bucket: BucketOpener<'_>) -> Result<Vec<Self>, Error> {
        let mut inputs = Vec::new();
        for name in arguments {
            match find_delta_table(name, open_bucket).await? {
                Some(table) => {
                    let source = Box::new(DeltaSource::open(&table).await.map_err(|error| named(name, error))?);
                    inputs.push(Self::Table { name: name.clone(), path: table.path, source });
                }
                None => inputs
                    .extend(find_files(std::slice::from_ref(name), open_bucket).await?.into_iter().map(Self::File)),
            }
        }
        Ok(inputs)
    }

    /// The path or URL as the user would write it.
    pub(super) fn name(&self) -> &Path {
        match self {
            Self::File(InputFile { name, .. }) | Self::Table { name, .. } => name,
        }
    }

    /// Puts the input's name before an error's message.
    pub(super) fn named(&self, error: Error) -> Error {
        named(self.name(), error)
    }

    /// A table is known by its newest commit, in the Python client too.
    pub(super) fn describe(&mut self) -> Result<LoadFile, Error> {
        match self {
            Self::File(file) => {
                let sha256 = file.keep_content().and_then(|()| file.sha256()).map_err(|error| file.named(error))?;
                let (path, directory) = (file.path.clone(), file.directory.clone());
                Ok(LoadFile { path, directory, sha256: sha256.into(), modified_at_ms: file.modified_at_ms() })
            }
            Self::Table { path, source, .. } => {
                let hash = digest(&SHA256, &source.commit);
                let (sha256, modified_at_ms) = (hash.as_ref().to_vec().into(), source.committed_at_ms);
                Ok(LoadFile { path: path.clone(), directory: String::new(), sha256, modified_at_ms })
            }
        }
    }

    /// Reads the rows. The iterator blocks, and `runtime` reads a table meanwhile.
    pub(super) fn rows(&self, csv: &CsvOptions, runtime: Handle) -> Result<Batches, Error> {
        Ok(match self {
            Self::File(file) => {
                Box::new(file.open(None, &BytesRead::default())?.rows(csv)?.map(|rows| Ok(rows?.batch)))
            }
            Self::Table { source, .. } => {
                let mut batches = source.rows();
                Box::new(std::iter::from_fn(move || runtime.block_on(batches.next())))
            }
        })
    }

    /// A version of a table cannot change.
    pub(super) fn check_unchanged(&self) -> Result<(), Error> {
        match self {
            Self::File(file) => file.check_unchanged(),
            Self::Table { .. } => Ok(()),
        }
    }
}

fn named(name: &Path, error: Error) -> Error {
    Error { message: format!("{}: {}", name.display(), error.message), ..error }
}
