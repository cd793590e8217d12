//! The plan of a join: its histories at fixed versions, its options and its limits. It has all but the rows of the spine.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use granary_ingest::FLOATS_FROM_TEXTS;
use granary_offline_store::OfflineTable;
use granary_proto::v1::{JoinedFeatureGroup, ServiceStatement, joined_feature_group};
use granary_types::EventTime;

use super::composite_keys::AddedKeys;
use super::computed_columns::ComputedColumns;
use super::environment::JoinEnvironment;
use super::history::History;
use super::spine::{Spine, column_index, column_indexes};
use super::{JoinedGroup, output_names};
use crate::Error;
use crate::sql::Session;

/// A join that can be run, also several times.
#[derive(Clone)]
pub(crate) struct JoinPlan {
    pub(super) environment: Arc<JoinEnvironment>,
    pub(super) session: Session,
    /// The label of its metrics.
    pub(super) method: &'static str,
    pub(super) histories: Vec<History>,
    pub(super) cut_off_column: String,
    /// The present time, by which cut-offs in a wrong unit are detected.
    now: EventTime,
    /// How many joins of the query share the budgets of memory and temporary files.
    pub(super) joins_in_query: usize,
    /// The expressions of a feature service.
    pub(super) computed: Option<Arc<ComputedColumns>>,
}

impl JoinPlan {
    /// Opens the tables of `groups`.
    ///
    /// # Errors
    /// Those of opening a table, and `Invalid` if its event times are months, dates or years in digits.
    pub(crate) async fn open(
        environment: Arc<JoinEnvironment>,
        session: Session,
        method: &'static str,
        groups: Vec<JoinedGroup>,
        cut_off_column: String,
    ) -> Result<Self, Error> {
        let (mut histories, now) = (Vec::with_capacity(groups.len()), environment.now()?);
        for group in groups {
            let mut history = History::open(&session, group).await?;
            history.plan_view(&environment.planner, &session)?;
            history.check(now).await?;
            histories.push(history);
        }
        Ok(Self { environment, session, method, histories, cut_off_column, now, joins_in_query: 1, computed: None })
    }

    /// Adds the expressions of the feature service whose groups are joined, if it has a statement.
    pub(crate) fn with_statement(self, statement: Option<ServiceStatement>) -> Result<Self, Error> {
        let computed =
            statement.map(|it| ComputedColumns::new(&self.environment.planner, it, &self.histories)).transpose()?;
        Ok(Self { computed: computed.map(Arc::new), ..self })
    }

    pub(crate) fn statement(&self) -> Option<&ServiceStatement> {
        self.computed.as_ref().map(|computed| &computed.statement)
    }

    /// The id of each joined version of a view, by the index of its join.
    pub(crate) fn view_ids(&self) -> impl Iterator<Item = (u32, u32)> {
        (0..)
            .zip(&self.histories)
            .filter(|(_, history)| history.group.view_version.is_some())
            .map(|(index, history)| (index, history.group.id.0))
    }

    /// Names the features, so that they differ from the columns of a spine.
    pub(crate) fn name_features(&mut self, spine: &Schema) {
        output_names::assign(spine, &mut self.histories);
    }

    /// The indexes of the columns of a spine that the join reads.
    pub(super) fn needed_columns(&self, spine: &Schema) -> Result<Vec<usize>, super::Error> {
        let keys = self.histories.iter().flat_map(|history| history.spec.spine_columns());
        let inputs =
            self.computed.iter().flat_map(|computed| &computed.service.request_inputs).map(|input| input.name.as_str());
        column_indexes("the spine", spine, keys.chain([self.cut_off_column.as_str()]).chain(inputs))
    }

    pub(super) fn added_keys(&self) -> AddedKeys {
        AddedKeys::new(self.histories.iter().filter_map(|history| history.spec.composite_key.as_ref()))
    }

    /// The columns of the joined rows: those of the spine, the [`Self::added_keys`], and the features of each group.
    ///
    /// # Errors
    /// `Invalid` for a column that the spine lacks, and if two columns would have the same name.
    pub(super) fn schema(&self, spine: &SchemaRef) -> Result<SchemaRef, Error> {
        // A wrong column is reported even if the spine has no rows.
        self.spine(Arc::clone(spine), Vec::new())?;
        self.needed_columns(spine)?.into_iter().try_for_each(|index| check_not_period(spine.field(index)))?;
        self.histories.iter().try_for_each(|history| check_key_keeps_texts(spine, history))?;
        let mut fields: Vec<FieldRef> = self.added_keys().schema(spine).fields().to_vec();
        let mut names: HashSet<String> = spine.fields().iter().map(|field| field.name().clone()).collect();
        for history in &self.histories {
            for field in history.output_schema()?.fields() {
                if !names.insert(field.name().clone()) {
                    return Err(super::Error::DuplicateOutput { column: field.name().clone() }.into());
                }
                fields.push(Arc::clone(field));
            }
        }
        Ok(Arc::new(Schema::new(fields)))
    }

    /// Parses the cut-offs of some rows.
    pub(super) fn spine(&self, schema: SchemaRef, batches: Vec<RecordBatch>) -> Result<Spine, super::Error> {
        Spine::new(schema, batches, &self.cut_off_column, self.now)
    }

    /// The most memory that the join may reserve.
    pub(super) fn budget_bytes(&self) -> usize {
        self.environment.budget_bytes / self.joins_in_query
    }

    /// The most that it may have in the temporary files of a chunk.
    pub(super) fn spill_budget_bytes(&self) -> usize {
        self.environment.spill_budget_bytes / self.joins_in_query
    }

    /// The joins with all their features and table versions, and the tables, from which this join can be repeated. `None`
    /// for a group that has no table yet.
    pub(crate) fn sources(&self) -> impl Iterator<Item = Option<(JoinedFeatureGroup, &OfflineTable)>> {
        self.histories.iter().map(|History { group, version, spec, .. }| {
            let table = version.as_ref()?;
            let join = JoinedFeatureGroup {
                feature_group: group.name.clone(),
                spine_key_column: spec.key_name(),
                feature_names: spec.features.iter().map(|feature| feature.feature.clone()).collect(),
                look_back_seconds: spec.look_back_seconds.unwrap_or(0),
                ignore_ttl: spec.ignores_ttl,
                role: spec.signature.role.clone(),
                outputs: spec.signature.requested.clone(),
                as_of: Some(joined_feature_group::AsOf::Version(table.version())),
            };
            Some((join, table))
        })
    }
}

/// Refuses the periods of pandas, which would be taken as the numbers that pandas keeps for them.
fn check_not_period(field: &Field) -> Result<(), granary_types::Error> {
    let Some(kind) = field.extension_type_name().filter(|name| name.starts_with("pandas.")) else { return Ok(()) };
    Err(granary_types::Error::invalid(format!(
        "column {:?} of type {kind} is no key or cut-off: convert it",
        field.name()
    )))
}

/// Refuses texts of a file that have become floats as keys for String identifiers: `5.0` would find the record `5`.
fn check_key_keeps_texts(spine: &Schema, history: &History) -> Result<(), super::Error> {
    let simple = [(history.spec.key_column.clone(), history.identifier.clone())];
    for (name, kind) in history.spec.composite_key.as_ref().map_or(&simple[..], |key| &key.0) {
        let key = spine.field(column_index("the spine", spine, name)?);
        if *kind == DataType::Utf8 && key.metadata().contains_key(FLOATS_FROM_TEXTS) {
            return Err(super::Error::KeyTextsLost { column: key.name().clone() });
        }
    }
    Ok(())
}

/// As `EXPLAIN` shows it: `cut_off=at, groups=[users(key=buyer, features=2, version=7)]`.
impl fmt::Debug for JoinPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |History { group, version, spec, .. }: &History| {
            let version = version.as_ref().map(|table| format!(", version={}", table.version())).unwrap_or_default();
            let look_back = spec.look_back_seconds.map(|seconds| format!(", look_back_seconds={seconds}"));
            let (key, features, look_back) = (spec.key_name(), spec.features.len(), look_back.unwrap_or_default());
            let ignore_ttl = if spec.ignores_ttl { ", ignore_ttl=true" } else { "" };
            format!("{}(key={key}, features={features}{look_back}{ignore_ttl}{version})", group.short_reference())
        };
        let groups: Vec<String> = self.histories.iter().map(describe).collect();
        write!(f, "cut_off={}, groups=[{}]", self.cut_off_column, groups.join(", "))
    }
}
