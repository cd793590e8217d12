//! Conversions of expressions and window views.

use granary_types::computed::{Aggregate, Expression, Function, Variable, WindowView};
use granary_types::feature_type::{parse_type_name, type_name};
use granary_types::{Error, FeatureGroupId, FeatureOrdinal};

use crate::v1 as wire;

/// An expression as a message.
pub fn expression_to_wire(expression: &Expression) -> wire::Expression {
    let variable = |it: &Variable| wire::ExpressionVariable {
        table: it.table.clone(),
        name: it.name.clone(),
        ordinal: it.ordinal.0.into(),
        type_name: type_name(it.kind, it.collection),
    };
    let Expression { sql, variables, kind, collection } = expression;
    wire::Expression {
        sql: sql.clone(),
        variables: variables.iter().map(variable).collect(),
        type_name: type_name(*kind, *collection),
    }
}

/// An expression from a message.
///
/// # Errors
/// `Invalid` for an unknown type, or an ordinal that is out of range.
pub fn expression_from_wire(expression: &wire::Expression) -> Result<Expression, Error> {
    let type_of = |name: &str| parse_type_name(name).ok_or_else(|| Error::invalid(format!("unknown type {name:?}")));
    let variable = |it: &wire::ExpressionVariable| {
        let (kind, collection) = type_of(&it.type_name)?;
        let ordinal =
            it.ordinal.try_into().map_err(|_| Error::invalid("the ordinal of a feature must fit in 16 bits"))?;
        Ok(Variable {
            table: it.table.clone(),
            name: it.name.clone(),
            ordinal: FeatureOrdinal(ordinal),
            kind,
            collection,
        })
    };
    let variables = expression.variables.iter().map(variable).collect::<Result<_, Error>>()?;
    let (kind, collection) = type_of(&expression.type_name)?;
    Ok(Expression { sql: expression.sql.clone(), variables, kind, collection })
}

/// The definition of a view as a message.
pub fn view_to_wire(view: &WindowView) -> wire::WindowView {
    let aggregate = |&Aggregate { function, argument, window_seconds }: &Aggregate| wire::WindowAggregate {
        function: function.name().to_owned(),
        argument: argument as u32,
        window_seconds,
        count: if let Function::Last(Some(count)) = function { count.into() } else { 0 },
    };
    wire::WindowView {
        sql: view.sql.clone(),
        source: view.source_name.clone(),
        source_id: view.source.0,
        keys: view.keys.iter().map(expression_to_wire).collect(),
        arguments: view.arguments.iter().map(expression_to_wire).collect(),
        aggregates: view.aggregates.iter().map(aggregate).collect(),
    }
}

/// The definition of a view from a message.
///
/// # Errors
/// `Invalid` for an unknown function, and as [`WindowView::check`].
pub fn view_from_wire(view: &wire::WindowView) -> Result<WindowView, Error> {
    let aggregate = |it: &wire::WindowAggregate| {
        let function = match (Function::named(&it.function), u8::try_from(it.count)) {
            (Some(function), Ok(0)) => function,
            (Some(Function::Last(_)), Ok(count)) => Function::Last(Some(count)),
            _ => return Err(Error::invalid(format!("unknown aggregate function {:?}", it.function))),
        };
        Ok(Aggregate { function, argument: it.argument as usize, window_seconds: it.window_seconds })
    };
    let parsed = WindowView {
        sql: view.sql.clone(),
        source: FeatureGroupId(view.source_id),
        source_name: view.source.clone(),
        keys: view.keys.iter().map(expression_from_wire).collect::<Result<_, _>>()?,
        arguments: view.arguments.iter().map(expression_from_wire).collect::<Result<_, _>>()?,
        aggregates: view.aggregates.iter().map(aggregate).collect::<Result<_, _>>()?,
    };
    parsed.check().map(|()| parsed)
}
