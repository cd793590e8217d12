//! The place of the backup. It is always below a directory `_granary`, which the S3 API and Athena never serve.

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::path::Path;
use url::Position;

use super::{PRIVATE_DIRECTORY, open_store, parse_root};
use crate::layout::{has_group_directory, store_path};
use crate::{Error, Warehouse};

const DIRECTORY: &str = "backup";

impl Warehouse {
    /// The store and the directory of the backup: `_granary/backup` below `url`, or below the warehouse if `url` is empty.
    /// S3 encrypts the objects with `kms_key_id`, unless that is empty. The store refuses what [`Self::object_store`]
    /// refuses. Makes no request.
    ///
    /// # Errors
    /// [`Error::Location`]; [`Error::ObjectStore`] if the key cannot be sent.
    pub fn backup_store(&self, url: &str, kms_key_id: &str) -> Result<(Arc<dyn ObjectStore>, Path), Error> {
        let root = if url.is_empty() { self.root.clone() } else { parse_root(url)? };
        let prefix = store_path(&root)?;
        if !url.is_empty() && has_group_directory(&prefix.as_ref().to_lowercase()) {
            let reason = "is in the directory of a feature group, whose readers could read the backup".to_owned();
            return Err(Error::Location { location: root.to_string(), reason });
        }
        let (store, kms) = if root[..Position::BeforePath] == self.root[..Position::BeforePath] {
            (Arc::clone(&self.store), self.kms.clone())
        } else {
            let bucket = open_store(&root, &self.store_options, &self.runtime)?;
            (bucket.store, bucket.kms.map(Arc::new))
        };
        let store = match kms {
            Some(kms) if !kms_key_id.is_empty() => kms.client(kms_key_id)?,
            _ => store,
        };
        Ok((self.while_owned(store), prefix.join(PRIVATE_DIRECTORY).join(DIRECTORY)))
    }
}
