//! The operators `+ - * / %` and comparisons of floats, as a DataFusion expression planner.
//!
//! DataFusion's arithmetic operators wrap around on overflow and cannot multiply intervals. So they are planned as
//! functions ([`Arithmetic`]). These use DataFusion's types and code where possible, but return an error on overflow,
//! and have Trino's rules for intervals. Comparisons of floats follow IEEE 754 for NaN and -0.0 ([`compare_floats`]).

pub(crate) mod chain;

use std::hash::Hash;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Date32Array, RecordBatch, RecordBatchOptions};
use arrow::compute::{cast, kernels::numeric::neg};
use arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DataType, Date32Type, Decimal128Type, Field, FieldRef, Float64Type,
    IntervalMonthDayNanoType, IntervalUnit, Schema, TimeUnit,
};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::binary::BinaryTypeCoercer;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility, lit, not,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, Literal};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr as SqlExpr, UnaryOperator, Value, ValueWithSpan};

use super::intervals::{Scale, is_interval, scaled};
use super::numbers::is_nan;
use crate::Dialect;
use crate::cancellation::check_cancelled;
use crate::syntax::ast::{call, null};
use crate::type_names::type_name;

/// Plans operators.
#[derive(Debug)]
pub(crate) struct ArithmeticPlanner {
    /// The functions for [`OPERATORS`].
    functions: [Arc<Arithmetic>; 5],
    is_nan: Arc<ScalarUDF>,
}

const OPERATORS: [Operator; 5] =
    [Operator::Plus, Operator::Minus, Operator::Multiply, Operator::Divide, Operator::Modulo];

impl ArithmeticPlanner {
    pub(crate) fn new(dialect: Dialect) -> Self {
        let signature = Signature::user_defined(Volatility::Immutable);
        let function = |operator| Arc::new(Arithmetic { operator, dialect, signature: signature.clone() });
        Self { functions: OPERATORS.map(function), is_nan: is_nan() }
    }
}

impl ExprPlanner for ArithmeticPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Plus};
        let RawBinaryExpr { op, left, right } = expr;
        let at = [Plus, Minus, Multiply, Divide, Modulo].iter().position(|operator| *operator == op);
        let compares = [Eq, NotEq, Lt, LtEq, Gt, GtEq].contains(&op);
        // `rewrite::interval_literals` writes each literal as `interval * 1`, so that it gets its type here.
        if op == Multiply
            && matches!(&right, Expr::Literal(ScalarValue::Int64(Some(1)), _))
            && is_literal_interval(&left)
        {
            return Ok(PlannerResult::Planned(exact_interval(left)));
        }
        Ok(match at {
            Some(at) => PlannerResult::Planned(chain::apply(left, &self.functions[at], right)),
            None if compares => compare_floats(RawBinaryExpr { op, left, right }, schema, &self.is_nan),
            None => PlannerResult::Original(RawBinaryExpr { op, left, right }),
        })
    }
}

/// Plans a comparison of floats by the rules of IEEE 754, as in Trino: comparisons with NaN are false except `<>`, and
/// -0.0 equals 0.0. In Arrow, NaN equals itself and is greater than all numbers, and -0.0 is less than 0.0.
fn compare_floats(expr: RawBinaryExpr, schema: &DFSchema, is_nan: &ScalarUDF) -> PlannerResult<RawBinaryExpr> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    // The result of an operator is no float here, and determining the types of long chains would be slow.
    let has_operators = |expr: &Expr| matches!(expr, Expr::BinaryExpr(_));
    let is_float = |expr: &Expr| expr.get_type(schema).is_ok_and(|kind| kind.is_floating());
    if has_operators(&expr.left) || has_operators(&expr.right) || !(is_float(&expr.left) || is_float(&expr.right)) {
        return PlannerResult::Original(expr);
    }
    let RawBinaryExpr { op, left, right } = expr;
    // Moves a literal to the right side.
    let (left, op, right) = if matches!(left, Expr::Literal(..)) {
        let swapped = match op {
            Gt => Lt,
            GtEq => LtEq,
            Lt => Gt,
            LtEq => GtEq,
            other => other,
        };
        (right, swapped, left)
    } else {
        (left, op, right)
    };
    let nan = |expr: &Expr| is_nan.call(vec![expr.clone()]);
    let number = |expr: &Expr| not(nan(expr));
    let is_zero = is_zero_literal(&right);
    PlannerResult::Planned(match op {
        Eq if is_zero => left.clone().gt_eq(lit(-0.0)).and(left.lt_eq(lit(0.0))),
        NotEq if is_zero => left.clone().lt(lit(-0.0)).or(left.gt(lit(0.0))),
        Lt if is_zero => number(&left).and(left.lt(lit(-0.0))),
        LtEq if is_zero => number(&left).and(left.lt_eq(lit(0.0))),
        Gt if is_zero => number(&left).and(left.gt(lit(0.0))),
        GtEq if is_zero => number(&left).and(left.gt_eq(lit(-0.0))),
        Eq => number(&left).and(left.eq(right)),
        NotEq => nan(&left).or(left.not_eq(right)),
        Gt => number(&left).and(left.gt(right)),
        GtEq => number(&left).and(left.gt_eq(right)),
        // Arrow sorts a NaN with a negative sign, such as 0.0 / 0.0, before all numbers.
        Lt => number(&left).and(number(&right)).and(left.lt(right)),
        _ => number(&left).and(number(&right)).and(left.lt_eq(right)),
    })
}

fn is_zero_literal(expr: &Expr) -> bool {
    let Expr::Literal(value, _) = expr else { return false };
    matches!(value.cast_to(&DataType::Float64), Ok(ScalarValue::Float64(Some(0.0))))
}

fn is_literal_interval(expr: &Expr) -> bool {
    matches!(expr, Expr::Literal(ScalarValue::IntervalMonthDayNano(_), _))
}

/// Converts a literal with months, days and nanoseconds to one with a single unit, if possible. Only these are compared
/// by their length; otherwise a day would not equal 24 hours.
fn exact_interval(expr: Expr) -> Expr {
    let Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(parts)), metadata) = expr else { return expr };
    let micros = i64::from(parts.days).checked_mul(DAY);
    let micros = micros.and_then(|days| days.checked_add(parts.nanoseconds / 1_000));
    let value = match (parts.months, parts.days, parts.nanoseconds, micros) {
        (0, _, nanos, Some(micros)) if nanos % 1_000 == 0 => ScalarValue::DurationMicrosecond(Some(micros)),
        (months, 0, 0, _) => ScalarValue::IntervalYearMonth(Some(months)),
        _ => ScalarValue::IntervalMonthDayNano(Some(parts)),
    };
    Expr::Literal(value, metadata)
}

/// The function that implements an operator.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Arithmetic {
    operator: Operator,
    dialect: Dialect,
    signature: Signature,
}

/// The implementation of an operator for two types.
struct Operation {
    /// The types to which the sides are converted.
    left: DataType,
    right: DataType,
    result: DataType,
    kind: OperationKind,
}

impl Operation {
    /// In Trino a quotient of decimals has the greater scale of its sides, and is rounded. DataFusion computes four more
    /// digits than the left side has.
    fn with_trinos_digits(self) -> Self {
        let (&DataType::Decimal128(digits, left), &DataType::Decimal128(_, right)) = (&self.left, &self.right) else {
            return self;
        };
        let scale = left.max(right);
        let decimal =
            |more: i8| DataType::Decimal128(digits.saturating_add_signed(more).min(DECIMAL128_MAX_PRECISION), scale);
        Self { left: decimal(scale - left), result: decimal(scale - left + right), ..self }
    }
}

enum OperationKind {
    /// DataFusion's implementation.
    DataFusion,
    /// Multiplies or divides the interval on this side by the number on the other side.
    ScaleInterval(Scale, Side),
    /// Adds or subtracts the interval on this side, which must be whole days, to the date on the other side.
    AddDays(Side),
}

#[derive(Clone, Copy)]
enum Side {
    Left,
    Right,
}

/// The microseconds of a day.
const DAY: i64 = 86_400_000_000;
const TIME_PLUS_DATE: &str = "cannot add hours, minutes or seconds to a date: cast it to a timestamp";

/// Trino's type `interval day to second`.
const DAY_TO_SECOND: DataType = DataType::Duration(TimeUnit::Microsecond);

impl Arithmetic {
    fn operation(&self, left: &DataType, right: &DataType) -> Result<Operation> {
        if let Some(operation) = self.interval_operation(left, right) {
            return Ok(operation);
        }
        let unsupported = || {
            let (left, right) = (type_name(left), type_name(right));
            let message = format!("'{}' cannot be applied to {left}, {right}", self.operator);
            DataFusionError::External(Box::new(granary_types::Error::invalid(message)))
        };
        // DataFusion can add days and months, but Trino has no interval with both.
        let is_months = |kind: &DataType| matches!(kind, DataType::Interval(IntervalUnit::YearMonth));
        let both = is_interval(left) && is_interval(right);
        if self.dialect == Dialect::Trino && both && is_months(left) != is_months(right) {
            return Err(unsupported());
        }
        let datafusion = |left: &DataType, right: &DataType| {
            let coercer = BinaryTypeCoercer::new(left, &self.operator, right);
            let (left, right) = coercer.get_input_types().ok()?;
            Some(Operation { left, right, result: coercer.get_result_type().ok()?, kind: OperationKind::DataFusion })
        };
        // DataFusion can only add its own type of intervals to a time of day.
        let with_own_intervals = |kind: &DataType| match kind {
            DataType::Duration(_) => DataType::Interval(IntervalUnit::MonthDayNano),
            other => other.clone(),
        };
        let converted = || match self.dialect {
            Dialect::Native => datafusion(&with_own_intervals(left), &with_own_intervals(right)),
            Dialect::Trino => None,
        };
        let operation = datafusion(left, right).or_else(converted).ok_or_else(unsupported)?;
        let is_trinos_division = self.dialect == Dialect::Trino && self.operator == Operator::Divide;
        Ok(if is_trinos_division { operation.with_trinos_digits() } else { operation })
    }

    /// The operations that DataFusion lacks or defines differently. All involve intervals.
    fn interval_operation(&self, left: &DataType, right: &DataType) -> Option<Operation> {
        use DataType::{Date32, Date64, Duration, Interval, Null, Timestamp};
        let trino = self.dialect == Dialect::Trino;
        let scale = match self.operator {
            Operator::Multiply => Some(Scale::Multiply),
            Operator::Divide => Some(Scale::Divide),
            _ => None,
        };
        let scaled = |interval: &DataType, number: &DataType| (is_interval(interval)).then(|| factor_type(number))?;
        if let Some(scale) = scale {
            if let Some(number) = scaled(left, right) {
                let (kind, left) = (OperationKind::ScaleInterval(scale, Side::Left), left.clone());
                return Some(Operation { left: left.clone(), right: number, result: left, kind });
            }
            let number = scaled(right, left).filter(|_| scale == Scale::Multiply)?;
            let (kind, right) = (OperationKind::ScaleInterval(scale, Side::Right), right.clone());
            return Some(Operation { left: number, right: right.clone(), result: right, kind });
        }
        match (self.operator, left, right) {
            (Operator::Minus, Date32 | Date64 | Timestamp(..), Date32 | Date64 | Timestamp(..)) if trino => {
                // In the native dialect, the difference of dates is a number of days.
                // Timestamps without a time zone are in UTC.
                let zoned = [left, right].iter().any(|kind| matches!(kind, Timestamp(_, Some(_))));
                let time = Timestamp(TimeUnit::Microsecond, zoned.then(|| "UTC".into()));
                Some(Operation {
                    left: time.clone(),
                    right: time,
                    result: DAY_TO_SECOND,
                    kind: OperationKind::DataFusion,
                })
            }
            (Operator::Plus | Operator::Minus, Date32, Duration(_)) => Some(Operation {
                left: Date32,
                right: DAY_TO_SECOND,
                result: Date32,
                kind: OperationKind::AddDays(Side::Right),
            }),
            (Operator::Plus, Duration(_), Date32) => Some(Operation {
                left: DAY_TO_SECOND,
                right: Date32,
                result: Date32,
                kind: OperationKind::AddDays(Side::Left),
            }),
            (Operator::Plus | Operator::Minus, Duration(_), Null | Duration(_)) | (_, Null, Duration(_)) => {
                Some(Operation {
                    left: DAY_TO_SECOND,
                    right: DAY_TO_SECOND,
                    result: DAY_TO_SECOND,
                    kind: OperationKind::DataFusion,
                })
            }
            (Operator::Plus | Operator::Minus, Interval(IntervalUnit::MonthDayNano), Duration(_))
            | (Operator::Plus | Operator::Minus, Duration(_), Interval(IntervalUnit::MonthDayNano)) => {
                let both = Interval(IntervalUnit::MonthDayNano);
                Some(Operation {
                    left: both.clone(),
                    right: both.clone(),
                    result: both,
                    kind: OperationKind::DataFusion,
                })
            }
            _ => None,
        }
    }
}

/// The type to which the factor of an interval is converted.
fn factor_type(number: &DataType) -> Option<DataType> {
    match number {
        DataType::Null => Some(DataType::Int64),
        kind if kind.is_integer() => Some(DataType::Int64),
        kind if kind.is_numeric() => Some(DataType::Float64),
        _ => None,
    }
}

impl ScalarUDFImpl for Arithmetic {
    fn name(&self) -> &str {
        match self.operator {
            Operator::Plus => "granary_add",
            Operator::Minus => "granary_subtract",
            Operator::Multiply => "granary_multiply",
            Operator::Divide => "granary_divide",
            _ => "granary_modulo",
        }
    }

    /// The same column name as that of DataFusion's operator.
    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        match arguments {
            [left, right] => Ok(format!("{} {} {}", left.schema_name(), self.operator, right.schema_name())),
            _ => Ok(self.name().to_owned()),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        let [left, right] = arguments else {
            return Err(DataFusionError::Plan("an operator has two sides".to_owned()));
        };
        let Operation { left, right, .. } = self.operation(left, right)?;
        Ok(vec![left, right])
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        check_cancelled()?;
        let [left, right] = arguments else {
            return Err(DataFusionError::Plan("an operator has two sides".to_owned()));
        };
        Ok(self.operation(left, right)?.result)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let sides = args.args.try_into().map_err(|_| DataFusionError::Internal("an operator has two sides".to_owned()));
        self.evaluate(sides?, args.number_rows)
    }
}

impl Arithmetic {
    /// Applies the operator to sides whose types are coerced.
    fn evaluate(&self, sides: [ColumnarValue; 2], rows: usize) -> Result<ColumnarValue> {
        let [left, right] = &sides;
        let operation = self.operation(&left.data_type(), &right.data_type())?;
        if matches!(operation.kind, OperationKind::DataFusion) {
            if operation.result == DataType::Date32 && (has_time(left)? || has_time(right)?) {
                return Err(invalid(TIME_PLUS_DATE));
            }
            let result = self.evaluate_checked([left, right], rows)?;
            return if operation.result.is_decimal() { result.cast_to(&operation.result, None) } else { Ok(result) };
        }
        let scalars = [left, right].iter().all(|side| matches!(side, ColumnarValue::Scalar(_)));
        let arrays = ColumnarValue::values_to_arrays(&sides)?;
        let [left, right] = [&arrays[0], &arrays[1]];
        let values = match operation.kind {
            OperationKind::ScaleInterval(scale, Side::Left) => scaled(left, right, scale)?,
            OperationKind::ScaleInterval(scale, Side::Right) => scaled(right, left, scale)?,
            OperationKind::AddDays(Side::Right) => self.add_days(left, right)?,
            OperationKind::AddDays(Side::Left) => self.add_days(right, left)?,
            OperationKind::DataFusion => {
                return Err(DataFusionError::Internal("the operation has no function".to_owned()));
            }
        };
        if scalars {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?));
        }
        Ok(ColumnarValue::Array(values))
    }

    /// Evaluates DataFusion's operator, which fails on overflow, over a batch with the two sides.
    fn evaluate_checked(&self, sides: [&ColumnarValue; 2], rows: usize) -> Result<ColumnarValue> {
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        let sides = sides.map(|side| match side {
            ColumnarValue::Scalar(value) => Arc::new(Literal::new(value.clone())) as Arc<dyn PhysicalExpr>,
            ColumnarValue::Array(array) => {
                fields.push(Field::new("side", array.data_type().clone(), true));
                columns.push(Arc::clone(array));
                Arc::new(Column::new("side", columns.len() - 1)) as Arc<dyn PhysicalExpr>
            }
        });
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?;
        let [left, right] = sides;
        let result = BinaryExpr::new(left, self.operator, right).with_fail_on_overflow(true).evaluate(&batch)?;
        if let DataType::Decimal128(precision, _) = result.data_type() {
            // Arrow only notices the overflow of 128 bits, which hold more than 38 digits.
            let overflow =
                |_| invalid(&format!("the result is out of the range of {}", type_name(&result.data_type())));
            result
                .to_array(1)?
                .as_primitive::<Decimal128Type>()
                .validate_decimal_precision(precision)
                .map_err(overflow)?;
        }
        Ok(match result {
            ColumnarValue::Array(values) => ColumnarValue::Array(with_one_nan(values)),
            ColumnarValue::Scalar(ScalarValue::Float64(Some(value))) if value.is_nan() => {
                ColumnarValue::Scalar(ScalarValue::Float64(Some(f64::NAN)))
            }
            other => other,
        })
    }

    /// Adds or subtracts intervals of whole days.
    fn add_days(&self, dates: &ArrayRef, intervals: &ArrayRef) -> Result<ArrayRef> {
        let micros = cast(intervals, &DataType::Int64)?;
        let rows = dates.as_primitive::<Date32Type>().iter().zip(micros.as_primitive::<arrow::datatypes::Int64Type>());
        let moved = rows.map(|row| {
            let (Some(date), Some(micros)) = row else { return Ok(None) };
            if micros % DAY != 0 {
                return Err(invalid(TIME_PLUS_DATE));
            }
            let days = if self.operator == Operator::Minus { -(micros / DAY) } else { micros / DAY };
            let moved = i64::from(date).checked_add(days).and_then(|moved| i32::try_from(moved).ok());
            let moved = moved.filter(|moved| Date32Type::to_naive_date_opt(*moved).is_some());
            moved.map(Some).ok_or_else(|| invalid("the date is beyond the calendar"))
        });
        Ok(Arc::new(moved.collect::<Result<Date32Array>>()?))
    }
}

/// Whether there is an interval with months, days and a time whose time is not whole days. Arrow drops that time from a date.
fn has_time(values: &ColumnarValue) -> Result<bool> {
    let values = values.to_array(1)?;
    let Some(intervals) = values.as_primitive_opt::<IntervalMonthDayNanoType>() else { return Ok(false) };
    Ok(intervals.iter().flatten().any(|interval| interval.nanoseconds % (DAY * 1_000) != 0))
}

/// Replaces all NaNs by the same one. 0.0 / 0.0 is a NaN that Arrow sorts before all numbers, and others, such as
/// `nan()`, after them.
fn with_one_nan(values: ArrayRef) -> ArrayRef {
    match values.as_primitive_opt::<Float64Type>() {
        Some(doubles) if doubles.values().iter().any(|value| value.is_nan()) => {
            let one = |value: f64| if value.is_nan() { f64::NAN } else { value };
            Arc::new(doubles.unary::<_, Float64Type>(one))
        }
        _ => values,
    }
}

fn invalid(message: &str) -> DataFusionError {
    DataFusionError::External(Box::new(granary_types::Error::invalid(message)))
}

/// The function for the operator `-x`. DataFusion's operator does not support all intervals, and wraps around on
/// overflow.
pub(crate) const NEGATIVE: &str = "granary_negative";

/// The implementation of [`NEGATIVE`].
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Negative(Signature);

impl Negative {
    pub(crate) fn new() -> Self {
        Self(Signature::any(1, Volatility::Immutable))
    }
}

impl ScalarUDFImpl for Negative {
    fn name(&self) -> &str {
        NEGATIVE
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        Ok(arguments.first().map_or_else(String::new, |argument| format!("(- {})", argument.schema_name())))
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        match &arguments[0] {
            DataType::Null => Ok(DataType::Int64),
            kind if is_interval(kind) || kind.is_floating() || kind.is_decimal() || kind.is_signed_integer() => {
                Ok(kind.clone())
            }
            kind if kind.is_unsigned_integer() => Ok(DataType::Int64),
            kind => Err(invalid(&format!("'-' cannot be applied to {}", type_name(kind)))),
        }
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let argument = &args.arg_fields[0];
        let kind = self.return_type(std::slice::from_ref(argument.data_type()))?;
        Ok(Arc::new(Field::new(NEGATIVE, kind, argument.is_nullable())))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let kind = args.return_type();
        match &args.args[0] {
            ColumnarValue::Scalar(value) => {
                let values = neg(&cast(&value.to_array()?, kind)?)?;
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?))
            }
            ColumnarValue::Array(array) => Ok(ColumnarValue::Array(neg(&cast(array, kind)?)?)),
        }
    }
}

/// Rewrites `-x` to a call of [`NEGATIVE`], except for literals.
pub(crate) fn rewrite_negation(expr: &mut SqlExpr) {
    let SqlExpr::UnaryOp { op: UnaryOperator::Minus, expr: value } = expr else { return };
    let is_literal =
        matches!(value.as_ref(), SqlExpr::Value(ValueWithSpan { value: Value::Number(..), .. }) | SqlExpr::Interval(_));
    if !is_literal {
        *expr = call(NEGATIVE, vec![std::mem::replace(value.as_mut(), null())]);
    }
}
