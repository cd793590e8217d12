//! Reads the calls of `point_in_time_join` in a parsed statement.

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, Query, TableAlias, TableFactor, Value,
};
use granary_proto::v1::joined_feature_group::AsOf;
use granary_proto::v1::{JoinedFeatureGroup, TrainingSetOptions};
use granary_sql::rewrite::constants::{evaluate, micros_of, unsigned_of};
use granary_sql::syntax::ast::{argument, folded, number, parse_query};
use granary_sql::syntax::visitor::{Rewriter, rewrite_statement};

use super::NAME;

const USAGE: &str = "write point_in_time_join(table or (query), 'cut-off column', feature_group('name'), ...)";
const GROUP: &str = "feature_group";
const SERVICE: &str = "feature_service";

/// Returns the options of each call. In the statement, a call keeps two arguments: its spine as a subquery, and its index.
///
/// # Errors
/// For arguments that are missing, unknown, repeated or of another type.
pub(super) fn extract(state: &SessionState, statement: &mut Statement) -> Result<Vec<TrainingSetOptions>> {
    let mut calls = Calls { state, found: Vec::new() };
    let _ = rewrite_statement(statement, &mut calls);
    calls.found.into_iter().collect()
}

/// The spine and the index of a call that [`extract`] has changed; `None` for any other table.
pub(super) fn extracted(table: &TableFactor) -> Option<(&Query, usize)> {
    let TableFactor::Table { name, args: Some(arguments), .. } = table else { return None };
    let [spine, index] = arguments.args.as_slice() else { return None };
    let (true, Some(Expr::Subquery(spine))) = (is_named(name, NAME), unnamed(spine)) else { return None };
    Some((spine, unnamed(index)?.to_string().parse().ok()?))
}

struct Calls<'a> {
    state: &'a SessionState,
    found: Vec<Result<TrainingSetOptions>>,
}

impl Rewriter for Calls<'_> {
    fn leave_table(&mut self, table: &mut TableFactor) {
        let is_wrapped = match table {
            TableFactor::Function { name, .. } => is_named(name, NAME),
            TableFactor::TableFunction { expr, .. } => arguments_of(expr, NAME).is_some(),
            _ => false,
        };
        if is_wrapped {
            self.found.push(Err(invalid("the function must follow FROM or JOIN, without LATERAL or TABLE")));
        }
        let TableFactor::Table { name, args: Some(arguments), alias, .. } = table else { return };
        if !is_named(name, NAME) {
            return;
        }
        let call = self.call(&std::mem::take(&mut arguments.args)).map(|(spine, options)| {
            arguments.args = vec![argument(Expr::Subquery(spine)), argument(number(&self.found.len().to_string()))];
            alias.get_or_insert(TableAlias { explicit: true, name: Ident::new(NAME), columns: Vec::new(), at: None });
            options
        });
        self.found.push(call);
    }
}

impl Calls<'_> {
    fn call(&self, arguments: &[FunctionArg]) -> Result<(Box<Query>, TrainingSetOptions)> {
        let (unnamed, [only_written]) = split(NAME, arguments, ["only_written_by_cut_off"])?;
        let [spine, cut_off, sources @ ..] = unnamed.as_slice() else { return Err(invalid("arguments are missing")) };
        let mut options = TrainingSetOptions {
            cut_off_column: text("the cut-off column", cut_off)?,
            only_written_by_cut_off: boolean("only_written_by_cut_off", only_written)?,
            ..TrainingSetOptions::default()
        };
        for source in sources {
            match (arguments_of(source, GROUP), arguments_of(source, SERVICE)) {
                (Some(arguments), _) => options.joins.push(self.group(arguments)?),
                (_, Some(arguments)) if sources.len() == 1 => {
                    (options.feature_service, options.feature_service_version) = self.service(arguments)?;
                }
                (_, Some(_)) => return Err(invalid("a feature service must be the only source of features")),
                (None, None) => return Err(wrong("a source of features", "feature_group(...)", source)),
            }
        }
        if sources.is_empty() {
            return Err(invalid("no feature group or feature service is named"));
        }
        Ok((spine_query(spine)?, options))
    }

    fn group(&self, arguments: &[FunctionArg]) -> Result<JoinedFeatureGroup> {
        let names = ["features", "key", "role", "look_back_seconds", "ignore_ttl", "version", "timestamp"];
        let (unnamed, [features, key, role, look_back, ignore_ttl, version, timestamp]) =
            split(GROUP, arguments, names)?;
        let as_of = match (version, timestamp) {
            (Some(_), Some(_)) => return Err(invalid("a feature group has a version or a timestamp, not both")),
            (Some(version), None) => Some(AsOf::Version(self.integer("version", version, 0)?)),
            (None, Some(time)) => {
                let micros = micros_of(&evaluate(self.state, time.clone(), "timestamp")?);
                Some(AsOf::TimestampUs(micros.ok_or_else(|| wrong("timestamp", "a time", time))?))
            }
            (None, None) => None,
        };
        let look_back = look_back.map(|seconds| self.integer("look_back_seconds", seconds, 1)).transpose()?;
        Ok(JoinedFeatureGroup {
            feature_group: only_name(GROUP, &unnamed)?,
            spine_key_column: key.map(|key| text("key", key)).transpose()?.unwrap_or_default(),
            feature_names: features.map(feature_names).transpose()?.unwrap_or_default(),
            look_back_seconds: look_back.unwrap_or(0),
            ignore_ttl: boolean("ignore_ttl", ignore_ttl)?,
            role: role.map(|role| text("role", role)).transpose()?.unwrap_or_default(),
            outputs: Vec::new(),
            as_of,
        })
    }

    /// The name of a feature service, and its version or 0.
    fn service(&self, arguments: &[FunctionArg]) -> Result<(String, u32)> {
        let (unnamed, [version]) = split(SERVICE, arguments, ["version"])?;
        let version = version.map(|version| self.integer("version", version, 1)).transpose()?.unwrap_or(0);
        Ok((only_name(SERVICE, &unnamed)?, u32::try_from(version).unwrap_or(u32::MAX)))
    }

    fn integer(&self, what: &str, expr: &Expr, min: u64) -> Result<u64> {
        let value = unsigned_of(&evaluate(self.state, expr.clone(), what)?).filter(|value| *value >= min);
        value.ok_or_else(|| wrong(what, &format!("an integer from {min} on"), expr))
    }
}

/// The arguments without a name, and the values of those with `names`.
type Arguments<'a, const N: usize> = (Vec<&'a Expr>, [Option<&'a Expr>; N]);

fn split<'a, const N: usize>(
    function: &str,
    arguments: &'a [FunctionArg],
    names: [&str; N],
) -> Result<Arguments<'a, N>> {
    let (mut unnamed, mut named) = (Vec::new(), [None; N]);
    for argument in arguments {
        match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => unnamed.push(value),
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } => {
                let unknown = || invalid(&format!("{function} has no argument {name}, only {}", names.join(", ")));
                let index = names.iter().position(|known| *known == folded(name)).ok_or_else(unknown)?;
                if named[index].replace(value).is_some() {
                    return Err(invalid(&format!("the argument {name} is given twice")));
                }
            }
            other => return Err(invalid(&format!("{other} is no argument of {function}"))),
        }
    }
    Ok((unnamed, named))
}

fn unnamed(argument: &FunctionArg) -> Option<&Expr> {
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument else { return None };
    Some(expr)
}

fn is_named(name: &ObjectName, wanted: &str) -> bool {
    matches!(name.0.as_slice(), [part] if part.as_ident().is_some_and(|part| folded(part) == wanted))
}

/// The arguments of a call of `function`; `None` for any other expression, also for a call with a clause such as `FILTER`.
fn arguments_of<'a>(expr: &'a Expr, function: &str) -> Option<&'a [FunctionArg]> {
    let Expr::Function(call) = expr else { return None };
    let FunctionArguments::List(list) = &call.args else { return None };
    let has_clause_inside = !list.clauses.is_empty() || list.duplicate_treatment.is_some();
    let has_clause_after =
        call.filter.is_some() || call.over.is_some() || call.null_treatment.is_some() || !call.within_group.is_empty();
    (!has_clause_inside && !has_clause_after && is_named(&call.name, function)).then_some(list.args.as_slice())
}

/// A subquery as it is, and the name of a table as a query for all its rows.
fn spine_query(spine: &Expr) -> Result<Box<Query>> {
    match spine {
        Expr::Subquery(query) => Ok(query.clone()),
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => Ok(parse_query(&format!("SELECT * FROM {spine}"))?),
        other => Err(wrong("the spine", "a table, or a SELECT in parentheses", other)),
    }
}

fn only_name(function: &str, unnamed: &[&Expr]) -> Result<String> {
    let [name] = unnamed else {
        return Err(invalid(&format!("{function} takes a name, and further arguments as name => value")));
    };
    text(&format!("the name in {function}"), name)
}

/// An empty list would mean all features.
fn feature_names(list: &Expr) -> Result<Vec<String>> {
    match list {
        Expr::Array(names) if !names.elem.is_empty() => names.elem.iter().map(|name| text("a feature", name)).collect(),
        other => Err(wrong("features", "a list of names such as ['age', 'city']", other)),
    }
}

fn text(what: &str, expr: &Expr) -> Result<String> {
    match literal(expr) {
        Some(Value::SingleQuotedString(text)) if !text.is_empty() => Ok(text.clone()),
        _ => Err(wrong(what, "a name in single quotes", expr)),
    }
}

/// False if the argument is not given.
fn boolean(what: &str, expr: Option<&Expr>) -> Result<bool> {
    let Some(expr) = expr else { return Ok(false) };
    let Some(Value::Boolean(value)) = literal(expr) else {
        return Err(wrong(what, "true or false", expr));
    };
    Ok(*value)
}

fn literal(expr: &Expr) -> Option<&Value> {
    match expr {
        Expr::Value(value) => Some(&value.value),
        // The parameters of a prepared statement are in parentheses.
        Expr::Nested(inner) => literal(inner),
        _ => None,
    }
}

fn wrong(what: &str, expected: &str, got: &Expr) -> DataFusionError {
    invalid(&format!("{what} must be {expected}, got {:.200}", got.to_string()))
}

fn invalid(problem: &str) -> DataFusionError {
    DataFusionError::Plan(format!("{problem}; {USAGE}"))
}
