//! Translates expressions other than function calls, where DataFusion and Trino differ.
//!
//! * Casts: Trino rounds where DataFusion truncates, and refuses some that DataFusion accepts
//!   ([`crate::functions::casts`]).
//! * `LIKE`: a backslash is an escape character only in DataFusion.
//! * `x[i]`: Trino fails if there is no such element, DataFusion returns null.
//! * `extract`: becomes a call of the function for the field, such as `year(x)`.
//! * `trim`, `ltrim` and `rtrim`: Trino removes all white space, DataFusion only spaces.
//! * `AT TIME ZONE`: becomes a call of `at_timezone`, which refuses other zones than UTC.

use datafusion::sql::sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, CastKind, DataType, ExactNumberInfo, Expr, Function, FunctionArguments, Subscript,
    TimezoneInfo, UnaryOperator, Value, ValueWithSpan,
};

use crate::functions::arithmetic::rewrite_negation;
use crate::functions::arrays::SUBSCRIPT;
use crate::functions::casts::{CASTABLE, JOINABLE, VARCHAR, WHOLE_ARRAY};
use crate::functions::dates::ROUND_TIME;
use crate::functions::json::JSON_INTEGER;
use crate::syntax::ast::{argument, call, first_argument, lambda, null, number, text};

/// The parameter of a lambda that casts the elements of an array.
const ELEMENT: &str = "granary_element";
/// What Java takes for white space.
const WHITE_SPACE: &str = " \t\n\x0b\x0c\r\x1c\x1d\x1e\x1f\u{1680}\u{2000}\u{2001}\u{2002}\u{2003}\u{2004}\u{2005}\u{2006}\
                           \u{2008}\u{2009}\u{200a}\u{2028}\u{2029}\u{205f}\u{3000}";

/// Changes the arguments of calls that would otherwise have the results of the native dialect: `ltrim` and `rtrim` without
/// characters remove all white space, and `array_join` formats its elements as a cast does.
pub(super) fn rewrite_arguments(function: &mut Function) {
    let name = function.name.to_string().to_lowercase();
    let array = (name == "array_join").then(|| first_argument(function)).flatten();
    let FunctionArguments::List(list) = &mut function.args else { return };
    if let Some(array) = array {
        list.args[0] = argument(call(JOINABLE, vec![array]));
    } else if list.args.len() == 1 && ["ltrim", "rtrim"].contains(&name.as_str()) {
        list.args.push(argument(text(WHITE_SPACE)));
    }
}

/// Translates an expression.
pub(crate) fn rewrite(expr: &mut Expr) {
    match expr {
        Expr::Cast { data_type: DataType::Timestamp(Some(digits @ ..6), _), .. } => {
            let digits = number(&digits.to_string());
            cast(expr);
            *expr = call(ROUND_TIME, vec![std::mem::replace(expr, null()), digits]);
        }
        Expr::Cast {
            data_type: DataType::Array(ArrayElemTypeDef::Parenthesis(element) | ArrayElemTypeDef::AngleBracket(element)),
            expr: array,
            kind,
            ..
        } if matches!(**element, DataType::Timestamp(Some(_), _) | DataType::Varchar(Some(_))) => {
            if *kind == CastKind::TryCast
                && matches!(**element, DataType::Timestamp(_, zone) if zone == TimezoneInfo::None)
            {
                let times = Box::new(DataType::Timestamp(Some(6), TimezoneInfo::None));
                let value = Box::new(call(WHOLE_ARRAY, vec![std::mem::replace(array.as_mut(), null())]));
                let data_type = DataType::Array(ArrayElemTypeDef::AngleBracket(times));
                **array = Expr::Cast { kind: CastKind::TryCast, expr: value, data_type, array: false, format: None };
            }
            let (value, data_type) = (Box::new(Expr::Identifier(ELEMENT.into())), DataType::clone(element));
            let mut cast = Expr::Cast { kind: kind.clone(), expr: value, data_type, array: false, format: None };
            rewrite(&mut cast);
            *expr = call("array_transform", vec![std::mem::replace(array.as_mut(), null()), lambda(ELEMENT, cast)]);
        }
        Expr::Cast { kind: CastKind::TryCast, data_type: DataType::Array(_), .. } => {
            cast(expr);
            if let Expr::Cast { expr: value, .. } = expr {
                **value = call(WHOLE_ARRAY, vec![std::mem::replace(value.as_mut(), null())]);
            }
        }
        Expr::Cast { .. } => cast(expr),
        Expr::UnaryOp { op: UnaryOperator::Minus, .. } => rewrite_negation(expr),
        Expr::Extract { field, expr: time, .. } => {
            let function = field.to_string().to_lowercase();
            *expr = call(&function, vec![std::mem::replace(time.as_mut(), null())]);
        }
        Expr::AtTimeZone { timestamp, time_zone } => {
            let arguments = [timestamp, time_zone].map(|argument| std::mem::replace(argument.as_mut(), null()));
            *expr = call("at_timezone", arguments.into());
        }
        Expr::Trim { trim_what: what @ None, trim_characters: None, .. } => *what = Some(Box::new(text(WHITE_SPACE))),
        Expr::Like { pattern, escape_char, .. } => like(pattern, escape_char),
        Expr::CompoundFieldAccess { .. } => subscripts(expr),
        _ => {}
    }
}

fn cast(expr: &mut Expr) {
    let Expr::Cast { kind, expr: value, data_type, .. } = expr else { return };
    if !matches!(data_type, DataType::Array(_)) {
        cast_json(value, data_type);
    }
    if let Some(length) = varchar(data_type) {
        let value = std::mem::replace(value.as_mut(), null());
        let length = length.map(|length| number(&length.to_string()));
        *expr = call(VARCHAR, [Some(value), length].into_iter().flatten().collect());
        return;
    }
    let target = match data_type {
        // DataFusion's default is nanoseconds, which end in the year 2262. Microseconds can have all event times.
        DataType::Timestamp(precision, _) => {
            *precision = Some(6);
            "timestamp"
        }
        DataType::Decimal(digits @ ExactNumberInfo::None) => {
            return *digits = ExactNumberInfo::PrecisionAndScale(38, 0);
        }
        DataType::Char(_) | DataType::Character(_) => "char",
        DataType::Date => "date",
        DataType::Time(..) => "time",
        DataType::Array(ArrayElemTypeDef::Parenthesis(element) | ArrayElemTypeDef::AngleBracket(element)) => {
            match element {
                element if is_integer(element) => "integer",
                element if varchar(element).is_some() => "array(varchar)",
                _ => return,
            }
        }
        kind if is_integer(kind) => "integer",
        _ => return,
    };
    // Text literals need no conversion before the cast.
    let is_text = matches!(value.as_ref(), Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(_), .. }));
    if (!is_text || target == "char") && matches!(kind, CastKind::Cast | CastKind::TryCast) {
        let inner = std::mem::replace(value.as_mut(), null());
        **value = call(CASTABLE, vec![inner, text(target)]);
    }
}

fn is_integer(kind: &DataType) -> bool {
    use DataType::{BigInt, Int, Integer, SmallInt, TinyInt};
    matches!(kind, TinyInt(_) | SmallInt(_) | Int(_) | Integer(_) | BigInt(_))
}

/// `None` if the type is not `varchar`. Otherwise its length, if it has one.
fn varchar(kind: &DataType) -> Option<Option<u64>> {
    use datafusion::sql::sqlparser::ast::CharacterLength::IntegerLength;
    match kind {
        DataType::Varchar(Some(IntegerLength { length, .. })) => Some(Some(*length)),
        DataType::Varchar(None) | DataType::Text | DataType::String(None) => Some(None),
        _ => None,
    }
}

/// Trino casts the value inside of a JSON document. Here JSON is text, so `json_extract_scalar` must return the value.
fn cast_json(cast: &mut Expr, to: &DataType) {
    let is_json = |name: &str| ["json_extract", "json_parse"].iter().any(|json| name.eq_ignore_ascii_case(json));
    if matches!(cast, Expr::Function(function) if is_json(&function.name.to_string())) {
        let extract = if is_integer(to) { JSON_INTEGER } else { "json_extract_scalar" };
        *cast = call(extract, vec![std::mem::replace(cast, null()), text("$")]);
    }
}

/// DataFusion's only escape character is the backslash, which has no special meaning in Trino. So this escapes
/// backslashes, and replaces Trino's escape character by a backslash.
fn like(pattern: &mut Expr, escape: &mut Option<ValueWithSpan>) {
    let escape_char = match escape {
        None => None,
        Some(ValueWithSpan { value: Value::SingleQuotedString(escape), .. }) if escape.chars().count() == 1 => {
            escape.chars().next()
        }
        Some(_) => return,
    };
    match pattern {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => {
            if let Some(escaped) = with_backslashes(text, escape_char) {
                *text = escaped;
                *escape = None;
            }
        }
        other if escape_char.is_none() => {
            let pattern = std::mem::replace(other, null());
            *other = call("replace", vec![pattern, text("\\"), text("\\\\")]);
        }
        _ => {}
    }
}

/// Replaces the escape character of a pattern by backslashes. `None` if it is used before a character that needs no
/// escape.
fn with_backslashes(pattern: &str, escape: Option<char>) -> Option<String> {
    let mut out = String::with_capacity(pattern.len());
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        let literal = if Some(c) == escape {
            let escaped = chars.next()?;
            (matches!(escaped, '%' | '_') || Some(escaped) == escape).then_some(escaped)?
        } else if c == '\\' {
            c
        } else {
            out.push(c);
            continue;
        };
        out.push('\\');
        out.push(literal);
    }
    Some(out)
}

/// Replaces `x[i]` by a function that fails if there is no such element.
fn subscripts(expr: &mut Expr) {
    let Expr::CompoundFieldAccess { root, access_chain } = expr else { return };
    let all = access_chain.iter().all(|access| matches!(access, AccessExpr::Subscript(Subscript::Index { .. })));
    if !all {
        return;
    }
    let root = std::mem::replace(root.as_mut(), null());
    *expr = std::mem::take(access_chain).into_iter().fold(root, |of, access| match access {
        AccessExpr::Subscript(Subscript::Index { index }) => call(SUBSCRIPT, vec![of, index]),
        _ => of,
    });
}
