//! Orders the texts of event times as the instants that they stand for.
//!
//! As texts, `…:00Z` comes after `…:00.5Z`, and differs from `…:00.000000000Z`. A record can have both forms, because a put
//! keeps its text and Granary writes nine digits. A query for the latest row would then pick an overwritten row. This analyzer
//! rule gives such texts nine digits in the keys of sorts and windows, in `min` and `max`, and where they are compared with other texts.
//! [`groups`] does the same where equal values are put together, and [`same_digits`] refuses what is left.

mod fractional;
mod groups;
mod same_digits;

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::{AggregateFunction, InList, InSubquery, SetComparison, WindowFunctionParams};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Between, BinaryExpr, Case, Cast, Distinct, DistinctOn, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder,
    Operator, Projection, ScalarUDF, Sort, SortExpr, Subquery, TryCast, Volatility, binary_expr, lit, when,
};
use datafusion::optimizer::AnalyzerRule;
use granary_catalog::CatalogView;
use granary_sql::functions::casts::CASTABLE;
use granary_sql::functions::numbers::COMPARABLE;
use granary_sql::plans::computed_column::{derive, function};
use granary_sql::refusals::comparison_check::COMPARING;
use granary_types::{EventTime, FeatureType};

use self::same_digits::{check_together, has_texts, nests_texts};

/// The functions that put values together, which are then compared one after the other.
const TUPLES: [&str; 3] = ["struct", "row", "named_struct"];
/// Common functions whose results have no event time, whatever their arguments. Any other function may pass one on. To take
/// another text for an event time only costs time.
const CONSUMING: [&str; 10] = [
    CASTABLE,
    "count",
    "date_format",
    "from_iso8601_timestamp",
    "granary_substr",
    "left",
    "length",
    "split_part",
    "substr",
    "to_timestamp",
];
/// The length of `2026-01-01T00:00:00`.
const WHOLE_SECONDS_LEN: usize = 19;

/// The analyzer rule, with the names of the event time features in lower case. It finds columns by these names, and by the
/// names that a query gives them. In another column of such a name, texts that are no event time keep their order.
///
/// It must run before the rules that add casts or columns of their own.
#[derive(Debug, Clone)]
pub(crate) struct OrderEventTimes {
    texts: HashSet<String>,
    fractional: HashSet<String>,
}

impl OrderEventTimes {
    pub(crate) fn new(catalog: &CatalogView) -> Self {
        let names = |kind| {
            let features = catalog.groups().map(|group| group.event_time_feature());
            features.filter(|it| it.kind == kind).map(|it| it.name.to_lowercase()).collect()
        };
        Self { texts: names(FeatureType::String), fractional: names(FeatureType::Fractional) }
    }

    fn is_event_time(&self, expr: &Expr, schema: &DFSchema) -> bool {
        self.has_event_times(expr) && expr.get_type(schema).is_ok_and(|kind| kind.is_string())
    }

    /// Whether an expression is an array, a map or a row with event times.
    fn nests_event_times(&self, expr: &Expr, schema: &DFSchema) -> bool {
        self.has_event_times(expr) && nests_texts(expr, schema)
    }

    /// Whether the values of an expression, or its elements, may be those of an event time column, by the names alone.
    fn has_event_times(&self, expr: &Expr) -> bool {
        let passes = |name: &str, arguments: &[Expr]| {
            !CONSUMING.contains(&name) && arguments.iter().any(|it| self.has_event_times(it))
        };
        match expr {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => {
                self.texts.contains(&column.name.to_lowercase())
            }
            Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) => {
                has_texts(field.data_type()) && self.has_event_times(expr)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right }) => {
                self.has_event_times(left) || self.has_event_times(right)
            }
            Expr::Lambda(lambda) => self.has_event_times(&lambda.body),
            Expr::Alias(alias) => self.has_event_times(&alias.expr),
            Expr::ScalarSubquery(query) => self.texts.contains(&query.subquery.schema().field(0).name().to_lowercase()),
            Expr::ScalarFunction(call) => passes(call.name(), &call.args),
            Expr::HigherOrderFunction(call) => passes(call.name(), &call.args),
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|(_, result)| result);
                results.chain(&case.else_expr).any(|result| self.has_event_times(result))
            }
            Expr::AggregateFunction(call) => passes(call.func.name(), &call.params.args),
            Expr::WindowFunction(call) => passes(call.fun.name(), &call.params.args),
            _ => false,
        }
    }

    /// Adds the names under which a plan passes event times on.
    fn add_aliases(&mut self, plan: &LogicalPlan) -> Result<()> {
        let mut known = 0;
        while known < self.texts.len() {
            known = self.texts.len();
            plan.apply_with_subqueries(|node| {
                for (input, output) in renamed_columns(node) {
                    if self.texts.contains(&input.name().to_lowercase()) {
                        self.texts.insert(output.name().to_lowercase());
                    }
                }
                node.apply_expressions(|expr| {
                    if !matches!(expr, Expr::Column(_)) && self.has_event_times(expr) {
                        self.texts.insert(expr.qualified_name().1.to_lowercase());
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
        for key in keys {
            if let Some(parts) = parts_of_tuple(key) {
                is_changed |= self.pad(parts.iter_mut().collect::<Vec<_>>(), schema)?;
            } else if self.is_event_time(key, schema) {
                *key = instant(key.clone(), schema)?;
                is_changed = true;
            } else if self.nests_event_times(key, schema) {
                check_together([key], schema)?;
                is_changed = true;
            }
        }
        Ok(is_changed)
    }

    fn rewrite_order(&self, keys: &mut Vec<SortExpr>, schema: &DFSchema) -> Result<bool> {
        Ok(self.pad(keys.iter_mut().map(|sort| &mut sort.expr), schema)? | self.add_exact_time(keys, schema)?)
    }

    /// Gives nine digits to all operands of a comparison, if they are texts and any is an event time.
    fn pad_operands(&self, operands: Vec<&mut Expr>, schema: &DFSchema) -> Result<bool> {
        if operands.iter().any(|operand| self.nests_event_times(operand, schema)) {
            return check_together(operands, schema).map(|()| true);
        }
        // A text such as '2026-01-01' compares in the same way with every form of a time.
        let may_be_time = |operand: &Expr| match operand {
            Expr::Literal(value, _) => value.try_as_str().flatten().is_some_and(|it| EventTime::parse_iso(it).is_ok()),
            _ => true,
        };
        let is_needed = operands.iter().any(|operand| self.is_event_time(operand, schema))
            && operands.iter().all(|operand| operand.get_type(schema).is_ok_and(|it| it.is_string() || it.is_null()))
            && operands.iter().filter(|operand| may_be_time(operand)).count() > 1;
        for operand in operands.into_iter().filter(|_| is_needed) {
            *operand = instant(operand.clone(), schema)?;
        }
        Ok(is_needed)
    }

    /// Gives nine digits to both sides of `IN`, `ANY` or `ALL` over a subquery.
    fn pad_subquery(&self, value: &mut Expr, query: &mut Subquery, schema: &DFSchema) -> Result<bool> {
        let rows = Arc::clone(query.subquery.schema());
        let [column] = &rows.columns()[..] else { return Ok(false) };
        let column = Expr::Column(column.clone());
        let is_needed = (self.is_event_time(value, schema) && column.get_type(&rows)?.is_string())
            || (self.is_event_time(&column, &rows) && value.get_type(schema)?.is_string());
        if is_needed {
            *value = instant(value.clone(), schema)?;
            let padded = instant(column, &rows)?.alias("granary_instant");
            query.subquery =
                Arc::new(LogicalPlanBuilder::from(Arc::clone(&query.subquery)).project([padded])?.build()?);
        }
        Ok(is_needed)
    }

    fn rewrite_comparison(&self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let bounds = self.bounds(&expr, schema);
        let operands = match &mut expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if COMPARING.contains(op) => {
                vec![&mut **left, &mut **right]
            }
            Expr::Between(Between { expr, low, high, .. }) => vec![&mut **expr, &mut **low, &mut **high],
            Expr::InList(InList { expr, list, .. }) => [&mut **expr].into_iter().chain(list).collect(),
            Expr::Case(Case { expr: Some(expr), when_then_expr, .. }) => {
                [&mut **expr].into_iter().chain(when_then_expr.iter_mut().map(|(when, _)| &mut **when)).collect()
            }
            _ => Vec::new(),
        };
        if !self.pad_operands(operands, schema)? {
            return Ok(Transformed::no(expr));
        }
        Ok(Transformed::yes(bounds.into_iter().fold(expr, |exact, bound| bound.and(exact))))
    }

    /// Conditions on the text of a column that follow from its comparison with constants. Scans skip files by them.
    fn bounds(&self, comparison: &Expr, schema: &DFSchema) -> Vec<Expr> {
        let (time, lowest, highest) = match comparison {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let is_swapped = matches!(**right, Expr::Column(_));
                let (time, op, other) = if is_swapped { (right, op.swap(), left) } else { (left, Some(*op), right) };
                let is_lowest = matches!(op, Some(Operator::Eq | Operator::Gt | Operator::GtEq));
                let is_highest = matches!(op, Some(Operator::Eq | Operator::Lt | Operator::LtEq));
                (time, is_lowest.then_some(other), is_highest.then_some(other))
            }
            Expr::Between(Between { expr, negated: false, low, high }) => (expr, Some(low), Some(high)),
            _ => return Vec::new(),
        };
        if !matches!(**time, Expr::Column(_)) || !self.is_event_time(time, schema) {
            return Vec::new();
        }
        // Every form of a time sorts between its whole seconds and its whole seconds with a `Z`.
        let second = |constant: &Expr| {
            let cut = |text: &str| text.chars().take(WHOLE_SECONDS_LEN).collect();
            let (constant, text) = (constant.clone(), DataType::Utf8);
            derive("granary_second", constant, text.clone(), text, move |texts| map_texts(texts, cut))
        };
        let from = lowest.filter(|it| is_constant(it)).map(|it| time.clone().gt_eq(second(it)));
        let end_of = |constant| binary_expr(second(constant), Operator::StringConcat, lit("Z"));
        let until = highest.filter(|it| is_constant(it)).map(|it| time.clone().lt_eq(end_of(it)));
        from.into_iter().chain(until).collect()
    }

    fn rewrite_expr(&self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let is_changed = match &mut expr {
            Expr::WindowFunction(call) => {
                let is_extreme = ["min", "max"].contains(&call.fun.name());
                let WindowFunctionParams { args, partition_by, order_by, distinct, .. } = &mut call.params;
                let is_matched = args.iter().any(|argument| {
                    (*distinct && self.has_event_times(argument))
                        || (is_extreme && self.nests_event_times(argument, schema))
                });
                if is_matched {
                    check_together(args, schema)?;
                }
                self.pad(partition_by, schema)? | self.rewrite_order(order_by, schema)? | is_matched
            }
            Expr::AggregateFunction(call) if only_counts_values(call) => self.pad(&mut call.params.args, schema)?,
            Expr::AggregateFunction(call) => {
                self.extreme_by_order(call, schema);
                !call.params.distinct && self.rewrite_order(&mut call.params.order_by, schema)?
            }
            Expr::InSubquery(InSubquery { expr, subquery, .. })
            | Expr::SetComparison(SetComparison { expr, subquery, .. }) => self.pad_subquery(expr, subquery, schema)?,
            Expr::ScalarFunction(call)
                if ["greatest", "least"].contains(&call.name())
                    && call.args.iter().any(|argument| self.is_event_time(argument, schema))
                    && call.args.iter().all(|it| it.get_type(schema).is_ok_and(|kind| kind == DataType::Utf8)) =>
            {
                call.args = call.args.drain(..).map(with_prefix).collect();
                return Ok(Transformed::yes(without_prefix(expr)));
            }
            Expr::ScalarFunction(call) if call.name() == "nullif" && call.args.len() == 2 => {
                let [mut value, mut other] = [0, 1].map(|at| call.args[at].clone());
                if self.pad_operands(vec![&mut value, &mut other], schema)? {
                    return Ok(Transformed::yes(when(value.eq(other).is_not_true(), call.args[0].clone()).end()?));
                }
                false
            }
            Expr::ScalarFunction(call) => self.check_digits_of_arrays(call.func.name(), &mut call.args, schema)?,
            Expr::HigherOrderFunction(call) => self.check_digits_of_arrays(call.func.name(), &mut call.args, schema)?,
            _ => return self.rewrite_comparison(expr, schema),
        };
        Ok(Transformed::new_transformed(expr, is_changed))
    }

    fn rewrite_node(&self, mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let inputs = plan.inputs();
        let may_be_time =
            |field: &FieldRef| has_texts(field.data_type()) || self.fractional.contains(&field.name().to_lowercase());
        let has_subquery =
            || plan.apply_subqueries(|_| Ok(TreeNodeRecursion::Stop)).is_ok_and(|it| it == TreeNodeRecursion::Stop);
        if !inputs.iter().flat_map(|input| input.schema().fields()).any(may_be_time) && !has_subquery() {
            return Ok(Transformed::no(plan));
        }
        let (schema, names) = (merge_schema(&inputs), NamePreserver::new(&plan));
        match plan {
            LogicalPlan::Sort(sort) => return self.rewrite_sort(sort),
            LogicalPlan::Distinct(Distinct::On(DistinctOn { ref mut on_expr, ref mut sort_expr, .. })) => {
                let mut is_changed = self.pad(on_expr, &schema)?;
                if let Some(keys) = sort_expr {
                    is_changed |= self.rewrite_order(keys, &schema)?;
                }
                return Ok(Transformed::new_transformed(plan, is_changed));
            }
            _ => {}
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
        rewritten.map_data(|plan| without_prefixes(plan, &extremes))?.transform_data(|plan| self.rewrite_groups(plan))
    }

    fn rewrite_sort(&self, mut sort: Sort) -> Result<Transformed<LogicalPlan>> {
        let is_changed = self.rewrite_order(&mut sort.expr, sort.input.schema())?;
        if let LogicalPlan::Projection(Projection { input, .. }) = &*sort.input
            && self.add_exact_time(&mut sort.expr, input.schema())?
        {
            // The builder fetches the columns that the projection has left out.
            let sorted = LogicalPlanBuilder::from(sort.input).sort_with_limit(sort.expr, sort.fetch)?;
            return sorted.build().map(Transformed::yes);
        }
        Ok(Transformed::new_transformed(LogicalPlan::Sort(sort), is_changed))
    }

    /// Puts the nine digits before the argument of `min` or `max` over a window, which has no `ORDER BY` for its arguments.
    fn prefix_extreme_of_window(&self, expr: &mut Expr, schema: &DFSchema) -> Result<bool> {
        let Expr::WindowFunction(call) = expr else { return Ok(false) };
        let ("min" | "max", [time]) = (call.fun.name(), call.params.args.as_mut_slice()) else { return Ok(false) };
        if !self.is_event_time(time, schema) || time.get_type(schema)? != DataType::Utf8 {
            return Ok(false);
        }
        *time = with_prefix(time.clone());
        Ok(true)
    }
}

impl AnalyzerRule for OrderEventTimes {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        if self.texts.is_empty() && self.fractional.is_empty() {
            return Ok(plan);
        }
        let mut rule = self.clone();
        rule.add_aliases(&plan)?;
        Ok(plan.transform_up_with_subqueries(|plan| rule.rewrite_node(plan))?.data)
    }

    fn name(&self) -> &str {
        "order_event_times"
    }
}

/// The columns that a node passes on under another name without an expression, each with the column that it becomes.
fn renamed_columns(node: &LogicalPlan) -> Vec<(&FieldRef, &FieldRef)> {
    let outputs = node.schema().fields();
    match node {
        LogicalPlan::Union(union) => {
            union.inputs.iter().flat_map(|it| it.schema().fields().iter().zip(outputs)).collect()
        }
        LogicalPlan::Unnest(unnest) => {
            unnest.dependency_indices.iter().map(|index| unnest.input.schema().field(*index)).zip(outputs).collect()
        }
        _ => Vec::new(),
    }
}

/// Removes what [`OrderEventTimes::prefix_extreme_of_window`] has added from these columns of a plan.
fn without_prefixes(plan: LogicalPlan, columns: &HashSet<String>) -> Result<LogicalPlan> {
    if columns.is_empty() {
        return Ok(plan);
    }
    let restore = |column: Column| match Expr::Column(column.clone()) {
        expr if columns.contains(&column.name) => without_prefix(expr).alias(column.name),
        other => other,
    };
    let all: Vec<Expr> = plan.schema().columns().into_iter().map(restore).collect();
    LogicalPlanBuilder::from(plan).project(all)?.build()
}

/// Puts the form with nine digits before a text, so that the text can be ordered and then restored.
fn with_prefix(time: Expr) -> Expr {
    let prefix = |texts: &ArrayRef| map_texts(texts, |text| format!("{}\0{text}", nine_digits(text)));
    derive("granary_prefixed_instant", time, DataType::Utf8, DataType::Utf8, prefix)
}

fn without_prefix(time: Expr) -> Expr {
    // A text that is no time is its own prefix, and can contain the separator.
    let cut = |text: &str| match text.split_once('\0') {
        Some((prefix, rest)) if EventTime::parse_iso(prefix).is_ok() && !rest.contains('\0') => rest.to_owned(),
        _ => text[..text.len() / 2].to_owned(),
    };
    derive("granary_text", time, DataType::Utf8, DataType::Utf8, move |texts| map_texts(texts, cut))
}

fn instant(time: Expr, schema: &DFSchema) -> Result<Expr> {
    // One instance, because `DISTINCT ON` needs its keys to equal those of its order.
    static INSTANT: LazyLock<ScalarUDF> = LazyLock::new(|| {
        let types = (DataType::Utf8, DataType::Utf8);
        function("granary_instant", types, Volatility::Immutable, |texts| map_texts(texts, nine_digits))
    });
    Ok(INSTANT.call(vec![time.cast_to(&DataType::Utf8, schema)?]))
}

fn parts_of_tuple(expr: &mut Expr) -> Option<&mut Vec<Expr>> {
    let Expr::ScalarFunction(call) = expr else { return None };
    if call.name() == COMPARABLE {
        return parts_of_tuple(call.args.first_mut()?);
    }
    TUPLES.contains(&call.name()).then_some(&mut call.args)
}

fn only_counts_values(call: &AggregateFunction) -> bool {
    call.func.name() == "approx_distinct" || (call.func.name() == "count" && call.params.distinct)
}

fn is_constant(expr: &Expr) -> bool {
    let varies = |part: &Expr| {
        Ok(part.is_volatile_node()
            || matches!(part, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_)))
    };
    expr.exists(varies).is_ok_and(|varies| !varies)
}

fn nine_digits(text: &str) -> String {
    let time = text.ends_with('Z').then(|| EventTime::parse_iso(text).ok()).flatten();
    time.map_or_else(|| text.to_owned(), |time| time.text(FeatureType::String))
}

fn map_texts(texts: &ArrayRef, change: impl Fn(&str) -> String) -> Result<ArrayRef> {
    let texts = cast(texts, &DataType::Utf8)?;
    Ok(Arc::new(texts.as_string::<i32>().iter().map(|text| text.map(&change)).collect::<StringArray>()))
}
