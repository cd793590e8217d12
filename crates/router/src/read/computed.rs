//! The planned expressions of feature services. Each version is planned once, at its first read.

use std::collections::HashMap;
use std::sync::Arc;

use granary_expressions::{ComputedService, Engine, Program};
use granary_proto::convert::{feature_group_from_wire, type_to_wire};
use granary_proto::signature::Output;
use granary_proto::v1::{self, ServiceStatement};
use granary_row::columns::PutColumn;
use granary_runtime::Runtime;
use granary_types::computed::COMPUTED_AT;
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, FeatureType};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// The cache starts over when it has this many versions.
const PLANS_MAX: usize = 1_024;

/// The computed part of a read of a feature service.
#[derive(Debug, Clone)]
pub struct ServiceRead {
    /// The service's expressions.
    pub plan: Arc<PlannedService>,
    /// The request inputs, each with one value for each entity, or one for all entities.
    pub inputs: Vec<PutColumn>,
}

/// A version of a feature service that a statement has defined, ready to be evaluated.
#[derive(Debug)]
pub struct PlannedService {
    /// Its request inputs and its computed features.
    pub service: ComputedService,
    pub(super) program: Box<dyn Program>,
    /// The computed features as a group with the service's name, so that every format of a response can have them.
    pub(super) group: Arc<FeatureGroup>,
    pub(super) outputs: Arc<[Output]>,
}

impl PlannedService {
    fn new(engine: &dyn Engine, name: String, statement: &ServiceStatement) -> Result<Self, Error> {
        let service = ComputedService::of(statement)?;
        let named = |it: &Feature| v1::Feature { name: it.name.clone(), ..type_to_wire(it.kind, it.collection) };
        let time = v1::Feature { name: COMPUTED_AT.to_owned(), ..type_to_wire(FeatureType::String, None) };
        let group = feature_group_from_wire(&v1::FeatureGroup {
            name,
            features: service.features.iter().map(named).chain([time]).collect(),
            record_identifier_feature: COMPUTED_AT.to_owned(),
            event_time_feature: COMPUTED_AT.to_owned(),
            online: Some(v1::OnlineConfig::default()),
            ..v1::FeatureGroup::default()
        })?;
        let output = |(it, &position): (&Feature, _)| Output {
            index: position,
            position,
            name: Some(it.name.clone()),
            default: None,
        };
        let outputs = service.features.iter().zip(&service.positions).map(output).collect();
        Ok(Self { program: engine.compile(&service.expressions)?, group: Arc::new(group), outputs, service })
    }
}

/// A plan with its statement, because a service may be deleted and created again.
type Cached = (Arc<ServiceStatement>, Arc<OnceCell<Arc<PlannedService>>>);

/// The plans by the name and the version of their service.
#[derive(Debug, Default)]
pub(crate) struct PlanCache(Mutex<HashMap<(String, u32), Cached>>);

impl PlanCache {
    /// Concurrent first reads wait for one planning.
    pub(crate) async fn plan(
        &self,
        runtime: &Runtime,
        engine: &Arc<dyn Engine>,
        (name, version): (&str, u32),
        statement: Arc<ServiceStatement>,
    ) -> Result<Arc<PlannedService>, Error> {
        let cell = self.cell((name.to_owned(), version), &statement);
        let plan = async || {
            let (engine, name) = (Arc::clone(engine), name.to_owned());
            let planned = runtime.blocking(move || PlannedService::new(&*engine, name, &statement).map(Arc::new)).await;
            planned.map_err(|error| Error::new(ErrorKind::Internal, format!("plan expressions: {error}")))?
        };
        cell.get_or_try_init(plan).await.cloned()
    }

    fn cell(&self, key: (String, u32), statement: &Arc<ServiceStatement>) -> Arc<OnceCell<Arc<PlannedService>>> {
        let mut plans = self.0.lock();
        if plans.len() > PLANS_MAX {
            plans.clear();
        }
        let (known, cell) = plans.entry(key).or_default();
        // Each version of the catalog has its own copy of the statement.
        if !Arc::ptr_eq(known, statement) && std::mem::replace(known, Arc::clone(statement)) != *statement {
            *cell = Arc::default();
        }
        Arc::clone(cell)
    }
}
