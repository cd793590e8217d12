//! The request inputs and the expressions of a feature service, as online reads and training sets both use them.

use granary_proto::convert::{expression_from_wire, features_from_wire};
use granary_proto::v1::ServiceStatement;
use granary_row::Cells;
use granary_row::columns::{Column, PutColumn};
use granary_types::computed::{Expression, REQUEST, Variable};
use granary_types::record::RawValue;
use granary_types::{Error, ErrorKind, Feature, FeatureOrdinal, FeatureValue, suggest};

use crate::engine::variables_of;

/// A [`ServiceStatement`] in the types of the domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComputedService {
    /// The values that a request provides.
    pub request_inputs: Vec<Feature>,
    /// One for each computed feature.
    pub expressions: Vec<Expression>,
    /// The computed features, with their indexes as their ordinals.
    pub features: Vec<Feature>,
    /// The position of each computed feature among all features that a model gets.
    pub positions: Vec<usize>,
    /// The number of all these features.
    pub output_count: usize,
    variables: Vec<Variable>,
}

/// Where the values of a variable come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source<T> {
    /// The request input with this index.
    RequestInput(usize),
    /// The cut-off, `request.time`.
    CutOff,
    /// A selected feature.
    Selected(T),
}

impl ComputedService {
    /// # Errors
    /// `Invalid` for a type that this build does not know.
    pub fn of(statement: &ServiceStatement) -> Result<Self, Error> {
        let computed = &statement.computed_features;
        let expressions = computed.iter().map(|it| expression_from_wire(&it.expression.clone().unwrap_or_default()));
        let expressions = expressions.collect::<Result<Vec<_>, _>>()?;
        let features = expressions.iter().zip(computed).zip(0..);
        Ok(Self {
            request_inputs: features_from_wire(0, &statement.request_inputs)?,
            features: features
                .map(|((expression, it), index)| expression.as_feature(FeatureOrdinal(index), &it.name))
                .collect(),
            positions: computed.iter().map(|it| it.position as usize).collect(),
            output_count: statement.output_count as usize,
            variables: variables_of(&expressions),
            expressions,
        })
    }

    /// The source of each input of the expressions' program. `find` looks for a feature among the selections.
    ///
    /// # Errors
    /// `Conflict` if the selections are no longer those of the expressions.
    pub fn sources<T>(&self, find: impl Fn(&Variable) -> Option<T>) -> Result<Vec<Source<T>>, Error> {
        let source = |variable @ Variable { table, name, .. }: &Variable| {
            if table == REQUEST {
                return Ok(self
                    .request_inputs
                    .iter()
                    .position(|it| it.name == *name)
                    .map_or(Source::CutOff, Source::RequestInput));
            }
            let changed = || {
                Error::new(ErrorKind::Conflict, format!("an expression reads {table}.{name}, which has been replaced"))
            };
            find(variable).map(Source::Selected).ok_or_else(changed)
        };
        self.variables.iter().map(source).collect()
    }

    /// Converts the given values to one column of `rows` values for each request input, by the rules of a put. A single
    /// value stands for all rows, and NaN is null.
    ///
    /// # Errors
    /// `Invalid` for an input that is missing, unknown or given twice, or has a wrong value or a wrong number of
    /// values.
    pub fn convert_inputs(&self, mut given: Vec<PutColumn>, rows: usize) -> Result<Vec<Column>, Error> {
        let mut columns = Vec::with_capacity(given.len());
        for input in &self.request_inputs {
            let (name, found) = (&input.name, given.iter().position(|it| it.feature.eq_ignore_ascii_case(&input.name)));
            let missing = || {
                Error::invalid(format!(
                    "the feature service needs the request input {name:?} of type {}",
                    input.type_name()
                ))
            };
            let column = convert(input, given.swap_remove(found.ok_or_else(missing)?), rows);
            columns.push(column.map_err(|error| Error::invalid(format!("request input {name:?}: {error}")))?);
        }
        let Some(PutColumn { feature: name, .. }) = given.first() else { return Ok(columns) };
        let instead = suggest::existing_names(name, self.request_inputs.iter().map(|input| input.name.as_str()));
        Err(Error::invalid(format!("the request input {name:?} is unknown, or is given twice; {instead}")))
    }
}

fn convert(input: &Feature, PutColumn { present, values, .. }: PutColumn, rows: usize) -> Result<Column, Error> {
    let count = values.len();
    if count != rows && count != 1 {
        return Err(Error::invalid(format!("give one value, or one for each entity: values={count} entities={rows}")));
    }
    let cells = Cells::new(values).ok_or_else(|| Error::invalid("the lengths do not match the values"))?;
    let (mut column, mut bytes) = (Column::new(input, rows), 0);
    for index in 0..count {
        let raw = present
            .get(index)
            .then(|| cells.get(index))
            .filter(|raw| !matches!(raw, RawValue::Fractional(it) if it.is_nan()));
        let value = raw.map(|raw| FeatureValue::of(input, raw.into_owned())).transpose()?;
        if count < rows {
            bytes = rows * value.as_ref().map_or(0, FeatureValue::counted_len);
        }
        if bytes > granary_types::MESSAGE_LEN_MAX {
            return Err(Error::invalid(format!("the value is too long for {rows} entities")));
        }
        (0..rows / count).for_each(|_| column.push_optional(value.as_ref()));
    }
    Ok(column)
}
