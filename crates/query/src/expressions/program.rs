//! Evaluates planned expressions by column. If a batch fails, its halves are evaluated, so an error costs only its own
//! row.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt64Array};
use arrow::compute::{CastOptions, cast, cast_with_options, take_record_batch};
use arrow::datatypes::{DataType, Float64Type, Int64Type, Schema};
use datafusion::physical_expr::PhysicalExpr;
use granary_expressions::{Evaluated, Program, variables_of};
use granary_ingest::columns::{arrow_type, scalar_at, to_array};
use granary_row::ValueRef;
use granary_row::columns::{Column, Validity, Values};
use granary_types::computed::{Expression, Variable};
use granary_types::{ApiError, Feature, FeatureOrdinal, Packed};

use super::planner::{Planned, Planner};
use crate::error::Error;

/// With a deadline, rows are evaluated in parts with inputs of about this size, because large values take long.
const PART_BYTES: usize = 64 << 10;
const PART_ROWS_MIN: usize = 16;
const PART_ROWS_MAX: usize = 256;

/// Expressions over common variables.
#[derive(Debug)]
pub(crate) struct SqlProgram {
    /// What the inputs are.
    pub(crate) variables: Vec<Variable>,
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Step {
    planned: Planned,
    /// The indexes of the expression's variables among all.
    inputs: Vec<usize>,
    result: Feature,
    result_type: DataType,
    /// Whether the expression has only numbers, times and booleans.
    is_quick: bool,
}

impl SqlProgram {
    /// # Errors
    /// As [`granary_expressions::Engine::compile`].
    pub(crate) fn compile(planner: &Planner, expressions: &[Expression]) -> Result<Self, ApiError> {
        let variables = variables_of(expressions);
        let step = |(expression, index): (&Expression, u16)| {
            let (planned, result) = (
                planner.plan(&expression.sql, &expression.variables)?,
                expression.as_feature(FeatureOrdinal(index), ""),
            );
            if planned.result != (result.kind, result.collection) {
                return Err(ApiError::invalid(format!(
                    "this version of Granary gives {:?} another type: define it again",
                    expression.sql
                )));
            }
            let inputs =
                expression.variables.iter().filter_map(|own| variables.iter().position(|it| it == own)).collect();
            let is_quick = has_fixed_sizes(&*planned.physical, &planned.input);
            Ok(Step { planned, inputs, is_quick, result_type: arrow_type(&result), result })
        };
        Ok(Self { steps: expressions.iter().zip(0..).map(step).collect::<Result<_, _>>()?, variables })
    }

    /// As [`Program::evaluate`], for the columns of a table.
    pub(crate) fn evaluate_arrays(&self, inputs: &[ArrayRef], rows: usize) -> Result<Evaluated, Error> {
        let mut evaluated = Evaluated::default();
        for step in &self.steps {
            let batch = step.input(inputs, rows)?;
            let column = step.to_column(&batch, step.evaluate(&batch), &mut evaluated.errors);
            evaluated.columns.push(column);
        }
        Ok(evaluated)
    }
}

impl Program for SqlProgram {
    fn evaluate(&self, inputs: Vec<Column>, rows: usize) -> Result<Evaluated, ApiError> {
        let arrays = inputs.into_iter().map(to_array).collect::<Result<Vec<_>, _>>().map_err(Error::from)?;
        Ok(self.evaluate_arrays(&arrays, rows)?)
    }

    fn evaluate_checked(
        &self,
        inputs: Vec<Column>,
        rows: usize,
        check: &dyn Fn(usize) -> Result<(), ApiError>,
    ) -> Result<Evaluated, ApiError> {
        let arrays = inputs.into_iter().map(to_array).collect::<Result<Vec<_>, _>>().map_err(Error::from)?;
        let (mut evaluated, mut bytes) = (Evaluated::default(), 0);
        for step in &self.steps {
            let batch = step.input(&arrays, rows)?;
            let column = step.evaluate_in_parts(&batch, &|more| check(bytes + more), &mut evaluated.errors)?;
            bytes += column.values.byte_len();
            evaluated.columns.push(column);
        }
        Ok(evaluated)
    }
}

impl Step {
    fn input(&self, inputs: &[ArrayRef], rows: usize) -> Result<RecordBatch, Error> {
        let (schema, options) = (&self.planned.input, RecordBatchOptions::new().with_row_count(Some(rows)));
        let columns = self.inputs.iter().map(|index| &inputs[*index]).zip(schema.fields());
        let columns =
            columns.map(
                |(it, field)| {
                    if it.data_type() == field.data_type() { Ok(it.clone()) } else { cast(it, field.data_type()) }
                },
            );
        Ok(RecordBatch::try_new_with_options(schema.clone(), columns.collect::<Result<_, _>>()?, &options)?)
    }

    /// Calls `check` before each part, with the bytes of the column so far.
    fn evaluate_in_parts(
        &self,
        rows: &RecordBatch,
        check: &dyn Fn(usize) -> Result<(), ApiError>,
        errors: &mut u64,
    ) -> Result<Column, ApiError> {
        let count = rows.num_rows();
        let part_rows = (count * PART_BYTES / rows.get_array_memory_size().max(1)).clamp(PART_ROWS_MIN, PART_ROWS_MAX);
        if count <= part_rows || self.is_quick {
            return check(0).map(|()| self.to_column(rows, self.evaluate(rows), errors));
        }
        let mut column = Column::new(&self.result, count);
        for start in (0..count).step_by(part_rows) {
            check(column.values.byte_len())?;
            let part = copy_rows(rows, start..count.min(start + part_rows));
            *errors += self.append(&part, self.evaluate(&part), &mut column);
        }
        Ok(column)
    }

    /// Converts what [`Self::evaluate`] has returned.
    fn to_column(&self, rows: &RecordBatch, results: Option<ArrayRef>, errors: &mut u64) -> Column {
        results.as_ref().and_then(|results| self.copy_whole(results)).unwrap_or_else(|| {
            let mut column = Column::new(&self.result, rows.num_rows());
            *errors += self.append(rows, results, &mut column);
            column
        })
    }

    /// The fast way for the usual types. `None` for other types, and if a number is not finite.
    fn copy_whole(&self, results: &dyn Array) -> Option<Column> {
        let values = match results.data_type() {
            DataType::Int64 => Values::Integers(or_default(results.as_primitive::<Int64Type>())),
            DataType::Float64 => Values::Doubles(or_default(results.as_primitive::<Float64Type>())),
            DataType::Boolean => Values::Booleans(or_default(results.as_boolean())),
            DataType::Utf8 => Values::Texts(or_default(results.as_string::<i32>())),
            _ => return None,
        };
        if matches!(&values, Values::Doubles(numbers) if !numbers.iter().all(|number| number.is_finite())) {
            return None;
        }
        let present = results.nulls().map_or_else(|| Validity::all(results.len()), |nulls| nulls.iter().collect());
        Some(Column { feature: self.result.ordinal, present, values })
    }

    /// Appends what [`Self::evaluate`] has returned for some rows, and returns the number of errors.
    fn append(&self, rows: &RecordBatch, results: Option<ArrayRef>, column: &mut Column) -> u64 {
        let count = rows.num_rows();
        if results.is_none() && count > 1 {
            let halves = [0..count / 2, count / 2..count].into_iter().map(|half| copy_rows(rows, half));
            return halves.map(|half| self.append(&half, self.evaluate(&half), column)).sum();
        }
        let mut errors = 0;
        for row in 0..count {
            if !results.as_ref().is_some_and(|results| self.push(results, row, column)) {
                errors += u64::from(results.as_ref().is_none_or(|results| results.is_valid(row)));
                column.push_none();
            }
        }
        errors
    }

    /// `None` if any row fails.
    fn evaluate(&self, rows: &RecordBatch) -> Option<ArrayRef> {
        catch_unwind(AssertUnwindSafe(|| self.evaluate_or_panic(rows))).ok().flatten()
    }

    fn evaluate_or_panic(&self, rows: &RecordBatch) -> Option<ArrayRef> {
        let results = self.planned.physical.evaluate(rows).ok()?.into_array(rows.num_rows()).ok()?;
        match results.data_type() {
            _ if results.len() != rows.num_rows() => None,
            kind if *kind == self.result_type => Some(results),
            _ => cast_with_options(&results, &self.result_type, &CastOptions { safe: false, ..CastOptions::default() })
                .ok(),
        }
    }

    /// Adds a result unless it is null, or is no value of a feature, such as NaN or a list with a null.
    #[inline]
    fn push(&self, results: &dyn Array, row: usize, column: &mut Column) -> bool {
        if self.result.collection.is_none() {
            return scalar_at(results, row).is_some_and(|value| value.is_valid() && column.push_scalar(value));
        }
        let list = results.as_list::<i32>().value(row);
        let elements: Option<Vec<_>> =
            (0..list.len()).map(|index| scalar_at(&list, index).filter(|it| it.is_valid())).collect();
        let packed =
            elements.filter(|_| results.is_valid(row)).map(|elements| Packed::collection(self.result.kind, elements));
        packed.is_some_and(|packed| column.push(ValueRef::Packed(packed.view())))
    }
}

fn has_fixed_sizes(expression: &dyn PhysicalExpr, input: &Schema) -> bool {
    expression.data_type(input).is_ok_and(|kind| kind.is_primitive() || kind == DataType::Boolean)
        && expression.children().into_iter().all(|child| has_fixed_sizes(child.as_ref(), input))
}

/// Copies, because some functions of lists also look at the elements outside of a slice.
fn copy_rows(rows: &RecordBatch, range: Range<usize>) -> RecordBatch {
    match rows.num_columns() {
        0 => rows.slice(range.start, range.len()),
        _ => take_record_batch(rows, &range.map(|row| row as u64).collect::<UInt64Array>()).expect("the rows exist"),
    }
}

fn or_default<T: Default, All: FromIterator<T>>(values: impl IntoIterator<Item = Option<T>>) -> All {
    values.into_iter().map(Option::unwrap_or_default).collect()
}
