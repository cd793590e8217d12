//! Caches the plans of reads, since a model reads the same features again and again.

use std::collections::HashMap;
use std::sync::Arc;

use ahash::RandomState;
use granary_router::{CatalogView, ServedVersion};
use parking_lot::RwLock;

use super::error::FeastError;
use super::plan::{FeatureReference, Plan};
use super::request::{GetOnlineFeatures, Text};

/// The most bytes of all cached plans together. The cache is emptied when a plan would exceed them.
const BYTES_MAX: usize = 16 << 20;
/// A larger plan is not cached.
const PLAN_BYTES_MAX: usize = 1 << 20;
/// Estimated bytes of a feature in a plan, including its names.
const FEATURE_BYTES: usize = 256;

/// The cached plans for one version of the catalog.
#[derive(Debug, Default)]
pub(super) struct PlanCache(RwLock<CachedPlans>);

#[derive(Debug, Default)]
struct CachedPlans {
    /// The catalog's version.
    version: u64,
    /// By the [`shape`] of the request.
    plans: HashMap<Vec<u8>, Arc<Plan>, RandomState>,
    bytes: usize,
}

impl PlanCache {
    /// The plan for `request`.
    ///
    /// # Errors
    /// Those of [`Plan::of`] and [`FeatureReference::parse`], and `NotFound` for an unknown feature service.
    pub(super) fn plan(&self, catalog: &CatalogView, request: &GetOnlineFeatures<'_>) -> Result<Arc<Plan>, FeastError> {
        let shape = shape(request);
        let cached = self.0.read().get(catalog.version, &shape);
        if let Some(plan) = cached {
            return Ok(plan);
        }
        let plan = Arc::new(plan(catalog, request)?);
        let replaced = self.0.write().insert(catalog.version, shape, &plan);
        // Dropped after the lock is released, so that nobody waits for it.
        drop(replaced);
        Ok(plan)
    }
}

impl CachedPlans {
    fn get(&self, version: u64, shape: &[u8]) -> Option<Arc<Plan>> {
        self.plans.get(shape).filter(|_| self.version == version).cloned()
    }

    /// Adds a plan, and returns the plans that it replaces.
    fn insert(&mut self, version: u64, shape: Vec<u8>, plan: &Arc<Plan>) -> Option<Self> {
        let bytes = shape.len() + plan.features.len() * FEATURE_BYTES;
        if version < self.version || bytes > PLAN_BYTES_MAX {
            return None;
        }
        let is_over = version > self.version || self.bytes + bytes > BYTES_MAX;
        let replaced = is_over.then(|| std::mem::replace(self, Self { version, ..Self::default() }));
        if self.plans.insert(shape, Arc::clone(plan)).is_none() {
            self.bytes += bytes;
        }
        replaced
    }
}

fn plan(catalog: &CatalogView, request: &GetOnlineFeatures<'_>) -> Result<Plan, FeastError> {
    let Some(name) = request.service() else {
        let features = request.features.iter().map(|Text(text)| FeatureReference::parse(text));
        return Plan::of(catalog, request, &features.collect::<Result<Vec<_>, _>>()?);
    };
    let (version, selections) = catalog.selections(name, 0).map_err(|_| FeastError::no_feature_service(name))?;
    let mut plan = Plan::of(catalog, request, &FeatureReference::of(&selections))?;
    plan.service = Some(ServedVersion::find(catalog, name, version)?);
    match &catalog.service(name)?.version(version)?.statement {
        Some(statement) => plan.with_statement(version, statement),
        None => Ok(plan),
    }
}

/// Everything in the request that determines its plan, encoded so that different requests have different shapes.
fn shape(request: &GetOnlineFeatures<'_>) -> Vec<u8> {
    let entities = request.entities.0.iter().map(|(name, _)| &**name);
    let features = request.features.iter().filter(|_| request.service().is_none()).map(|Text(text)| &**text);
    let texts = entities.chain(request.service()).chain(features);
    let mut shape = Vec::with_capacity(texts.clone().map(|text| text.len() + 4).sum::<usize>() + 6);
    shape.push(u8::from(request.full_feature_names));
    shape.push(u8::from(request.service().is_some()));
    shape.extend_from_slice(&length(request.entities.0.len()));
    for text in texts {
        shape.extend_from_slice(&length(text.len()));
        shape.extend_from_slice(text.as_bytes());
    }
    shape
}

fn length(of: usize) -> [u8; 4] {
    u32::try_from(of).expect("a request is far smaller than 4 GiB").to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape_of(body: &str) -> Vec<u8> {
        shape(&serde_json::from_str(body).expect("valid"))
    }

    #[test]
    fn requests_that_differ_only_in_values_share_a_shape() {
        let one = shape_of(r#"{"entities": {"a": [1], "b": ["x"]}, "features": ["v:f"]}"#);
        assert_eq!(one, shape_of(r#"{"features": ["v:f"], "entities": {"a": [2, 3], "b": [null, 4]}}"#));
        let others = [
            r#"{"entities": {"b": [1], "a": ["x"]}, "features": ["v:f"]}"#,
            r#"{"entities": {"a": [1]}, "features": ["b", "v:f"]}"#,
            r#"{"entities": {"a": [1], "b": ["x"]}, "features": ["v:f", ""]}"#,
            r#"{"entities": {"a": [1], "b": ["x"]}, "features": ["v:f"], "full_feature_names": true}"#,
            r#"{"entities": {"a": [1], "b": ["x"]}, "features": [], "feature_service": "v:f"}"#,
        ];
        for (index, other) in others.iter().enumerate() {
            assert!(others[..index].iter().all(|before| shape_of(before) != shape_of(other)), "{other}");
            assert_ne!(one, shape_of(other), "{other}");
        }
    }
}
