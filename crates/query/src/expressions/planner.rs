//! Plans one expression as `SELECT expression FROM input`, where the input has a column for each variable.

use std::sync::{Arc, OnceLock};

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{CatalogProvider, MemoryCatalogProvider, MemorySchemaProvider, SchemaProvider};
use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::empty::EmptyTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::Optimizer;
use datafusion::optimizer::simplify_expressions::SimplifyExpressions;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, Ident, SelectItem, SetExpr};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use futures::FutureExt;
use granary_ingest::columns::arrow_type;
use granary_sql::functions::is_changing;
use granary_sql::limits::values::budget::ValueLimits;
use granary_sql::limits::values::rules::LimitValues;
use granary_sql::parser::{parse_bounded, tokenize};
use granary_sql::syntax::ast::{folded, parse_query};
use granary_sql::syntax::visitor::{Rewriter, rewrite_expression};
use granary_sql::type_names::type_name;
use granary_sql::{CATALOG, SCHEMA, rewrite, workarounds};
use granary_types::computed::Variable;
use granary_types::{ApiError, CollectionType, FeatureType};
use parking_lot::Mutex;

use crate::error::Error;
use crate::sql::expression_state;
use crate::type_erased::TypeErased;

const ONE_ROW: &str =
    "an expression sees one row at a time: aggregates, windows, unnest and subqueries are not allowed in it";

/// Plans one expression at a time. Its functions are registered at the first use.
#[derive(Debug, Default)]
pub(crate) struct Planner(OnceLock<TypeErased<Arc<Mutex<SessionState>>>>);

/// A planned expression.
#[derive(Debug)]
pub(crate) struct Planned {
    pub(super) physical: Arc<dyn PhysicalExpr>,
    /// One column for each variable.
    pub(super) input: SchemaRef,
    /// The type of the feature that holds the results.
    pub(crate) result: (FeatureType, Option<CollectionType>),
}

impl Planner {
    /// # Errors
    /// `Invalid` for an expression that is wrong, that depends on more than its row, or whose result is no feature.
    pub(crate) fn plan(&self, sql: &str, variables: &[Variable]) -> Result<Planned, ApiError> {
        let state = self.0.get_or_init(|| {
            TypeErased::new(Arc::new(Mutex::new(
                expression_state(&ValueLimits::of_features()).expect("queries have the same functions"),
            )))
        });
        Ok(plan(&state.lock(), sql, variables).map_err(Error::from)?)
    }
}

fn plan(state: &SessionState, sql: &str, variables: &[Variable]) -> Result<Planned> {
    let fields =
        variables.iter().map(|variable| Field::new(column_name(variable), arrow_type(&variable.as_feature()), true));
    let input = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let (catalog, schema) = (MemoryCatalogProvider::new(), MemorySchemaProvider::new());
    schema.register_table("input".to_owned(), Arc::new(EmptyTable::new(Arc::clone(&input))))?;
    catalog.register_schema(SCHEMA, Arc::new(schema))?;
    state.catalog_list().register_catalog(CATALOG.to_owned(), Arc::new(catalog));

    let plan = rewrite::plan(state, statement(sql, variables)?).now_or_never().expect("the only table is in memory")?;
    only_expression(&plan)?.0.apply(check_node)?;
    super::growth::check(only_expression(&plan)?.0)?;
    let plan = state.analyzer().execute_and_check(plan, state.config_options(), |_, _| {})?;
    // Some functions, such as `coalesce`, exist only until they are simplified.
    let limit_constants = Arc::new(LimitValues(ValueLimits::of_features()));
    let plan = Optimizer::with_rules(vec![Arc::new(SimplifyExpressions::new()), limit_constants]).optimize(
        plan,
        state,
        |_, _| {},
    )?;
    let (expression, table) = only_expression(&plan)?;
    let physical = state.create_physical_expr(expression.clone(), table.schema())?;
    let kind = physical.data_type(&input)?;
    let no_feature = || {
        DataFusionError::Plan(format!("no feature can be of type {}: convert the result with CAST", type_name(&kind)))
    };
    Ok(Planned { result: feature_type(&kind).ok_or_else(no_feature)?, physical, input })
}

fn column_name(Variable { table, name, .. }: &Variable) -> String {
    format!("{table}:{name}")
}

fn statement(sql: &str, variables: &[Variable]) -> Result<Statement> {
    let mut expression = parse_bounded(tokenize(sql).map_err(ParserError::from)?, |tokens, dialect| {
        Parser::new(dialect).with_tokens_with_locations(tokens).parse_expr()
    })?;
    visit_names(&mut expression, &mut |parts| {
        let is_named = |it: &&Variable| {
            parts.iter().rev().zip([&it.name, &it.table]).all(|(part, name)| part.value.eq_ignore_ascii_case(name))
        };
        // In a source, `id` is not the field `card.id`.
        variables.iter().filter(is_named).min_by_key(|it| !it.table.is_empty()).map(column_name)
    });
    let mut query = parse_query("SELECT 1 FROM input")?;
    let SetExpr::Select(select) = &mut *query.body else { unreachable!("the query is a SELECT") };
    select.projection = vec![SelectItem::ExprWithAlias { expr: expression, alias: Ident::new("result") }];
    let mut statement = Statement::Statement(Box::new(ast::Statement::Query(query)));
    workarounds::repair_statement(&mut statement)?;
    Ok(statement)
}

/// The expression of a plan, and its table.
fn only_expression(plan: &LogicalPlan) -> Result<(&Expr, &LogicalPlan)> {
    match plan {
        LogicalPlan::Projection(it) if it.expr.len() == 1 && matches!(*it.input, LogicalPlan::TableScan(_)) => {
            Ok((&it.expr[0], &it.input))
        }
        _ => plan_err!("{ONE_ROW}"),
    }
}

fn check_node(node: &Expr) -> Result<TreeNodeRecursion> {
    let call = match node {
        Expr::ScalarFunction(call) => call,
        Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_) => {
            return plan_err!("{ONE_ROW}");
        }
        _ => return Ok(TreeNodeRecursion::Continue),
    };
    let name = call.name();
    if is_changing(&call.func) {
        return plan_err!(
            "{name}() would differ between training and serving: a feature service has the time as request.time, and takes other values as request inputs"
        );
    }
    Ok(TreeNodeRecursion::Continue)
}

/// The type of a feature that holds the values of a type of SQL.
pub(crate) fn feature_type(kind: &DataType) -> Option<(FeatureType, Option<CollectionType>)> {
    let scalar = match kind {
        DataType::List(element) | DataType::LargeList(element) | DataType::FixedSizeList(element, _) => {
            return feature_type(element.data_type())
                .filter(|(_, inner)| inner.is_none())
                .map(|(kind, _)| (kind, Some(CollectionType::List)));
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => FeatureType::String,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => FeatureType::Bytes,
        DataType::Timestamp(..) | DataType::Date32 | DataType::Date64 => FeatureType::Timestamp,
        DataType::Boolean => FeatureType::Boolean,
        DataType::Float32 => FeatureType::Float32,
        _ if kind.is_integer() => FeatureType::Integral,
        _ if kind.is_numeric() => FeatureType::Fractional,
        _ => return None,
    };
    Some((scalar, None))
}

/// Calls `visit` with the parts of each name in an expression, except for the parameters of lambdas. A name is replaced
/// by the column that `visit` returns.
pub(crate) fn visit_names(expression: &mut ast::Expr, visit: &mut dyn FnMut(&[Ident]) -> Option<String>) {
    let _ = rewrite_expression(expression, &mut Names { parameters: Vec::new(), visit });
}

struct Names<'a> {
    /// Those of the enclosing lambdas.
    parameters: Vec<Vec<String>>,
    visit: &'a mut dyn FnMut(&[Ident]) -> Option<String>,
}

impl Rewriter for Names<'_> {
    fn enter_expression(&mut self, expression: &mut ast::Expr) {
        let parts = match expression {
            ast::Expr::Identifier(name) => std::slice::from_ref(name),
            ast::Expr::CompoundIdentifier(parts) => &parts[..],
            ast::Expr::Lambda(lambda) => {
                return self.parameters.push(lambda.params.iter().map(|it| folded(&it.name)).collect());
            }
            // The parser takes `users.tags[1]` as two accesses to `users`.
            ast::Expr::CompoundFieldAccess { root, access_chain } => {
                if let (ast::Expr::Identifier(table), [ast::AccessExpr::Dot(ast::Expr::Identifier(name)), _, ..]) =
                    (&**root, &access_chain[..])
                {
                    **root = ast::Expr::CompoundIdentifier(vec![table.clone(), name.clone()]);
                    access_chain.remove(0);
                }
                return;
            }
            _ => return,
        };
        if !self.parameters.iter().flatten().any(|name| *name == folded(&parts[0]))
            && let Some(column) = (self.visit)(parts)
        {
            *expression = ast::Expr::Identifier(Ident::with_quote('"', column));
        }
    }

    fn leave_expression(&mut self, expression: &mut ast::Expr) {
        if let ast::Expr::Lambda(_) = expression {
            self.parameters.pop();
        }
    }
}
