//! Orders the texts of event times as the instants that they stand for.
//!
//! As texts, `…:00Z` comes after `…:00.5Z`, and differs from `…:00.000000000Z`. A record can have both forms, because a put
//! keeps its text and Granary writes nine digits. A query for the latest row would then pick an overwritten row. This analyzer
//! rule gives such texts nine digits in the keys of sorts and windows, in `min` and `max`, and where two of them are compared.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Distinct, DistinctOn, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Sort,
};
use datafusion::optimizer::AnalyzerRule;
use granary_catalog::CatalogView;
use granary_types::{EventTime, FeatureType};

use crate::sql::tables::computed_column::derive;
use crate::trino::COMPARABLE;

const COMPARISONS: [Operator; 6] =
    [Operator::Eq, Operator::NotEq, Operator::Lt, Operator::LtEq, Operator::Gt, Operator::GtEq];
/// The aggregates and window functions that return one of their values.
const SELECTING: [&str; 8] = ["min", "max", "first_value", "last_value", "nth_value", "any_value", "lag", "lead"];

/// The analyzer rule, with the names of the event time features in lower case. It finds columns by these names, and by the
/// names that a query gives them. In another column of such a name, texts that are no event time keep their order.
///
/// It must run before the rules that add casts or columns of their own.
#[derive(Debug, Clone)]
pub(crate) struct OrderEventTimes(HashSet<String>);

impl OrderEventTimes {
    pub(crate) fn new(catalog: &CatalogView) -> Self {
        let features = catalog.groups().map(|group| group.event_time_feature());
        Self(features.filter(|it| it.kind == FeatureType::String).map(|it| it.name.to_lowercase()).collect())
    }

    fn is_event_time(&self, expr: &Expr, schema: &DFSchema) -> bool {
        self.has_event_times(expr) && expr.get_type(schema).is_ok_and(|kind| kind.is_string())
    }

    /// Whether the values of an expression are those of an event time column, by the names alone.
    fn has_event_times(&self, expr: &Expr) -> bool {
        let of_first = |arguments: &[Expr]| arguments.first().is_some_and(|first| self.has_event_times(first));
        match expr {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => {
                self.0.contains(&column.name.to_lowercase())
            }
            Expr::Alias(alias) => self.has_event_times(&alias.expr),
            Expr::ScalarSubquery(query) => self.0.contains(&query.subquery.schema().field(0).name().to_lowercase()),
            Expr::ScalarFunction(call) => ["coalesce", COMPARABLE].contains(&call.name()) && of_first(&call.args),
            Expr::AggregateFunction(call) => SELECTING.contains(&call.func.name()) && of_first(&call.params.args),
            Expr::WindowFunction(call) => SELECTING.contains(&call.fun.name()) && of_first(&call.params.args),
            _ => false,
        }
    }

    /// Adds the names under which a plan passes event times on.
    fn add_aliases(&mut self, plan: &LogicalPlan) -> Result<()> {
        let mut known = 0;
        while known < self.0.len() {
            known = self.0.len();
            plan.apply_with_subqueries(|node| {
                if let LogicalPlan::Union(union) = node {
                    let columns =
                        union.inputs.iter().flat_map(|it| it.schema().fields().iter().zip(union.schema.fields()));
                    for (input, output) in columns {
                        if self.0.contains(&input.name().to_lowercase()) {
                            self.0.insert(output.name().to_lowercase());
                        }
                    }
                }
                node.apply_expressions(|expr| {
                    if !matches!(expr, Expr::Column(_)) && self.has_event_times(expr) {
                        self.0.insert(expr.qualified_name().1.to_lowercase());
                    }
                    Ok(TreeNodeRecursion::Continue)
                })
            })?;
        }
        Ok(())
    }

    /// Writes `max(time)` as the first time in descending order, so that the result is a text that was put.
    fn extreme_by_order(&self, call: &mut AggregateFunction, schema: &DFSchema) {
        if let ("min" | "max", [time]) = (call.func.name(), call.params.args.as_slice())
            && self.is_event_time(time, schema)
        {
            call.params.order_by = vec![time.clone().sort(call.func.name() == "min", false)];
            call.params.distinct = false;
            call.func = first_value_udaf();
        }
    }

    /// Gives nine digits to those of `keys` that are event times. Returns whether there were any.
    fn pad<'a>(&self, keys: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> Result<bool> {
        let mut is_changed = false;
        for key in keys.into_iter().filter(|key| self.is_event_time(key, schema)) {
            *key = derive("granary_instant", key.clone(), key.get_type(schema)?, DataType::Utf8, |texts| {
                map_texts(texts, nine_digits)
            });
            is_changed = true;
        }
        Ok(is_changed)
    }

    fn rewrite_expr(&self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let is_changed = match &mut expr {
            Expr::WindowFunction(call) => {
                let order = call.params.order_by.iter_mut().map(|sort| &mut sort.expr);
                self.pad(call.params.partition_by.iter_mut().chain(order), schema)?
            }
            Expr::AggregateFunction(call) => {
                self.extreme_by_order(call, schema);
                !call.params.distinct && self.pad(call.params.order_by.iter_mut().map(|sort| &mut sort.expr), schema)?
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right })
                if COMPARISONS.contains(op)
                    && self.is_event_time(left, schema)
                    && self.is_event_time(right, schema) =>
            {
                self.pad([&mut **left, &mut **right], schema)?
            }
            _ => false,
        };
        Ok(Transformed::new_transformed(expr, is_changed))
    }

    fn rewrite_node(&self, mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let inputs = plan.inputs();
        let mut fields = inputs.iter().flat_map(|input| input.schema().fields());
        if !fields.any(|field| field.data_type().is_string() && self.0.contains(&field.name().to_lowercase())) {
            return Ok(Transformed::no(plan));
        }
        let (schema, names) = (merge_schema(&inputs), NamePreserver::new(&plan));
        if let LogicalPlan::Sort(Sort { expr: keys, .. })
        | LogicalPlan::Distinct(Distinct::On(DistinctOn { sort_expr: Some(keys), .. })) = &mut plan
        {
            let is_changed = self.pad(keys.iter_mut().map(|sort| &mut sort.expr), &schema)?;
            return Ok(Transformed::new_transformed(plan, is_changed));
        }
        let mut extremes = HashSet::new();
        let rewritten = plan.map_expressions(|mut expr| {
            let (name, column) = (names.save(&expr), expr.qualified_name().1);
            let is_extreme = self.prefix_extreme_of_window(&mut expr, &schema)?;
            extremes.extend(is_extreme.then_some(column));
            let rewritten = expr.transform_up(|expr| self.rewrite_expr(expr, &schema))?;
            Ok(if rewritten.transformed || is_extreme {
                Transformed::yes(name.restore(rewritten.data))
            } else {
                rewritten
            })
        })?;
        rewritten.map_data(|plan| without_prefixes(plan, &extremes))
    }

    /// Puts the nine digits before the argument of `min` or `max` over a window, which has no `ORDER BY` for its arguments.
    fn prefix_extreme_of_window(&self, expr: &mut Expr, schema: &DFSchema) -> Result<bool> {
        let Expr::WindowFunction(call) = expr else { return Ok(false) };
        let ("min" | "max", [time]) = (call.fun.name(), call.params.args.as_mut_slice()) else { return Ok(false) };
        if !self.is_event_time(time, schema) || time.get_type(schema)? != DataType::Utf8 {
            return Ok(false);
        }
        let prefix = |texts: &ArrayRef| map_texts(texts, |text| format!("{}\0{text}", nine_digits(text)));
        *time = derive("granary_prefixed_instant", time.clone(), DataType::Utf8, DataType::Utf8, prefix);
        Ok(true)
    }
}

impl AnalyzerRule for OrderEventTimes {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let mut rule = self.clone();
        rule.add_aliases(&plan)?;
        Ok(plan.transform_up_with_subqueries(|plan| rule.rewrite_node(plan))?.data)
    }

    fn name(&self) -> &str {
        "order_event_times"
    }
}

/// Removes what [`OrderEventTimes::prefix_extreme_of_window`] has added from these columns of a plan.
fn without_prefixes(plan: LogicalPlan, columns: &HashSet<String>) -> Result<LogicalPlan> {
    if columns.is_empty() {
        return Ok(plan);
    }
    let cut = |texts: &ArrayRef| map_texts(texts, |text| text.rsplit('\0').next().unwrap_or(text).to_owned());
    let restore = |column: Column| match Expr::Column(column.clone()) {
        expr if columns.contains(&column.name) => {
            derive("granary_text", expr, DataType::Utf8, DataType::Utf8, cut).alias(column.name)
        }
        other => other,
    };
    let all: Vec<Expr> = plan.schema().columns().into_iter().map(restore).collect();
    LogicalPlanBuilder::from(plan).project(all)?.build()
}

fn nine_digits(text: &str) -> String {
    EventTime::parse_iso(text).map_or_else(|_| text.to_owned(), |time| time.text(FeatureType::String))
}

fn map_texts(texts: &ArrayRef, change: impl Fn(&str) -> String) -> Result<ArrayRef> {
    let texts = cast(texts, &DataType::Utf8)?;
    Ok(Arc::new(texts.as_string::<i32>().iter().map(|text| text.map(&change)).collect::<StringArray>()))
}
