//! What a purge or a drop erases among the documents of Athena and S3.

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_jobs::{DocumentEraser, ErasedDocuments};
use granary_offline_store::{Mentions, Warehouse};
use granary_types::{Error, ErrorKind};
use object_store::path::Path;

use crate::athena::Executions;
use crate::documents::Documents;
use crate::s3::delete_orphaned_attributes;

/// The query service owns it, so it must not own the query service.
#[derive(Debug)]
pub(crate) struct Eraser {
    pub(crate) executions: Executions,
    pub(crate) documents: Documents,
    pub(crate) warehouse: Arc<Warehouse>,
}

impl DocumentEraser for Eraser {
    fn erase_queries<'a>(&'a self, mentions: &'a Mentions) -> BoxFuture<'a, Result<ErasedDocuments, Error>> {
        Box::pin(async move { self.executions.erase_texts(mentions).await.map_err(|error| failed(&error)) })
    }

    fn forget_deleted_objects<'a>(
        &'a self,
        directory: &'a Path,
        mentions: Option<Arc<Mentions>>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let notes = delete_orphaned_attributes(&self.documents, directory).await.map_err(|error| failed(&error))?;
            self.warehouse.remove_empty_directories(&notes, mentions).await.map_err(|error| failed(&error))
        })
    }
}

fn failed(error: &dyn std::error::Error) -> Error {
    Error::new(ErrorKind::Unavailable, format!("erase documents of Athena and S3: {error}"))
}
