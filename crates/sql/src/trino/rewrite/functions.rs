//! Translates calls of scalar functions and of some aggregates, where Trino and DataFusion use other names or
//! arguments.
//!
//! Functions that DataFusion lacks are in [`crate::functions`].

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, CastKind, DataType, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, Ident, LambdaFunction, ObjectName, OrderByExpr, OrderByOptions,
};

use crate::functions::casts::CASTABLE;
use crate::functions::numbers::COMPARABLE;
use crate::functions::try_function::TRY;
use crate::syntax::ast::{
    argument, argument_expression, binary, call, case, first_argument, is_not_null, lambda, not, text,
};

/// Functions that have other names in DataFusion.
const RENAMED: [(&str, &str); 13] = [
    ("approx_percentile", "approx_percentile_cont"),
    ("arbitrary", "any_value"),
    ("array_join", "array_to_string"),
    ("array_remove", "array_remove_all"),
    ("bitwise_and_agg", "bit_and"),
    ("bitwise_or_agg", "bit_or"),
    ("bitwise_xor_agg", "bit_xor"),
    ("ceiling", "ceil"),
    ("every", "bool_and"),
    ("filter", "array_filter"),
    ("rand", "random"),
    ("transform", "array_transform"),
    ("truncate", "trunc"),
];

/// Translates a call. Returns an expression that replaces it, or `None` if the call itself was changed or needs no
/// change.
pub(super) fn rewrite(function: &mut Function) -> Option<Expr> {
    let [part] = function.name.0.as_slice() else { return None };
    let name = part.as_ident()?.value.to_lowercase();
    if let Some((_, other)) = RENAMED.iter().find(|(trino, _)| *trino == name) {
        function.name = ObjectName::from(Ident::new(*other));
        return None;
    }
    let FunctionArguments::List(list) = &mut function.args else { return None };
    let expressions: Option<Vec<Expr>> = list.args.iter().map(argument_expression).collect();
    let mut arguments = expressions?.into_iter();
    match (name.as_str(), list.args.len()) {
        ("if", 2 | 3) => Some(case(arguments.next()?, arguments.next()?, arguments.next())),
        ("mod", 2) => Some(binary(arguments.next()?, BinaryOperator::Modulo, arguments.next()?)),
        // In Trino the result is null if an argument is null. DataFusion's `concat` ignores nulls, but `||` does not.
        ("concat", 2..) => concat(&mut arguments),
        ("date", 1) => Some(Expr::Cast {
            kind: CastKind::Cast,
            expr: Box::new(arguments.next()?),
            data_type: DataType::Date,
            array: false,
            format: None,
        }),
        ("try", 1) => Some(try_expression(arguments.next()?)),
        ("row", 1..) => {
            let named = arguments.enumerate().flat_map(|(at, value)| [text(&format!("field{at}")), value]);
            Some(call("named_struct", named.collect()))
        }
        ("all_match", 2) => Some(not(call("any_match", vec![arguments.next()?, negate_lambda(arguments.next()?)?]))),
        ("none_match", 2) => Some(not(call("any_match", vec![arguments.next()?, arguments.next()?]))),
        ("count_if", 1) => {
            function.filter = match function.filter.take() {
                Some(filter) => Some(Box::new(binary(*filter, BinaryOperator::And, arguments.next()?))),
                None => Some(Box::new(arguments.next()?)),
            };
            list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)];
            function.name = ObjectName::from(Ident::new("count"));
            None
        }
        ("max_by" | "min_by", 2) if function.over.is_none() => {
            let (value, by) = (arguments.next()?, arguments.next()?);
            // Ignores rows in which `by` is null. If there are no others, the result is null.
            let has_key = is_not_null(by.clone());
            function.filter = Some(match function.filter.take() {
                Some(filter) => Box::new(binary(*filter, BinaryOperator::And, has_key)),
                None => Box::new(has_key),
            });
            let options = OrderByOptions { asc: Some(name == "min_by"), nulls_first: Some(false) };
            list.args = vec![argument(value)];
            list.clauses.push(FunctionArgumentClause::OrderBy(vec![OrderByExpr {
                expr: call(COMPARABLE, vec![by]),
                options,
                with_fill: None,
            }]));
            function.name = ObjectName::from(Ident::new("first_value"));
            None
        }
        _ => None,
    }
    .filter(|_| is_plain_call(function))
}

/// `TRY(expr)`. A cast of a column or literal becomes `TRY_CAST`, which is cheaper than the function [`TRY`].
fn try_expression(expr: Expr) -> Expr {
    let is_simple = |expr: &Expr| {
        matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
            || matches!(expr, Expr::Function(function) if function.name.to_string() == CASTABLE && !has_calls(function))
    };
    match expr {
        Expr::Cast { kind: CastKind::Cast, expr, data_type, array, format } if is_simple(&expr) => {
            Expr::Cast { kind: CastKind::TryCast, expr, data_type, array, format }
        }
        other => call(TRY, vec![lambda("_", other)]),
    }
}

/// Whether the first argument of a function is neither a name nor a literal.
fn has_calls(function: &Function) -> bool {
    !matches!(first_argument(function), Some(Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_)))
}

/// Negates the result of a lambda function.
fn negate_lambda(function: Expr) -> Option<Expr> {
    match function {
        Expr::Lambda(LambdaFunction { params, body, syntax }) => {
            Some(Expr::Lambda(LambdaFunction { params, body: Box::new(not(*body)), syntax }))
        }
        _ => None,
    }
}

/// `a || b || …` as a balanced tree. Otherwise the tree would be as deep as there are arguments, and a call can have a
/// hundred thousand.
fn concat(arguments: &mut std::vec::IntoIter<Expr>) -> Option<Expr> {
    match arguments.len() {
        0 => None,
        1 => arguments.next(),
        count => {
            let mut left = arguments.by_ref().take(count.div_ceil(2)).collect::<Vec<_>>().into_iter();
            Some(binary(concat(&mut left)?, BinaryOperator::StringConcat, concat(arguments)?))
        }
    }
}

/// Whether the call has neither DISTINCT nor FILTER nor OVER, which another expression would lose.
fn is_plain_call(function: &Function) -> bool {
    let distinct = matches!(&function.args, FunctionArguments::List(list)
        if list.duplicate_treatment == Some(DuplicateTreatment::Distinct));
    !distinct && function.filter.is_none() && function.over.is_none()
}

#[cfg(test)]
mod tests {
    use crate::trino::rewrite::tests::rewritten;

    /// The nesting depth of parentheses in a text.
    fn depth(text: &str) -> usize {
        let (mut open, mut deepest) = (0_usize, 0);
        for c in text.chars() {
            match c {
                '(' => open += 1,
                ')' => open -= 1,
                _ => {}
            }
            deepest = deepest.max(open);
        }
        deepest
    }

    #[test]
    fn concat_with_many_arguments_must_be_a_balanced_tree() {
        let sql = format!("SELECT concat(0{})", ",1".repeat(100_000));
        let text = rewritten(&sql);
        assert!(depth(&text) <= 18, "{}", depth(&text));
        assert_eq!(text.matches("||").count(), 100_000);
    }

    #[test]
    fn functions_must_be_translated() {
        assert_eq!(rewritten("SELECT if(a, 1, 2)"), "SELECT CASE WHEN a THEN 1 ELSE 2 END");
        assert_eq!(rewritten("SELECT concat(a, 'x', b)"), "SELECT ((a) || ('x')) || (b)");
        assert_eq!(rewritten("SELECT count_if(a > 1)"), "SELECT count(*) FILTER (WHERE a > 1)");
        assert_eq!(
            rewritten("SELECT max_by(x, y)"),
            "SELECT first_value(x ORDER BY granary_comparable(y) DESC NULLS LAST) FILTER (WHERE (y) IS NOT NULL)"
        );
        assert_eq!(
            rewritten("SELECT min_by(x, y) FILTER (WHERE z)"),
            "SELECT first_value(x ORDER BY granary_comparable(y) ASC NULLS LAST) FILTER (WHERE (z) AND ((y) IS NOT NULL))"
        );
        assert_eq!(rewritten("SELECT try(cast(x AS int))"), "SELECT TRY_CAST(granary_castable(x, 'integer') AS INT)");
        assert_eq!(
            rewritten("SELECT try(cast(1 / x AS int))"),
            "SELECT granary_try(_ -> CAST(granary_castable(1 / x, 'integer') AS INT))"
        );
        assert_eq!(rewritten("SELECT all_match(a, x -> x > 1)"), "SELECT NOT (any_match(a, x -> NOT (x > 1)))");
        assert_eq!(rewritten("SELECT substring(a FROM 2)"), "SELECT granary_substr(a, 2)");
        assert_eq!(
            rewritten("SELECT cast(json_extract(a, '$.b') AS double)"),
            "SELECT CAST(json_extract_scalar(json_extract(a, '$.b'), '$') AS DOUBLE)"
        );
        assert_eq!(
            rewritten("SELECT cast(x AS timestamp)"),
            "SELECT CAST(granary_castable(x, 'timestamp') AS TIMESTAMP(6))"
        );
        assert_eq!(
            rewritten("SELECT timestamp '2020-01-01 00:00:00'"),
            "SELECT granary_timestamp('2020-01-01 00:00:00')"
        );
    }
}
