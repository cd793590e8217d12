//! `DESCRIBE`, `SHOW COLUMNS` and `SHOW CREATE TABLE` with SQL names of types.
//!
//! DataFusion returns Arrow's names of types for these statements.

use datafusion::error::Result;
use datafusion::logical_expr::{DescribeTable, LogicalPlan, LogicalPlanBuilder, col, lit};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{DescribeAlias, ObjectName, ShowCreateObject, Statement as SqlStatement};

use crate::type_names::type_name;

/// Rewrites `SHOW COLUMNS` and `SHOW CREATE TABLE` to `DESCRIBE`, which finds tables without regard to case. For
/// `SHOW CREATE TABLE`, returns the name of the table.
pub(crate) fn to_describe(statement: &mut Statement) -> Option<ObjectName> {
    let Statement::Statement(sql) = statement else { return None };
    let (table_name, created) = match sql.as_ref() {
        SqlStatement::ShowColumns { show_options, .. } => {
            (show_options.show_in.as_ref().and_then(|table| table.parent_name.clone())?, None)
        }
        SqlStatement::ShowCreate { obj_type: ShowCreateObject::Table, obj_name } => {
            (obj_name.clone(), Some(obj_name.clone()))
        }
        _ => return None,
    };
    **sql = SqlStatement::ExplainTable {
        describe_alias: DescribeAlias::Describe,
        hive_format: None,
        has_table_keyword: false,
        table_name,
    };
    created
}

/// Replaces the plan of a `DESCRIBE` by one that returns SQL names of types. If `create_table` has a name, the plan
/// returns a `CREATE TABLE` statement. Other plans are not changed.
pub(crate) fn with_type_names(plan: LogicalPlan, create_table: Option<&ObjectName>) -> Result<LogicalPlan> {
    let LogicalPlan::DescribeTable(DescribeTable { schema, .. }) = &plan else { return Ok(plan) };
    let columns = schema.fields().iter().map(|field| (field.name(), type_name(field.data_type()), field.is_nullable()));
    let (names, rows) = match create_table {
        Some(table) => {
            let column = |(name, kind, nullable): (&String, String, bool)| {
                let not_null = if nullable { "" } else { " NOT NULL" };
                format!("   {} {kind}{not_null}", quoted(name))
            };
            let text = format!("CREATE TABLE {table} (\n{}\n)", columns.map(column).collect::<Vec<_>>().join(",\n"));
            (vec!["Create Table"], vec![vec![lit(text)]])
        }
        None => {
            let row = |(name, kind, nullable): (&String, String, bool)| {
                vec![lit(name.as_str()), lit(kind), lit(if nullable { "YES" } else { "NO" })]
            };
            (vec!["column_name", "data_type", "is_nullable"], columns.map(row).collect())
        }
    };
    let columns = names.iter().enumerate().map(|(at, name)| col(format!("column{}", at + 1)).alias(*name));
    LogicalPlanBuilder::values(rows)?.project(columns.collect::<Vec<_>>())?.build()
}

/// The name of a column in SQL, in quotes if necessary.
fn quoted(name: &str) -> String {
    let is_plain = |name: &str| name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    if is_plain(name) && !name.starts_with(|first: char| first.is_ascii_digit()) {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}
