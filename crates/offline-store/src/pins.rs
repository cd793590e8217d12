//! The pins of version 0.1.0. They keep the table versions of its saved training sets until these sets have stored their rows.

use std::collections::BTreeSet;

use futures::future::BoxFuture;

use crate::table::notes::note_path;
use crate::{Error, OfflineTable};

const PINS: &str = "_granary/pins";

impl OfflineTable {
    /// Removes a pin, if it exists.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub fn unpin<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.delete_all(vec![note_path(PINS, name)]))
    }

    pub(crate) async fn pinned_versions(&self) -> Result<BTreeSet<u64>, Error> {
        Ok(self.notes::<Vec<u64>>(PINS).await?.into_iter().flat_map(|(_, versions)| versions).collect())
    }
}
