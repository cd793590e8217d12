//! Limits the number of columns and the size of their types while a statement is turned into a plan.
//!
//! A query can have more columns or larger types than the query that it reads, so both can grow with each query of a `WITH`.
//! DataFusion copies and compares them in a step that takes no memory from the pool. They are therefore checked where they
//! get a name, in [`check_relation`], and in the functions that build one type of several.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{DFSchema, plan_err};
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::functions::core::planner::CoreFunctionPlanner;
use datafusion::functions_nested::planner::NestedFunctionPlanner;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawDictionaryExpr};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use datafusion::sql::sqlparser::ast::{Select, SelectItem};

use crate::cancellation::check_cancelled;

/// The most columns of all tables and subqueries of a statement, each counted for each `FROM` that has it.
const READ_COLUMNS_MAX: usize = 250_000;
const SELECT_ITEMS_MAX: usize = 20_000;
/// How often one `SELECT` may have `*`, or `t.*` for one table.
const EQUAL_WILDCARDS_MAX: usize = 4;
/// Arrow's readers refuse deeper types.
const TYPE_DEPTH_MAX: usize = 60;
/// The most fields and elements in one type, on all its levels.
const TYPE_FIELDS_MAX: usize = 10_000;
/// A name or a time zone counts as one more field for each so many bytes.
const NAME_BYTES: usize = 64;
/// Arrow parses the text of a type by recursion. Parentheses are counted, and not levels, so that those in quoted names cannot
/// hide a level.
const TYPE_PARENTHESES_MAX: usize = 100;

/// The functions whose result has the types of several arguments.
const COMBINING_FUNCTIONS: [&str; 4] = ["struct", "named_struct", "map", "arrays_zip"];
/// The functions whose second argument is the text of a type.
const CASTING_FUNCTIONS: [&str; 2] = ["arrow_cast", "arrow_try_cast"];

tokio::task_local! {
    static READ_COLUMNS: Cell<usize>;
}

/// Awaits the planning of one statement, for which [`check_relation`] counts columns.
pub(crate) async fn counting_columns<T>(planning: impl Future<Output = T>) -> T {
    READ_COLUMNS.scope(Cell::new(0), planning).await
}

/// Checks the columns of a table or subquery after `FROM`.
pub(crate) fn check_relation(schema: &DFSchema) -> Result<()> {
    let add = |count: &Cell<usize>| {
        count.set(count.get() + schema.fields().len());
        count.get()
    };
    check_read_columns(READ_COLUMNS.try_with(add).unwrap_or_default())?;
    check_types(schema)
}

pub(crate) fn check_read_columns(count: usize) -> Result<()> {
    if count > READ_COLUMNS_MAX {
        return plan_err!(
            "the tables and subqueries of a statement have at most {READ_COLUMNS_MAX} columns in all: name columns instead of *"
        );
    }
    Ok(())
}

/// Checks the items of a `SELECT`, before its wildcards are expanded.
pub(crate) fn check_select(select: &Select) -> Result<()> {
    if select.projection.len() > SELECT_ITEMS_MAX {
        return plan_err!("a SELECT has at most {SELECT_ITEMS_MAX} items, got {}", select.projection.len());
    }
    let mut counts = HashMap::new();
    for item in &select.projection {
        let table = match item {
            SelectItem::Wildcard(_) => String::new(),
            SelectItem::QualifiedWildcard(name, _) => {
                name.to_string().to_lowercase().replace(['"', '`'], "").rsplit('.').take(2).collect()
            }
            _ => continue,
        };
        if *counts.entry(table).and_modify(|count| *count += 1).or_insert(1) > EQUAL_WILDCARDS_MAX {
            return plan_err!("a SELECT has the same * at most {EQUAL_WILDCARDS_MAX} times");
        }
    }
    Ok(())
}

pub(crate) fn check_types(schema: &DFSchema) -> Result<()> {
    let mut spare_fields = READ_COLUMNS_MAX;
    for field in schema.fields() {
        let Some(spare) = spare_fields.checked_sub(check_type(field.data_type())?) else {
            return plan_err!("the types of a query's columns have at most {READ_COLUMNS_MAX} fields in all");
        };
        spare_fields = spare;
    }
    Ok(())
}

/// Returns the number of fields. Equal parts of a type share their memory, so the count stops at the limit.
fn check_type(kind: &DataType) -> Result<usize> {
    let (mut open, mut count) = (vec![(kind, 0)], 0);
    while let Some((kind, depth)) = open.pop() {
        let fields = match kind {
            DataType::Struct(fields) => &fields[..],
            DataType::List(item)
            | DataType::LargeList(item)
            | DataType::ListView(item)
            | DataType::LargeListView(item)
            | DataType::FixedSizeList(item, _)
            | DataType::Map(item, _) => std::slice::from_ref(item),
            _ => &[],
        };
        open.extend(fields.iter().map(|field| (field.data_type(), depth + 1)));
        count += fields.iter().map(|field| 1 + field.name().len() / NAME_BYTES).sum::<usize>();
        count += match kind {
            DataType::Timestamp(_, Some(zone)) => zone.len() / NAME_BYTES,
            // These come only from a text.
            DataType::Union(..) | DataType::Dictionary(..) | DataType::RunEndEncoded(..) => kind.size() / NAME_BYTES,
            _ => 0,
        };
        if depth > TYPE_DEPTH_MAX {
            return plan_err!("a type has at most {TYPE_DEPTH_MAX} levels of arrays, maps and structs");
        }
        if count > TYPE_FIELDS_MAX {
            return plan_err!("a type has at most {TYPE_FIELDS_MAX} fields on all its levels");
        }
    }
    Ok(count)
}

/// Replaces the functions that build types by functions that check them.
pub(crate) fn register(state: &mut SessionState) -> Result<()> {
    for name in COMBINING_FUNCTIONS.into_iter().chain(CASTING_FUNCTIONS) {
        state.register_udf(WithCheckedType::wrap(state.udf(name)?))?;
    }
    Ok(())
}

/// Plans the literals of structs and maps as DataFusion does, which does not take their functions from the session.
#[derive(Debug)]
pub(crate) struct CheckedLiterals;

impl ExprPlanner for CheckedLiterals {
    fn plan_dictionary_literal(
        &self,
        literal: RawDictionaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawDictionaryExpr>> {
        CoreFunctionPlanner::default().plan_dictionary_literal(literal, schema).map(with_checked_type)
    }

    fn plan_struct_literal(&self, arguments: Vec<Expr>, is_named: bool) -> Result<PlannerResult<Vec<Expr>>> {
        CoreFunctionPlanner::default().plan_struct_literal(arguments, is_named).map(with_checked_type)
    }

    fn plan_make_map(&self, arguments: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        NestedFunctionPlanner.plan_make_map(arguments).map(with_checked_type)
    }
}

fn with_checked_type<T>(mut planned: PlannerResult<T>) -> PlannerResult<T> {
    if let PlannerResult::Planned(Expr::ScalarFunction(call)) = &mut planned {
        call.func = WithCheckedType::wrap(Arc::clone(&call.func));
    }
    planned
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct WithCheckedType(Arc<ScalarUDF>);

impl WithCheckedType {
    fn wrap(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
        Arc::new(ScalarUDF::from(Self(function)))
    }

    fn check_type_text(&self, args: &ReturnFieldArgs) -> Result<()> {
        let text = args.scalar_arguments.get(1).and_then(|argument| (*argument)?.try_as_str()?);
        if text.is_some_and(|text| text.matches('(').count() > TYPE_PARENTHESES_MAX) {
            return plan_err!("the type of {} has at most {TYPE_PARENTHESES_MAX} pairs of parentheses", self.name());
        }
        Ok(())
    }
}

impl ScalarUDFImpl for WithCheckedType {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        check_cancelled()?;
        if CASTING_FUNCTIONS.contains(&self.name()) {
            self.check_type_text(&args)?;
        }
        let field = self.0.return_field_from_args(args)?;
        check_type(field.data_type()).map(|_| field)
    }

    fn simplify(&self, arguments: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        self.0.inner().simplify(arguments, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.inner().invoke_with_args(call)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::SessionStateBuilder;
    use datafusion::logical_expr::LogicalPlan;
    use datafusion::prelude::SessionConfig;

    use super::*;
    use crate::cancellation::Cancellation;
    use crate::limits::values::budget::ValueLimits;
    use crate::{native, rewrite};

    fn state() -> SessionState {
        crate::state::native(SessionStateBuilder::new(), SessionConfig::new(), &ValueLimits::of_features())
            .expect("a state")
    }

    async fn plan(sql: &str) -> Result<LogicalPlan> {
        native::plan(&state(), native::parse(sql)?, &[]).await
    }

    async fn assert_limit(sql: impl Fn(usize) -> String, most: usize, problem: &str) {
        plan(&sql(most)).await.expect("within the limit");
        let refusal = plan(&sql(most + 1)).await.expect_err("over the limit").to_string();
        assert!(refusal.contains(problem), "{refusal}");
    }

    fn list(item: &str, count: usize) -> String {
        vec![item; count].join(", ")
    }

    #[tokio::test]
    async fn each_way_to_build_a_type_is_limited() {
        // The subquery has a type with 999 fields.
        let from = format!("FROM (SELECT struct({}) AS s)", list("1", 999));
        let named = |count, between| (0..count).map(|at| format!("'f{at}'{between} s")).collect::<Vec<_>>().join(", ");
        // The result is a text, so only the function itself can refuse the type.
        let (typed, too_many) = (|call| format!("SELECT arrow_typeof({call}) {from}"), "at most 10000 fields");
        assert_limit(|count| typed(format!("row({})", list("s", count))), 10, too_many).await;
        assert_limit(|count| typed(format!("({})", list("s", count))), 10, too_many).await;
        assert_limit(|count| typed(format!("named_struct({})", named(count, ","))), 10, too_many).await;
        assert_limit(|count| typed(format!("{{{}}}", named(count, ":"))), 10, too_many).await;
        assert_limit(|count| typed(format!("arrays_zip({})", list("[s]", count))), 9, too_many).await;
        let long_name = |length| typed(format!("({}, {{'{}': 1}})", list("s", 9), "a".repeat(length)));
        assert_limit(long_name, 999 * NAME_BYTES - 1, too_many).await;
        assert_limit(|count| format!("SELECT CAST(NULL AS int{})", "[]".repeat(count)), 60, "at most 60 levels").await;
    }

    #[tokio::test]
    async fn the_columns_of_all_subqueries_are_counted() {
        let sql = format!("WITH t AS (VALUES ({})) SELECT 1 FROM t, t AS u", list("1", 100));
        let plan = async |counted| {
            let (state, statement) = (state(), native::parse(&sql)?);
            READ_COLUMNS.scope(Cell::new(counted), state.statement_to_plan(statement)).await
        };
        assert!(plan(READ_COLUMNS_MAX - 200).await.is_ok());
        assert!(plan(READ_COLUMNS_MAX - 199).await.expect_err("too many").to_string().contains("250000 columns"));
        let stars = |count| format!("SELECT {} FROM (SELECT 1 AS a) AS t", list("t.*", count));
        assert_limit(stars, 4, "at most 4 times").await;
    }

    #[tokio::test]
    async fn a_cancelled_statement_stops_at_the_next_table() {
        let (state, cancellation) = (state(), Cancellation::default());
        cancellation.cancel();
        let statement = native::parse("SELECT * FROM (SELECT 1)").expect("valid");
        let refusal = cancellation.scope(rewrite::plan(&state, statement)).await.expect_err("cancelled");
        assert!(refusal.to_string().contains("cancelled"), "{refusal}");
    }
}
