//! Orders the texts of event times as the instants that they stand for.
//!
//! As texts, `…:00Z` comes after `…:00.5Z`, and differs from `…:00.000000000Z`. A record can have both forms, because a put
//! keeps its text and Granary writes nine digits. A query for the latest row would then pick an overwritten row. This analyzer
//! rule gives such texts nine digits in the keys of sorts and windows, and where two of them are compared.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};
use datafusion::optimizer::AnalyzerRule;
use granary_catalog::CatalogView;
use granary_types::{EventTime, FeatureType};

use crate::sql::tables::computed_column::derive;

const COMPARISONS: [Operator; 6] =
    [Operator::Eq, Operator::NotEq, Operator::Lt, Operator::LtEq, Operator::Gt, Operator::GtEq];

/// The analyzer rule, with the names of the event time features in lower case. It finds columns by these names. In another
/// column of such a name, texts that are no event time keep their order.
#[derive(Debug)]
pub(crate) struct OrderEventTimes(HashSet<String>);

impl OrderEventTimes {
    pub(crate) fn new(catalog: &CatalogView) -> Self {
        let features = catalog.groups().map(|group| group.event_time_feature());
        Self(features.filter(|it| it.kind == FeatureType::String).map(|it| it.name.to_lowercase()).collect())
    }

    fn is_event_time(&self, expr: &Expr, schema: &DFSchema) -> bool {
        matches!(expr, Expr::Column(column) if self.0.contains(&column.name.to_lowercase()))
            && expr.get_type(schema).is_ok_and(|kind| kind.is_string())
    }

    /// Gives nine digits to those of `keys` that are event times. Returns whether there were any.
    fn pad<'a>(&self, keys: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> Result<bool> {
        let mut is_changed = false;
        for key in keys.into_iter().filter(|key| self.is_event_time(key, schema)) {
            *key = derive("granary_instant", key.clone(), key.get_type(schema)?, DataType::Utf8, with_nine_digits);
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
            Expr::AggregateFunction(call) if !call.params.distinct => {
                self.pad(call.params.order_by.iter_mut().map(|sort| &mut sort.expr), schema)?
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
        if let LogicalPlan::Sort(sort) = &mut plan {
            let is_changed = self.pad(sort.expr.iter_mut().map(|sort| &mut sort.expr), &schema)?;
            return Ok(Transformed::new_transformed(plan, is_changed));
        }
        plan.map_expressions(|expr| {
            let name = names.save(&expr);
            let rewritten = expr.transform_up(|expr| self.rewrite_expr(expr, &schema))?;
            Ok(if rewritten.transformed { rewritten.update_data(|expr| name.restore(expr)) } else { rewritten })
        })
    }
}

impl AnalyzerRule for OrderEventTimes {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        Ok(plan.transform_up_with_subqueries(|plan| self.rewrite_node(plan))?.data)
    }

    fn name(&self) -> &str {
        "order_event_times"
    }
}

fn with_nine_digits(texts: &ArrayRef) -> Result<ArrayRef> {
    let pad =
        |text: &str| EventTime::parse_iso(text).map_or_else(|_| text.to_owned(), |it| it.text(FeatureType::String));
    let texts = cast(texts, &DataType::Utf8)?;
    Ok(Arc::new(texts.as_string::<i32>().iter().map(|text| text.map(pad)).collect::<StringArray>()))
}
