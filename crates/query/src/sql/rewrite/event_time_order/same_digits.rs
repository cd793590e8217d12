//! Refuses a query if it would order or match event times as texts, and their numbers of digits differ.
//!
//! Texts with equal numbers of digits order and match as their instants do. So most tables never meet this refusal.

use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, Filter, LogicalPlan, Volatility};
use granary_types::EventTime;

use super::OrderEventTimes;
use crate::sql::tables::computed_column::{derive, function};
use crate::trino::SUBSCRIPT;

/// The functions of arrays that neither order nor match their elements.
const INDIFFERENT: [&str; 10] = [
    SUBSCRIPT,
    "array_element",
    "array_join",
    "array_length",
    "array_slice",
    "array_to_string",
    "cardinality",
    "element_at",
    "make_array",
    "slice",
];
/// The aggregates that match their first argument, also without `DISTINCT`.
const MATCHING: [&str; 3] = ["histogram", "map_agg", "multimap_agg"];

/// The length of the first event time that one check has seen.
type FirstLength = Arc<OnceLock<usize>>;

impl OrderEventTimes {
    /// Checks all texts among the arguments of a function, if one argument is an array of event times.
    pub(super) fn check_digits_of_arrays(&self, name: &str, arguments: &mut [Expr], schema: &DFSchema) -> Result<bool> {
        let is_array = |argument: &Expr| argument.get_type(schema).is_ok_and(|kind| kind.is_list() && has_texts(&kind));
        if INDIFFERENT.contains(&name) || !arguments.iter().any(|it| self.has_event_times(it) && is_array(it)) {
            return Ok(false);
        }
        check_together(arguments, schema)?;
        Ok(true)
    }

    /// Checks the keys of grouping sets, and the arguments of aggregates that match them.
    pub(super) fn check_digits_of_groups(&self, mut aggregate: Aggregate) -> Result<Transformed<Aggregate>> {
        let mut times: Vec<Expr> = Vec::new();
        for expr in aggregate.group_expr.iter().chain(&aggregate.aggr_expr) {
            expr.apply(|expr| {
                match expr {
                    Expr::GroupingSet(sets) => times.extend(sets.distinct_expr().into_iter().cloned()),
                    Expr::AggregateFunction(call) if call.params.distinct || MATCHING.contains(&call.func.name()) => {
                        times.extend(call.params.args.first().cloned());
                    }
                    _ => {}
                }
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        let schema = Arc::clone(aggregate.input.schema());
        let checks = times.into_iter().filter(|time| self.is_event_time(time, &schema)).map(|time| {
            let (kind, first) = (time.get_type(&schema)?, FirstLength::default());
            let run = move |texts: &ArrayRef| {
                check(texts, &first)?;
                Ok(Arc::new(BooleanArray::from(vec![true; texts.len()])) as ArrayRef)
            };
            // A volatile function stays above the filters, and so sees only the rows that count.
            Ok(function("granary_same_digits", (kind, DataType::Boolean), Volatility::Volatile, run).call(vec![time]))
        });
        let Some(checks) = checks.collect::<Result<Vec<_>>>()?.into_iter().reduce(Expr::and) else {
            return Ok(Transformed::no(aggregate));
        };
        aggregate.input = Arc::new(LogicalPlan::Filter(Filter::try_new(checks, aggregate.input)?));
        Ok(Transformed::yes(aggregate))
    }
}

/// Makes the texts and the arrays of texts among `values` fail, unless all their event times have the same length.
pub(super) fn check_together(values: &mut [Expr], schema: &DFSchema) -> Result<()> {
    let first = FirstLength::default();
    for value in values {
        if let Some(kind) = value.get_type(schema).ok().filter(has_texts) {
            let first = Arc::clone(&first);
            let run = move |texts: &ArrayRef| check(texts, &first).map(|()| Arc::clone(texts));
            *value = derive("granary_checked_digits", value.clone(), kind.clone(), kind, run);
        }
    }
    Ok(())
}

fn has_texts(kind: &DataType) -> bool {
    match kind {
        DataType::List(element) => has_texts(element.data_type()),
        _ => kind.is_string(),
    }
}

fn check(values: &dyn Array, first: &FirstLength) -> Result<()> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        return lists.iter().flatten().try_for_each(|list| check(&list, first));
    }
    let texts = cast(values, &DataType::Utf8)?;
    for text in texts.as_string::<i32>().iter().flatten().filter(|text| first.get() != Some(&text.len())) {
        if EventTime::parse_iso(text).is_ok() && *first.get_or_init(|| text.len()) != text.len() {
            return exec_err!(
                "event times such as {text} differ in their digits after the second, so arrays, grouping sets and DISTINCT \
                 aggregates would order or match them wrongly: use granary_event_time, or a cast to a timestamp"
            );
        }
    }
    Ok(())
}
