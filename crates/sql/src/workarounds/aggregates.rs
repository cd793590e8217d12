//! `sum`, `avg`, `min` and `max` whose results do not depend on the plan.
//!
//! The results of DataFusion 55 depend on how it runs a query. With `GROUP BY`, `max` ignores the values before a NaN; without,
//! it returns NaN. A sum of integers or decimals wraps around on overflow. Here:
//!
//! * `min` and `max` ignore NaN unless there is no other value, as in Trino.
//! * If a sum overflows, that is an error, as for `+`.
//!
//! These functions call DataFusion's functions, but convert the arguments to types for which those are correct
//! ([`Encoding`]).
//!
//! Upstream: <https://github.com/apache/datafusion/issues/24432>.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type};
use datafusion::common::ScalarValue;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::functions_aggregate::average::avg_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF, Signature, StatisticsArgs,
};
use datafusion_functions_aggregate_common::aggregate::groups_accumulator::prim_op::PrimitiveGroupsAccumulator;

use crate::type_names::type_name;

/// DataFusion's names of the functions that are replaced.
const REPLACED: [&str; 4] = ["sum", "avg", "min", "max"];

/// Replaces DataFusion's functions in a session.
///
/// # Errors
/// When the session accepts no functions.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    for name in REPLACED {
        if let Some(function) = state.aggregate_functions().get(name).map(Arc::clone)
            && function.name() == name
        {
            state.register_udaf(Arc::new(AggregateUDF::from(EncodedAggregate { function, keeps_digits: false })))?;
        }
    }
    Ok(())
}

/// Trino's `avg`, which rounds an average of decimals to their type. DataFusion's has four more digits.
pub(crate) fn average_with_same_digits() -> AggregateUDF {
    AggregateUDF::from(EncodedAggregate { function: avg_udaf(), keeps_digits: true })
}

/// One of DataFusion's functions, with arguments in another [`Encoding`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct EncodedAggregate {
    function: Arc<AggregateUDF>,
    /// Whether a result of decimals has their type.
    keeps_digits: bool,
}

/// How values are converted before DataFusion's function gets them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    /// Not converted.
    Same,
    /// Floats are converted to integers with the same order. NaN is the smallest.
    NanFirst,
    /// Floats are converted to integers with the same order. NaN is the largest.
    NanLast,
    /// Integers and decimals are converted to wider decimals, so that their sum cannot overflow.
    Decimal,
    /// Decimals also get one more digit after the point, by which the result is rounded.
    RoundedDecimal,
}

impl Encoding {
    fn inner_type(self, kind: &DataType) -> DataType {
        match self {
            Self::Same => kind.clone(),
            Self::NanFirst | Self::NanLast => DataType::Int64,
            Self::Decimal | Self::RoundedDecimal => match kind {
                DataType::Decimal128(_, scale) => DataType::Decimal256(76, scale + i8::from(self != Self::Decimal)),
                _ => DataType::Decimal128(38, 0),
            },
        }
    }

    fn encode(self, values: &ArrayRef) -> Result<ArrayRef> {
        let nan = match self {
            Self::Same => return Ok(Arc::clone(values)),
            Self::Decimal | Self::RoundedDecimal => return Ok(cast(values, &self.inner_type(values.data_type()))?),
            Self::NanFirst => i64::MIN,
            Self::NanLast => i64::MAX,
        };
        let doubles = cast(values, &DataType::Float64)?;
        let key =
            |value: f64| if value.is_nan() { nan } else { to_ordered_bits((value + 0.0).to_bits().cast_signed()) };
        Ok(Arc::new(doubles.as_primitive::<Float64Type>().unary::<_, Int64Type>(key)))
    }

    /// Converts results of DataFusion's function to values of type `kind`.
    fn decode(self, values: &ArrayRef, kind: &DataType) -> Result<ArrayRef> {
        match self {
            Self::Same => Ok(Arc::clone(values)),
            Self::NanFirst | Self::NanLast => {
                let number = |key: i64| {
                    let value = f64::from_bits(to_ordered_bits(key).cast_unsigned());
                    if value.is_nan() { f64::NAN } else { value }
                };
                let doubles = values.as_primitive::<Int64Type>().unary::<_, Float64Type>(number);
                Ok(cast(&doubles, kind)?)
            }
            Self::Decimal | Self::RoundedDecimal => {
                cast_with_options(values, kind, &CastOptions { safe: false, ..CastOptions::default() }).map_err(|_| {
                    let message =
                        format!("the result is out of the range of {}: aggregate doubles instead", type_name(kind));
                    DataFusionError::External(Box::new(granary_types::Error::invalid(message)))
                })
            }
        }
    }

    /// Whether this is `min` or `max` of doubles. Their partial results are not encoded, so that groups need no encoding at all.
    fn is_for_doubles(self, kind: &DataType) -> bool {
        matches!((self, kind), (Self::NanFirst | Self::NanLast, DataType::Float64))
    }

    fn encode_all(self, values: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
        values.iter().map(|values| self.encode(values)).collect()
    }
}

/// Converts the bits of doubles to integers with the same order, and back.
fn to_ordered_bits(bits: i64) -> i64 {
    bits ^ (bits >> 63).cast_unsigned().wrapping_shr(1).cast_signed()
}

/// `min` or `max` of doubles by group. `pick` ignores NaN.
fn extreme_of_groups(pick: impl Fn(f64, f64) -> f64 + Send + Sync + 'static) -> Box<dyn GroupsAccumulator> {
    // Adding 0.0 turns -0.0 into 0.0, as the encoding does.
    let update = move |extreme: &mut f64, value: f64| *extreme = pick(*extreme, value + 0.0);
    Box::new(
        PrimitiveGroupsAccumulator::<Float64Type, _>::new(&DataType::Float64, update).with_starting_value(f64::NAN),
    )
}

impl EncodedAggregate {
    /// The encoding for a result of this type.
    fn encoding(&self, result: &DataType) -> Encoding {
        match (self.function.name(), result) {
            ("max", kind) if kind.is_floating() => Encoding::NanFirst,
            ("min", kind) if kind.is_floating() => Encoding::NanLast,
            ("avg", DataType::Decimal128(..)) if self.keeps_digits => Encoding::RoundedDecimal,
            ("sum", DataType::Int64 | DataType::UInt64) | ("sum" | "avg", DataType::Decimal128(..)) => {
                Encoding::Decimal
            }
            _ => Encoding::Same,
        }
    }

    /// Calls a method of DataFusion's function with the types of encoded arguments.
    fn with_encoded_types<T>(
        &self,
        args: AccumulatorArgs,
        method: impl FnOnce(&AggregateUDF, AccumulatorArgs) -> T,
    ) -> T {
        let encoding = self.encoding(args.return_field.data_type());
        let fields: Vec<FieldRef> = args.expr_fields.iter().map(|field| encoded_field(field, encoding)).collect();
        let return_field = encoded_field(&args.return_field, encoding);
        method(&self.function, AccumulatorArgs { return_field, expr_fields: &fields, ..args })
    }
}

fn encoded_field(field: &FieldRef, encoding: Encoding) -> FieldRef {
    match encoding {
        Encoding::Same => Arc::clone(field),
        _ => Arc::new(Field::new(field.name(), encoding.inner_type(field.data_type()), field.is_nullable())),
    }
}

impl AggregateUDFImpl for EncodedAggregate {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn aliases(&self) -> &[String] {
        self.function.aliases()
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        match arguments {
            [decimal @ DataType::Decimal128(..)] if self.keeps_digits => Ok(decimal.clone()),
            _ => self.function.return_type(arguments),
        }
    }

    fn is_nullable(&self) -> bool {
        self.function.is_nullable()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.function.coerce_types(arguments)
    }

    fn default_value(&self, kind: &DataType) -> Result<ScalarValue> {
        self.function.default_value(kind)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.function.order_sensitivity()
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        match self.function.reverse_udf() {
            ReversedUDAF::Identical => ReversedUDAF::Identical,
            _ => ReversedUDAF::NotSupported,
        }
    }

    /// The statistics of files are not used for encoded values: the minimum and maximum may be NaN, and sums may have
    /// wrapped around.
    fn value_from_stats(&self, args: &StatisticsArgs) -> Option<ScalarValue> {
        if self.encoding(args.return_type) == Encoding::Same { self.function.value_from_stats(args) } else { None }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let encoding = self.encoding(args.return_field.data_type());
        if encoding.is_for_doubles(args.return_field.data_type()) {
            return self.function.state_fields(args);
        }
        let fields: Vec<FieldRef> = args.input_fields.iter().map(|field| encoded_field(field, encoding)).collect();
        let return_field = encoded_field(&args.return_field, encoding);
        self.function.state_fields(StateFieldsArgs { return_field, input_fields: &fields, ..args })
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let kind = args.return_field.data_type().clone();
        let inner = self.with_encoded_types(args, AggregateUDF::accumulator)?;
        Ok(EncodedAccumulator::around(inner, self.encoding(&kind), kind))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let kind = args.return_field.data_type().clone();
        let inner = self.with_encoded_types(args, AggregateUDF::create_sliding_accumulator)?;
        Ok(EncodedAccumulator::around(inner, self.encoding(&kind), kind))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.with_encoded_types(args, AggregateUDF::groups_accumulator_supported)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let kind = args.return_field.data_type().clone();
        let encoding = self.encoding(&kind);
        if encoding.is_for_doubles(&kind) {
            return Ok(if encoding == Encoding::NanFirst {
                extreme_of_groups(f64::max)
            } else {
                extreme_of_groups(f64::min)
            });
        }
        let inner = self.with_encoded_types(args, AggregateUDF::create_groups_accumulator)?;
        Ok(if encoding == Encoding::Same { inner } else { Box::new(EncodedAccumulator { inner, encoding, kind }) })
    }
}

/// An accumulator that encodes its values for another one.
struct EncodedAccumulator<T> {
    inner: T,
    encoding: Encoding,
    /// The type of the result.
    kind: DataType,
}

impl EncodedAccumulator<Box<dyn Accumulator>> {
    fn around(inner: Box<dyn Accumulator>, encoding: Encoding, kind: DataType) -> Box<dyn Accumulator> {
        if encoding == Encoding::Same { inner } else { Box::new(Self { inner, encoding, kind }) }
    }
}

impl<T> fmt::Debug for EncodedAccumulator<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncodedAccumulator")
            .field("encoding", &self.encoding)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

impl Accumulator for EncodedAccumulator<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(&self.encoding.encode_all(values)?)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.inner.evaluate()?.to_array()?;
        ScalarValue::try_from_array(&self.encoding.decode(&value, &self.kind)?, 0)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        if self.encoding.is_for_doubles(&self.kind) { Ok(vec![self.evaluate()?]) } else { self.inner.state() }
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        if self.encoding.is_for_doubles(&self.kind) {
            self.update_batch(states)
        } else {
            self.inner.merge_batch(states)
        }
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(&self.encoding.encode_all(values)?)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }
}

impl GroupsAccumulator for EncodedAccumulator<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.inner.update_batch(&self.encoding.encode_all(values)?, groups, filter, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        self.encoding.decode(&self.inner.evaluate(emit_to)?, &self.kind)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(emit_to)
    }

    fn merge_batch(&mut self, values: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.inner.merge_batch(values, groups, count)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(&self.encoding.encode_all(values)?, filter)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}
