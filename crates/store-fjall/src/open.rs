//! Opens fjall databases.

use std::path::Path;
use std::time::Duration;

use granary_store::disk::{EngineFactory, OpenError, is_environment_error};

use crate::Settings;
use crate::database::{FjallBackend, store_error};

/// Opens fjall databases with the given settings.
pub(crate) struct FjallFactory(pub(crate) Settings);

impl EngineFactory for FjallFactory {
    type Backend = FjallBackend;

    const NAME: &'static str = "fjall";

    const SURVIVES_POWER_CUTS: bool = true;

    fn open_timeout(&self) -> Duration {
        self.0.open_timeout
    }

    fn opener(&self, database: &Path) -> Box<dyn FnOnce() -> Result<FjallBackend, OpenError> + Send> {
        let (path, settings) = (database.to_owned(), self.0.clone());
        Box::new(move || {
            let opened = fjall::Database::builder(&path).cache_size(settings.cache_capacity_bytes).open();
            opened.map(|db| FjallBackend::new(db, &path, settings)).map_err(|error| match error {
                fjall::Error::Io(error) if is_environment_error(&error) => OpenError::Environment(error),
                fjall::Error::Storage(fjall::LsmError::Io(error)) if is_environment_error(&error) => {
                    OpenError::Environment(error)
                }
                error => OpenError::Damaged(format!("fjall cannot open it: {}", store_error(error))),
            })
        })
    }
}
