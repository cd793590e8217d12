//! The version of a feature service that a read is for.

use std::sync::Arc;

use granary_catalog::{CatalogView, FeatureService, ServiceVersion};
use granary_types::Error;

/// A version of a feature service. A read for it has the version's selections, in their order. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ServedVersion {
    service: Arc<FeatureService>,
    /// The index in [`FeatureService::versions`].
    index: usize,
}

impl ServedVersion {
    /// Finds a version of a service, where 0 is the current version.
    ///
    /// # Errors
    /// `NotFound` for the service or the version.
    pub fn find(catalog: &CatalogView, name: &str, version: u32) -> Result<Self, Error> {
        let service = Arc::clone(catalog.service(name)?);
        let number = service.version(version)?.version;
        Ok(Self { index: service.versions.partition_point(|it| it.version < number), service })
    }

    /// The service. Its name and the time of its creation identify it.
    pub fn service(&self) -> &FeatureService {
        &self.service
    }

    /// The version.
    pub fn version(&self) -> &ServiceVersion {
        &self.service.versions[self.index]
    }
}
