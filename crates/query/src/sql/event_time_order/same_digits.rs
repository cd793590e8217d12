//! Refuses a query if it would order or match event times as texts, and their numbers of digits differ.
//!
//! Texts with equal numbers of digits order and match as their instants do. So most tables never meet this refusal.

use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, Filter, LogicalPlan, RecursiveQuery, Volatility};
use granary_sql::functions::arrays::{POSITIONS, SUBSCRIPT};
use granary_sql::functions::numbers::COMPARABLE;
use granary_sql::plans::computed_column::{derive, function};
use granary_types::EventTime;

use super::{OrderEventTimes, only_counts_values};

/// The functions that neither order nor match the parts of an array, a map or a row.
const INDIFFERENT: [&str; 16] = [
    COMPARABLE,
    SUBSCRIPT,
    "array_element",
    "array_length",
    "array_slice",
    "array_to_string",
    "cardinality",
    "coalesce",
    "element_at",
    "get_field",
    "make_array",
    "named_struct",
    "row",
    "slice",
    "struct",
    POSITIONS,
];

/// The length of the first event time that one check has seen.
type FirstLength = Arc<OnceLock<usize>>;

impl OrderEventTimes {
    /// Checks all texts among the arguments of a function, if it gets event times and an array, a map or a row.
    pub(super) fn check_digits_of_arrays(&self, name: &str, arguments: &mut [Expr], schema: &DFSchema) -> Result<bool> {
        let looks_up_key = || arguments.first().is_some_and(|it| matches!(it.get_type(schema), Ok(DataType::Map(..))));
        let is_needed = arguments.iter().any(|it| self.has_event_times(it))
            && arguments.iter().any(|it| nests_texts(it, schema))
            && (!INDIFFERENT.contains(&name) || (arguments.len() == 2 && looks_up_key()));
        if is_needed {
            check_together(arguments, schema)?;
        }
        Ok(is_needed)
    }

    /// Checks the rows of a recursive `UNION`, which leaves out equal rows.
    pub(super) fn check_digits_of_recursion(&self, mut query: RecursiveQuery) -> Result<RecursiveQuery> {
        let first = FirstLength::default();
        for term in [&mut query.static_term, &mut query.recursive_term] {
            let times = term.schema().columns().into_iter().map(Expr::Column).filter(|it| self.has_event_times(it));
            *term = with_check(Arc::clone(term), times.map(|time| (time, Arc::clone(&first))).collect())?;
        }
        Ok(query)
    }

    /// Checks the keys of grouping sets, the keys that are arrays or rows, and the arguments of aggregates that compare them.
    pub(super) fn check_digits_of_groups(&self, mut aggregate: Aggregate) -> Result<Transformed<Aggregate>> {
        let schema = Arc::clone(aggregate.input.schema());
        let mut times: Vec<&Expr> = Vec::new();
        for expr in aggregate.group_expr.iter().chain(&aggregate.aggr_expr) {
            let expr = if let Expr::Alias(alias) = expr { &alias.expr } else { expr };
            match expr {
                Expr::GroupingSet(sets) => times.extend(sets.distinct_expr()),
                Expr::AggregateFunction(call) => {
                    let is_extreme = ["min", "max"].contains(&call.func.name());
                    let arguments = call.params.args.iter();
                    times.extend(arguments.filter(|it| {
                        (call.params.distinct && !only_counts_values(call)) || (is_extreme && nests_texts(it, &schema))
                    }));
                }
                key => times.extend(nests_texts(key, &schema).then_some(key)),
            }
        }
        let times = times.into_iter().filter(|time| self.has_event_times(time));
        let times: Vec<_> = times.map(|time| (time.clone(), FirstLength::default())).collect();
        let is_changed = !times.is_empty();
        aggregate.input = with_check(aggregate.input, times)?;
        Ok(Transformed::new_transformed(aggregate, is_changed))
    }
}

/// The same rows, of which each of `values` is checked.
fn with_check(rows: Arc<LogicalPlan>, values: Vec<(Expr, FirstLength)>) -> Result<Arc<LogicalPlan>> {
    let checks = values.into_iter().filter_map(|(value, first)| {
        let kind = value.get_type(rows.schema()).ok().filter(has_texts)?;
        let run = move |texts: &ArrayRef| {
            check(texts, &first)?;
            Ok(Arc::new(BooleanArray::from(vec![true; texts.len()])) as ArrayRef)
        };
        // A volatile function stays above the filters, and so sees only the rows that count.
        Some(function("granary_same_digits", (kind, DataType::Boolean), Volatility::Volatile, run).call(vec![value]))
    });
    match checks.reduce(Expr::and) {
        Some(checks) => Ok(Arc::new(LogicalPlan::Filter(Filter::try_new(checks, rows)?))),
        None => Ok(rows),
    }
}

/// Makes `values` fail unless all event times in them have the same length. Of a lambda, its columns and literals count.
pub(super) fn check_together<'a>(values: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> Result<()> {
    let first = FirstLength::default();
    let checked = |value: Expr| {
        let Some(kind) = value.get_type(schema).ok().filter(has_texts) else { return Transformed::no(value) };
        let first = Arc::clone(&first);
        let run = move |texts: &ArrayRef| check(texts, &first).map(|()| Arc::clone(texts));
        Transformed::yes(derive("granary_checked_digits", value, kind.clone(), kind, run))
    };
    let is_leaf = |part: &Expr| match part {
        Expr::Literal(value, _) => value.try_as_str().flatten().is_some_and(|it| EventTime::parse_iso(it).is_ok()),
        other => matches!(other, Expr::Column(_) | Expr::OuterReferenceColumn(..)),
    };
    for value in values {
        *value = match std::mem::take(value) {
            lambda @ Expr::Lambda(_) => {
                lambda.transform_up(|part| Ok(if is_leaf(&part) { checked(part) } else { Transformed::no(part) }))?.data
            }
            // Some functions need their options as literals.
            option @ Expr::Literal(..) if !is_leaf(&option) && !nests_texts(&option, schema) => option,
            other => checked(other).data,
        };
    }
    Ok(())
}

/// Whether this is a text, or has texts in it.
pub(super) fn has_texts(kind: &DataType) -> bool {
    match kind {
        DataType::List(part) | DataType::Map(part, _) => has_texts(part.data_type()),
        DataType::Struct(parts) => parts.iter().any(|part| has_texts(part.data_type())),
        _ => kind.is_string(),
    }
}

/// Whether an expression is an array, a map or a row with texts in it.
pub(super) fn nests_texts(expr: &Expr, schema: &DFSchema) -> bool {
    !matches!(expr, Expr::Lambda(_)) && expr.get_type(schema).is_ok_and(|kind| kind.is_nested() && has_texts(&kind))
}

fn check(values: &dyn Array, first: &FirstLength) -> Result<()> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        return lists.iter().flatten().try_for_each(|list| check(&list, first));
    }
    if let Some(maps) = values.as_map_opt() {
        return maps.iter().flatten().try_for_each(|entries| check(&entries, first));
    }
    if let Some(rows) = values.as_struct_opt() {
        return rows
            .columns()
            .iter()
            .filter(|part| has_texts(part.data_type()))
            .try_for_each(|part| check(part, first));
    }
    let texts = cast(values, &DataType::Utf8)?;
    for text in texts.as_string::<i32>().iter().flatten().filter(|text| first.get() != Some(&text.len())) {
        if text.ends_with('Z') && EventTime::parse_iso(text).is_ok() && *first.get_or_init(|| text.len()) != text.len()
        {
            return exec_err!(
                "event times such as {text} differ in their digits after the second, so arrays, maps, rows, grouping sets and DISTINCT \
                 aggregates would order or match them wrongly: use granary_event_time, or a cast to a timestamp"
            );
        }
    }
    Ok(())
}
