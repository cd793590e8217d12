//! Variances, correlations and regressions that are exact for equal values, whatever the plan.
//!
//! With `GROUP BY`, `corr` of DataFusion 55 subtracts sums of squares, and loses all digits of Unix times. Its other functions round the
//! mean when they merge partial results. The deviation of a constant is then not 0, and a slope is 1e17 instead of null.
//!
//! Here rows and partial results are added by the formula of Chan, Golub and LeVeque (1979), which leaves an equal mean as it is.
//!
//! Upstream: <https://github.com/apache/datafusion/pull/24953>.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature};

/// The result for at least one row.
type Statistic = fn(&Moments) -> Option<f64>;

/// By DataFusion's names. The arguments are `y` and `x`, or a single one that stands for both.
const STATISTICS: [(&str, Statistic); 15] = [
    ("var_pop", |it| Some(it.xx / it.count)),
    ("var", |it| it.of_sample(it.xx)),
    ("stddev_pop", |it| Some((it.xx / it.count).sqrt())),
    ("stddev", |it| it.of_sample(it.xx).map(f64::sqrt)),
    ("covar_pop", |it| Some(it.xy / it.count)),
    ("covar_samp", |it| it.of_sample(it.xy)),
    ("corr", Moments::correlation),
    ("regr_slope", Moments::slope),
    ("regr_intercept", |it| it.slope().map(|slope| it.mean_y - slope * it.mean_x)),
    ("regr_r2", |it| it.slope().map(|_| it.correlation().map_or(1.0, |r| r * r))),
    ("regr_avgx", |it| Some(it.mean_x)),
    ("regr_avgy", |it| Some(it.mean_y)),
    ("regr_sxx", |it| Some(it.xx)),
    ("regr_syy", |it| Some(it.yy)),
    ("regr_sxy", |it| Some(it.xy)),
];
/// The names of the columns of a partial result.
const PARTS: [&str; 6] = ["count", "mean_x", "mean_y", "xx", "yy", "xy"];

/// Replaces DataFusion's functions in a session.
///
/// # Errors
/// When the session lacks one of them, or accepts no functions.
pub(super) fn register(state: &mut SessionState) -> Result<()> {
    for (name, _) in STATISTICS {
        state.register_udaf(Arc::new(AggregateUDF::from(OfMoments(state.udaf(name)?))))?;
    }
    Ok(())
}

/// The number of rows, their means, and the sums of the products of their differences from the means.
#[derive(Debug, Clone, Copy, Default)]
struct Moments {
    count: f64,
    mean_x: f64,
    mean_y: f64,
    xx: f64,
    yy: f64,
    xy: f64,
}

impl Moments {
    /// The sums are 0, or NaN for a value that is not finite.
    fn of_row(y: f64, x: f64) -> Self {
        let (xx, yy) = (x.abs() * 0.0, y.abs() * 0.0);
        Self { count: 1.0, mean_x: x, mean_y: y, xx, yy, xy: xx + yy }
    }

    fn merge(&mut self, other: Self) {
        if self.count == 0.0 {
            *self = other;
        } else if other.count > 0.0 {
            let (dx, dy) = (other.mean_x - self.mean_x, other.mean_y - self.mean_y);
            let share = other.count / (self.count + other.count);
            let weight = self.count * share;
            self.count += other.count;
            self.mean_x = merged_mean(self.mean_x, other.mean_x, share);
            self.mean_y = merged_mean(self.mean_y, other.mean_y, share);
            self.xx += other.xx + dx * dx * weight;
            self.yy += other.yy + dy * dy * weight;
            self.xy += other.xy + dx * dy * weight;
        }
    }

    fn of_sample(&self, sum: f64) -> Option<f64> {
        (self.count > 1.0).then(|| sum / (self.count - 1.0))
    }

    fn slope(&self) -> Option<f64> {
        (self.xx != 0.0).then(|| self.xy / self.xx)
    }

    fn correlation(&self) -> Option<f64> {
        let product = self.xx * self.yy;
        let divisor = if product.is_normal() { product.sqrt() } else { self.xx.sqrt() * self.yy.sqrt() };
        (self.xx != 0.0 && self.yy != 0.0).then(|| (self.xy / divisor).clamp(-1.0, 1.0))
    }
}

/// `share` is that of the rows whose mean is `other`. An infinite mean stays infinite.
fn merged_mean(mean: f64, other: f64, share: f64) -> f64 {
    let difference = other - mean;
    if difference.is_finite() { mean + difference * share } else { mean * (1.0 - share) + other * share }
}

/// The moments of each row of the arguments. A row with a null, or one that the filter rejects, has the count 0.
fn of_rows(values: &[ArrayRef], filter: Option<&BooleanArray>) -> impl Iterator<Item = Moments> {
    let [y, x] = [0, values.len() - 1].map(|argument| values[argument].as_primitive::<Float64Type>());
    (0..y.len()).map(move |row| {
        let is_kept = filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
        if is_kept && y.is_valid(row) && x.is_valid(row) {
            Moments::of_row(y.value(row), x.value(row))
        } else {
            Moments::default()
        }
    })
}

fn to_columns(moments: &[Moments]) -> Vec<ArrayRef> {
    let part = |it: &Moments, at: usize| [it.count, it.mean_x, it.mean_y, it.xx, it.yy, it.xy][at];
    let column = |at| Arc::new(Float64Array::from_iter_values(moments.iter().map(|it| part(it, at)))) as ArrayRef;
    (0..PARTS.len()).map(column).collect()
}

fn from_columns(columns: &[ArrayRef]) -> impl Iterator<Item = Moments> {
    let parts: [&Float64Array; PARTS.len()] = std::array::from_fn(|at| columns[at].as_primitive());
    (0..parts[0].len()).map(move |row| {
        let [count, mean_x, mean_y, xx, yy, xy] = parts.map(|part| part.value(row));
        Moments { count, mean_x, mean_y, xx, yy, xy }
    })
}

/// Takes the place of one of DataFusion's functions, which still computes the calls with `DISTINCT`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct OfMoments(Arc<AggregateUDF>);

impl OfMoments {
    fn accumulator_of(&self, groups: usize) -> Box<MomentsAccumulator> {
        let (_, statistic) = STATISTICS.into_iter().find(|(name, _)| *name == self.name()).expect("it was registered");
        Box::new(MomentsAccumulator { statistic, groups: vec![Moments::default(); groups] })
    }
}

impl AggregateUDFImpl for OfMoments {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        if args.is_distinct {
            return self.0.state_fields(args);
        }
        Ok(PARTS.map(|part| Arc::new(Field::new(format_state_name(args.name, part), DataType::Float64, true))).into())
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct { self.0.accumulator(args) } else { Ok(self.accumulator_of(1)) }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        !args.is_distinct
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(self.accumulator_of(0))
    }
}

/// As an [`Accumulator`], it has one group.
#[derive(Debug)]
struct MomentsAccumulator {
    statistic: Statistic,
    groups: Vec<Moments>,
}

impl MomentsAccumulator {
    fn result(&self, moments: &Moments) -> Option<f64> {
        if moments.count > 0.0 { (self.statistic)(moments) } else { None }
    }

    fn add(&mut self, moments: impl Iterator<Item = Moments>, groups: &[usize], count: usize) {
        self.groups.resize(count, Moments::default());
        moments.zip(groups).for_each(|(moments, group)| self.groups[*group].merge(moments));
    }
}

impl Accumulator for MomentsAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        of_rows(values, None).for_each(|row| self.groups[0].merge(row));
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        from_columns(states).for_each(|state| self.groups[0].merge(state));
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float64(self.result(&self.groups[0])))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Moments { count, mean_x, mean_y, xx, yy, xy } = self.groups[0];
        Ok([count, mean_x, mean_y, xx, yy, xy].map(ScalarValue::from).into())
    }

    fn size(&self) -> usize {
        size_of::<Self>() + size_of::<Moments>()
    }
}

impl GroupsAccumulator for MomentsAccumulator {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.add(of_rows(values, filter), groups, count);
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.add(from_columns(states), groups, count);
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let emitted = emit_to.take_needed(&mut self.groups);
        Ok(Arc::new(emitted.iter().map(|moments| self.result(moments)).collect::<Float64Array>()))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(to_columns(&emit_to.take_needed(&mut self.groups)))
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        Ok(to_columns(&of_rows(values, filter).collect::<Vec<_>>()))
    }

    fn size(&self) -> usize {
        self.groups.capacity() * size_of::<Moments>()
    }
}
