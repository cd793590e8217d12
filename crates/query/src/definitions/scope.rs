//! Finds the variables of an expression in a definition, and its type.

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::Ident;
use granary_types::computed::{Expression, Variable};
use granary_types::{Error, Feature, FeatureGroup};

use super::text::Phrase;
use crate::expressions::{Planner, visit_names};

/// Finds a feature group by its name or its reference, without regard to case.
pub(super) type FindGroup<'a> = &'a dyn Fn(&str) -> Result<Arc<FeatureGroup>, Error>;

/// Finds a variable by its table, if the name has one, and its name.
type Resolve<'a> = &'a mut dyn FnMut(Option<&str>, &str) -> Result<Variable, Error>;

/// Parses and types an expression.
pub(super) fn check(planner: &Planner, phrase: Phrase<'_>, resolve: Resolve<'_>) -> Result<Expression, Error> {
    let mut variables = Vec::new();
    visit_names(&mut phrase.expression()?, &mut |parts: &[Ident]| {
        let variable = match parts {
            [name] => resolve(None, &name.value),
            [table, name] => resolve(Some(&table.value), &name.value),
            _ => Err(Error::invalid("a name has at most two parts, as in users.age")),
        };
        variables.push(variable.map_err(|error| phrase.locate_at(parts[0].span.start, error)));
        None
    });
    typed(planner, phrase.sql().to_owned(), variables.into_iter().collect::<Result<_, _>>()?)
        .map_err(|error| phrase.locate(error))
}

/// `variables` may have repeats.
pub(super) fn typed(planner: &Planner, sql: String, mut variables: Vec<Variable>) -> Result<Expression, Error> {
    let mut seen = std::collections::HashSet::new();
    variables.retain(|variable| seen.insert(variable.clone()));
    let (kind, collection) = planner.plan(&sql, &variables)?.result;
    Ok(Expression { sql, variables, kind, collection })
}

/// Finds a feature without regard to case.
pub(super) fn find_feature<'a>(group: &'a FeatureGroup, name: &str) -> Result<&'a Feature, Error> {
    group
        .schema
        .features()
        .iter()
        .find(|feature| feature.name.eq_ignore_ascii_case(name))
        .ok_or_else(|| group.unknown_feature(name))
}
