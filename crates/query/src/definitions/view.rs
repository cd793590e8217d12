//! `CREATE FEATURE VIEW name AS SELECT keys, aggregates FROM source [WHERE condition] GROUP BY keys`.

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::Expr;

use granary_proto::convert::{feature_group_from_wire, type_to_wire, view_to_wire};
use granary_proto::v1;
use granary_types::composite_key::RECORD_KEY;
use granary_types::computed::{
    AGGREGATE_COUNT_MAX, Aggregate, COMPUTED_AT, Expression, Function, LAST_COUNT_MAX, Variable, WINDOW_SECONDS,
    WindowView,
};
use granary_types::feature_group::check_feature_name;
use granary_types::{CollectionType, Error, FeatureGroup, FeatureType};
use granary_windows::{CELL_BYTES_MAX, Layout};

use super::scope::{FindGroup, check, find_feature, typed};
use super::statement::Statement;
use super::text::Phrase;
use crate::expressions::Planner;

const EXAMPLE: &str = "sum(amount) OVER last ('1h', '7d') AS total";

struct ViewBuilder<'a> {
    planner: &'a Planner,
    source: Arc<FeatureGroup>,
    view: WindowView,
    features: Vec<v1::Feature>,
}

/// The view of a statement, without its options.
pub(super) fn parse(
    planner: &Planner,
    statement: &Statement<'_>,
    find_group: FindGroup<'_>,
) -> Result<FeatureGroup, Error> {
    let &Statement { whole, named, body: mut rest, .. } = statement;
    rest.expect("SELECT")?;
    let (items, from) = rest.split_once("FROM");
    let (from, group_by) = from
        .ok_or_else(|| items.error("expected FROM and a feature group after this list, whose parentheses must match"))?
        .split_once("GROUP BY");
    let group_by = group_by.ok_or_else(|| from.error("expected GROUP BY and the key of the view after this"))?;
    for clause in ["HAVING", "ORDER BY", "LIMIT", "WITH ROLLUP", "WITH CUBE"] {
        if let (keys, Some(rest)) = group_by.split_once(clause)
            && keys.split(",").iter().all(|key| key.expression().is_ok())
        {
            return Err(
                rest.error(format!("a view has one row for each key: remove {clause}, or filter events with WHERE"))
            );
        }
    }
    let (from, condition) = from.split_once("WHERE");
    let source = find_source(from, find_group)?;
    let (sql, source_name) = (whole.sql().to_owned(), source.name.clone());
    let view = WindowView {
        sql,
        source: source.id,
        source_name,
        keys: Vec::new(),
        arguments: Vec::new(),
        aggregates: Vec::new(),
    };
    let mut builder = ViewBuilder { planner, source, view, features: Vec::new() };

    let (aggregates, keys): (Vec<_>, Vec<_>) = items.split(",").into_iter().partition(|item| is_aggregate(*item));
    if aggregates.is_empty() {
        return Err(items.error(format!(
            "a view needs an aggregate, such as {EXAMPLE}; for any other query, write EVERY before AS"
        )));
    }
    builder.add_keys(&keys, group_by.split(","), condition)?;
    aggregates.into_iter().try_for_each(|item| builder.add_aggregates(item))?;
    builder.finish(statement.name.clone()).map_err(|error| named.locate(error))
}

fn find_source(from: Phrase<'_>, find_group: FindGroup<'_>) -> Result<Arc<FeatureGroup>, Error> {
    let mut rest = from;
    let name = rest.name()?;
    rest.expect_end("WHERE or GROUP BY: a view reads one feature group, and a name with hyphens needs double quotes")?;
    let source = find_group(&name).map_err(|error| from.locate(error))?;
    source.check_not_view("the source of a view").map_err(|error| from.locate(error))?;
    if source.offline.is_none() {
        return Err(
            from.error(format!("feature group {name:?} has no offline store, which a view needs for its history"))
        );
    }
    Ok(source)
}

fn is_aggregate(mut item: Phrase<'_>) -> bool {
    item.split_once("OVER").1.is_some()
        || (item.name().is_ok_and(|name| Function::named(&name).is_some()) && item.eat("("))
}

impl ViewBuilder<'_> {
    fn expression(&self, phrase: Phrase<'_>) -> Result<Expression, Error> {
        let source = &self.source.name;
        check(self.planner, phrase, &mut |table, name| match table {
            Some(table) if !table.eq_ignore_ascii_case(source) => {
                Err(Error::invalid(format!("the view reads only {source:?}")))
            }
            _ => Ok(Variable::of(source, find_feature(&self.source, name)?)),
        })
    }

    /// `value` where a condition holds, and else null.
    fn filtered(&self, value: Expression, condition: Option<Phrase<'_>>) -> Result<Expression, Error> {
        let Some(phrase) = condition else { return Ok(value) };
        let condition = self.expression(phrase)?;
        if (condition.kind, condition.collection) != (FeatureType::Boolean, None) {
            return Err(phrase.error("expected a condition, such as status = 'declined'"));
        }
        let sql = format!("CASE WHEN {} THEN {} END", condition.sql, value.sql);
        typed(self.planner, sql, [condition.variables, value.variables].concat()).map_err(|error| phrase.locate(error))
    }

    fn add_feature(
        &mut self,
        place: Phrase<'_>,
        name: String,
        (kind, collection): (FeatureType, Option<CollectionType>),
    ) -> Result<(), Error> {
        check_feature_name(&name).map_err(|error| place.locate(error))?;
        if self
            .features
            .iter()
            .map(|it| it.name.as_str())
            .chain([COMPUTED_AT])
            .any(|other| other.eq_ignore_ascii_case(&name))
        {
            return Err(place.error(format!("the view has two features called {name:?}: choose another name with AS")));
        }
        self.features.push(v1::Feature { name, ..type_to_wire(kind, collection) });
        Ok(())
    }

    /// `GROUP BY` must name each key: by its name, its expression, or its number.
    fn add_keys(
        &mut self,
        keys: &[Phrase<'_>],
        mut group_by: Vec<Phrase<'_>>,
        condition: Option<Phrase<'_>>,
    ) -> Result<(), Error> {
        group_by.iter().try_for_each(|entry| entry.expression().map(drop))?;
        for (item, number) in keys.iter().zip(1..) {
            let (phrase, alias) = item.split_once("AS");
            let (parsed, key) = (phrase.expression()?, self.expression(phrase)?);
            let name = match (alias, &parsed) {
                (Some(alias), _) => alias.only_name()?,
                (None, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => key.variables[0].name.clone(),
                (None, _) => return Err(phrase.error("a key that is an expression needs a name: add AS and the name")),
            };
            let names_key = |entry: &Phrase<'_>| {
                entry.only_name().is_ok_and(|it| it.eq_ignore_ascii_case(&name))
                    || entry.sql().parse() == Ok(number)
                    || entry.expression().as_ref() == Ok(&parsed)
            };
            let missing = || phrase.error(format!("add {name:?} to GROUP BY, or aggregate it as in {EXAMPLE}"));
            group_by.remove(group_by.iter().position(names_key).ok_or_else(missing)?);
            if !matches!((key.kind, key.collection), (FeatureType::String | FeatureType::Integral, None)) {
                return Err(phrase.error(
                    "a key is a String or an Integral: convert it with CAST(... AS varchar) or CAST(... AS bigint)",
                ));
            }
            self.add_feature(*item, name, (key.kind, None))?;
            self.view.keys.push(self.filtered(key, condition)?);
        }
        group_by.first().map_or(Ok(()), |surplus| Err(surplus.error("add this key to the list after SELECT")))
    }

    /// `function(argument) [FILTER (WHERE condition)] [FOR category IN (values)] OVER last (windows) AS name`.
    fn add_aggregates(&mut self, item: Phrase<'_>) -> Result<(), Error> {
        let mut rest = item;
        let (function, argument) = self.call(&mut rest)?;
        let mut condition = rest.eat("FILTER").then(|| rest.parenthesized()).transpose()?;
        condition.as_mut().map_or(Ok(()), |condition| condition.expect("WHERE"))?;
        let argument = self.filtered(argument, condition)?;
        function.result_type(&argument).map_err(|error| item.locate(error))?;
        let arguments =
            if rest.eat("FOR") { self.by_category(&argument, &mut rest)? } else { vec![(String::new(), argument)] };
        if !rest.eat("OVER last") {
            return Err(rest.error(format!("expected OVER last and the windows, as in {EXAMPLE}")));
        }
        let windows = rest.parenthesized()?;
        if !rest.eat("AS") {
            return Err(rest.error("expected AS and a name; a feature service can compute further with the aggregate"));
        }
        for (infix, argument) in arguments {
            self.add_windows((rest, &(rest.only_name()? + &infix)), function, argument, windows)?;
        }
        Ok(())
    }

    /// Takes `category IN (value [AS name], ...)`. Returns for each value its part of the features' names, and the
    /// argument in the events with that value.
    fn by_category(&self, argument: &Expression, rest: &mut Phrase<'_>) -> Result<Vec<(String, Expression)>, Error> {
        let (category, list) = rest.split_once("IN");
        *rest =
            list.ok_or_else(|| category.error("expected IN and a list, as in FOR status IN ('paid', 'declined')"))?;
        let (category, values) = (self.expression(category)?, rest.parenthesized()?.split(","));
        let of_value = |item: Phrase<'_>| {
            let (value, alias) = item.split_once("AS");
            let name = alias.map_or_else(|| Ok(value.sql().trim_matches('\'').to_owned()), Phrase::only_name)?;
            if !self.expression(value)?.variables.is_empty() {
                return Err(value.error("expected a constant, such as 'declined' or 404"));
            }
            if check_feature_name(&format!("n_{name}")).is_err() {
                return Err(value.error("this value cannot be part of a feature's name: add AS and a name"));
            }
            let sql = format!("CASE WHEN ({}) = ({}) THEN {} END", category.sql, value.sql(), argument.sql);
            let filtered = typed(self.planner, sql, [&category.variables[..], &argument.variables].concat());
            Ok((format!("_{name}"), filtered.map_err(|error| value.locate(error))?))
        };
        // One more than fits, which is then refused.
        values.into_iter().take(AGGREGATE_COUNT_MAX + 1).map(of_value).collect()
    }

    /// Adds a feature for each window. `place` is where the statement names them.
    fn add_windows(
        &mut self,
        (place, name): (Phrase<'_>, &str),
        function: Function,
        argument: Expression,
        windows: Phrase<'_>,
    ) -> Result<(), Error> {
        let kind = function.result_type(&argument)?;
        let known =
            self.view.arguments.iter().position(|known| *known == argument).unwrap_or(self.view.arguments.len());
        self.view.arguments.extend((known == self.view.arguments.len()).then_some(argument));
        for window in windows.split(",") {
            let (window_seconds, suffix) = (window.duration()?, window.string()?);
            if !WINDOW_SECONDS.contains(&window_seconds) {
                return Err(window.error("a window is from '1m' to '90d' long"));
            }
            if self.view.aggregates.len() == AGGREGATE_COUNT_MAX {
                return Err(window.error(format!("a view has at most {AGGREGATE_COUNT_MAX} features: split it")));
            }
            self.add_feature(place, format!("{name}_{suffix}"), kind)?;
            self.view.aggregates.push(Aggregate { function, argument: known, window_seconds });
        }
        Ok(())
    }

    fn call(&self, rest: &mut Phrase<'_>) -> Result<(Function, Expression), Error> {
        let (start, function) = (*rest, rest.name().ok().and_then(|name| Function::named(&name)));
        let unknown =
            || start.error(format!("expected one of the aggregates {}", Function::ALL.map(Function::name).join(", ")));
        let (function, (mut argument, count)) = (function.ok_or_else(unknown)?, rest.parenthesized()?.split_once(","));
        if argument.eat("DISTINCT") {
            return Err(
                start.error("a view has no DISTINCT: write approx_distinct(x), which is exact up to 128 values")
            );
        }
        if argument.split_once("ORDER BY").1.is_some() {
            return Err(start.error("the events of a window are ordered by their event times: remove ORDER BY"));
        }
        let function = match (function, count) {
            (_, None) => function,
            (Function::Last(_), Some(count)) => {
                let number = count.sql().parse().ok().filter(|number| (1..=LAST_COUNT_MAX).contains(number));
                Function::Last(Some(
                    number.ok_or_else(|| count.error(format!("expected a count from 1 to {LAST_COUNT_MAX}")))?,
                ))
            }
            (_, Some(surplus)) => return Err(surplus.error(format!("{} takes one argument", function.name()))),
        };
        let counts_all = function == Function::Count && argument.sql() == "*";
        Ok((
            function,
            if counts_all { typed(self.planner, "true".to_owned(), Vec::new())? } else { self.expression(argument)? },
        ))
    }

    fn finish(self, name: String) -> Result<FeatureGroup, Error> {
        let Self { view, mut features, .. } = self;
        let bytes = Layout::of(&view).full_cell_bytes();
        if bytes > CELL_BYTES_MAX {
            return Err(Error::invalid(format!(
                "a busy entity would have too much state: use fewer windows or values for approx_distinct and last, or \
                 split the view: bytes={bytes} limit={CELL_BYTES_MAX}"
            )));
        }
        let generated = |name: &str, kind| v1::Feature { name: name.to_owned(), ..type_to_wire(kind, None) };
        let mut key_features: Vec<_> = features[..view.keys.len()].iter().map(|key| key.name.clone()).collect();
        let record_identifier_feature =
            if key_features.len() == 1 { key_features.remove(0) } else { RECORD_KEY.to_owned() };
        features.extend((!key_features.is_empty()).then(|| generated(RECORD_KEY, FeatureType::String)));
        features.push(generated(COMPUTED_AT, FeatureType::Timestamp));
        feature_group_from_wire(&v1::FeatureGroup {
            name,
            features,
            record_identifier_feature,
            key_features,
            event_time_feature: COMPUTED_AT.to_owned(),
            // Granary sets the time, so it is not among the features of `view.*`.
            uses_write_time: true,
            online: Some(v1::OnlineConfig::default()),
            view: Some(view_to_wire(&view)),
            ..v1::FeatureGroup::default()
        })
    }
}
