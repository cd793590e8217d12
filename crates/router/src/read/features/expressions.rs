//! Evaluates the expressions of a feature service over the columns that were read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_expressions::Source;
use granary_proto::signature::Output;
use granary_row::columns::{Column, PutColumn, Validity, Values};
use granary_shard_client::Deadline;
use granary_types::{Error, ErrorKind, EventTime, FeatureOrdinal};

use super::{EntityStatus, FeatureColumns, Features, ReadOptions, ResolvedSelection};
use crate::Router;
use crate::read::computed::{PlannedService, ServiceRead};
use crate::read::response_size::ResponseSize;
use crate::read::tensor::{Tensor, TensorBuilder, TensorSelection, TensorType};

/// A shard that does not respond uses up the time of a read. The entities of the other shards must still be computed.
const COMPUTE_TIME_MIN: Duration = Duration::from_millis(500);

/// The index of a selection, and of a column in it.
type Place = (usize, usize);

impl Router {
    pub(super) async fn read_and_compute(
        &self,
        keys: &[Vec<String>],
        selected: &[(&ResolvedSelection, usize)],
        mut options: ReadOptions,
        computed: Option<ServiceRead>,
    ) -> Result<Features, Error> {
        let logging = options.service.as_ref().and_then(|service| service.version().logging.as_ref());
        let logged = logging.and_then(|logging| self.choose_for_log(logging, options.consistency.name()));
        options.keeps_columns = logged.is_some();
        let Some(ServiceRead { plan, inputs }) = computed else {
            let (mut features, cut_off) = self.read_selected(keys, selected, options).await?;
            if let Some(logged) = logged {
                self.log_read(logged, (keys, selected), (&features.selections, cut_off), Vec::new());
                features.selections.iter_mut().for_each(|read| read.columns.retain(|_| features.tensor.is_none()));
            }
            return Ok(features);
        };
        let (rows, service) = (entity_count(&plan, keys, selected)?, &plan.service);
        let copies = |input: &PutColumn| if input.values.len() == 1 { rows } else { 1 };
        options.input_bytes = inputs.iter().map(|input| copies(input) * input.values.byte_len()).sum();
        self.reserve_response(ResponseSize { empty_columns: 0, copies: options.input_bytes }, 0)?;
        let inputs = service.convert_inputs(inputs, rows)?;
        let sources = service.sources(|variable| {
            selected
                .iter()
                .enumerate()
                .find_map(|(index, (it, _))| Some((index, it.selected(&it.role, &[]).column_of(variable)?)))
        })?;
        let (tensor, deadline) = (options.tensor.take(), self.context.deadline(options.timeout));
        let (mut features, cut_off) = self.read_selected(keys, selected, options).await?;
        if !service.features.is_empty() {
            let computed = self.evaluate(
                &plan,
                &sources,
                (&inputs, &features.selections),
                EventTime::from_nanos(cut_off.nanos.into())?,
                deadline,
            )?;
            features.selections.push(computed);
        }
        features.selections.iter_mut().for_each(|read| keep_outputs(read, service.output_count));
        if let Some(logged) = logged {
            self.log_read(logged, (keys, selected), (&features.selections, cut_off), inputs);
        }
        features.tensor =
            tensor.map(|number_type| move_to_tensor(number_type, &mut features.selections)).transpose()?;
        Ok(features)
    }

    /// An entity fails if one of its inputs could not be read, because an expression would take that input as null.
    fn evaluate(
        &self,
        plan: &PlannedService,
        sources: &[Source<Place>],
        (inputs, read): (&[Column], &[FeatureColumns]),
        cut_off: EventTime,
        deadline: Deadline,
    ) -> Result<FeatureColumns, Error> {
        let (rows, mut failures) = (read.first().map_or(0, |first| first.statuses.len()), BTreeMap::new());
        let column = |source: &Source<Place>| match *source {
            Source::RequestInput(index) => inputs[index].clone(),
            Source::CutOff => Column {
                feature: FeatureOrdinal(0),
                present: Validity::all(rows),
                values: Values::Timestamps(vec![cut_off.micros(); rows]),
            },
            Source::Selected((selection, column)) => {
                failures.extend(read[selection].failures.iter().cloned());
                read[selection].columns[column].clone()
            }
        };
        let end = deadline.0.max(self.context.runtime.instant() + COMPUTE_TIME_MIN);
        let read_bytes = byte_len(read.iter().flat_map(|selection| &selection.columns)) + byte_len(inputs);
        let reserve = |copies| self.reserve_response(ResponseSize { empty_columns: 0, copies }, read_bytes);
        let check = |computed_bytes| {
            if self.context.runtime.instant() < end {
                return reserve(computed_bytes);
            }
            let message = "the expressions of a feature service took longer than the deadline allows";
            Err(Error::new(ErrorKind::Unknown, format!("{message}: service={:?} entities={rows}", plan.group.name)))
        };
        let mut evaluated = plan.program.evaluate_checked(sources.iter().map(column).collect(), rows, &check)?;
        reserve(byte_len(&evaluated.columns))?;
        self.context.metrics.expression_errors.inc_by(evaluated.errors);
        let are_read = || (0..rows).map(|row| !failures.contains_key(&row));
        for column in evaluated.columns.iter_mut().filter(|_| !failures.is_empty()) {
            column.present = are_read().enumerate().map(|(row, is_read)| is_read && column.present.get(row)).collect();
        }
        Ok(FeatureColumns {
            group: Arc::clone(&plan.group),
            statuses: are_read()
                .map(|is_read| if is_read { EntityStatus::Found } else { EntityStatus::Failed })
                .collect(),
            event_times: are_read().map(|is_read| is_read.then_some(cut_off)).collect(),
            patched: Vec::new(),
            columns: evaluated.columns,
            outputs: Arc::clone(&plan.outputs),
            failures: failures.into_iter().collect(),
        })
    }
}

/// The length of the first list of keys.
fn entity_count(
    plan: &PlannedService,
    keys: &[Vec<String>],
    selected: &[(&ResolvedSelection, usize)],
) -> Result<usize, Error> {
    let mut lengths = selected.iter().map(|(_, list)| keys.get(*list).map_or(0, Vec::len));
    let rows = lengths.next().unwrap_or(0);
    if !plan.service.features.is_empty() && lengths.any(|length| length != rows) {
        return Err(Error::invalid(format!(
            "feature service {:?} computes features, so all lists of keys need the same length",
            plan.group.name
        )));
    }
    Ok(rows)
}

/// Removes the features that only expressions read, which are the last of their selection.
fn keep_outputs(read: &mut FeatureColumns, output_count: usize) {
    let outputs = read.outputs.iter().filter(|output| output.position < output_count);
    read.outputs = outputs.map(|output| Output { index: output.position, ..output.clone() }).collect();
    read.columns.truncate(read.outputs.len());
}

fn byte_len<'a>(columns: impl IntoIterator<Item = &'a Column>) -> usize {
    columns.into_iter().map(|column| column.values.byte_len()).sum()
}

fn move_to_tensor(number_type: TensorType, selections: &mut [FeatureColumns]) -> Result<Tensor, Error> {
    let ordinals: Vec<Vec<_>> =
        selections.iter().map(|read| read.columns.iter().map(|column| column.feature).collect()).collect();
    let described = selections.iter().zip(&ordinals);
    let described = described.map(|(read, features)| TensorSelection {
        group: &read.group,
        features,
        outputs: &read.outputs,
        entities: read.statuses.len(),
    });
    let mut tensor = TensorBuilder::new(number_type, &described.collect::<Vec<_>>())?;
    for (index, read) in selections.iter_mut().enumerate() {
        read.columns.drain(..).try_for_each(|column| tensor.push_column(index, &column))?;
    }
    tensor.finish()
}
