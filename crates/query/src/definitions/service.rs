//! `CREATE FEATURE SERVICE name [(inputs)] AS SELECT features [FROM group [AS role] [KEY (keys)] [LOOK BACK duration],
//! ...]`.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::Expr;

use granary_proto::convert::{expression_to_wire, type_to_wire};
use granary_proto::internal::DefineService;
use granary_proto::v1::value::Kind;
use granary_proto::{signature, v1};
use granary_types::computed::{COMPUTED_AT, REQUEST, REQUEST_TIME, Variable};
use granary_types::feature_group::check_feature_name;
use granary_types::{Error, Feature, FeatureGroup, FeatureGroupId, FeatureOrdinal, FeatureType};

use super::scope::{FindGroup, check, find_feature};
use super::statement::{Declaration, Statement};
use super::text::Phrase;
use crate::expressions::Planner;

/// The most request inputs, and the most expressions.
const COUNT_MAX: usize = 500;

/// The place of each feature in its group's statement. `group.*` follows it, so that the same files give a model the same
/// columns in every store, in whatever order the features were added.
pub(super) type FeatureOrder = HashMap<(FeatureGroupId, FeatureOrdinal), usize>;

struct ServiceBuilder<'a> {
    order: &'a FeatureOrder,
    planner: &'a Planner,
    find_group: FindGroup<'a>,
    /// The cut-off, and then the request inputs.
    request: Vec<Feature>,
    tables: Vec<Table>,
    /// The name of each feature that a model gets.
    names: Vec<String>,
    computed: Vec<v1::ComputedFeature>,
}

/// One use of a feature group.
struct Table {
    /// The role, or else the group's name.
    name: String,
    group: Arc<FeatureGroup>,
    selection: v1::FeatureSelection,
    /// The features that expressions read.
    inputs: Vec<String>,
}

/// The service of a statement, without its options.
pub(super) fn parse(
    planner: &Planner,
    statement: &Statement<'_>,
    find_group: FindGroup<'_>,
    order: &FeatureOrder,
) -> Result<DefineService, Error> {
    let &Statement { whole, body: mut rest, .. } = statement;
    let request = vec![Feature::new(FeatureOrdinal(0), REQUEST_TIME, FeatureType::Timestamp)];
    let mut builder = ServiceBuilder {
        order,
        planner,
        find_group,
        request,
        tables: Vec::new(),
        names: Vec::new(),
        computed: Vec::new(),
    };
    statement.declarations()?.0.into_iter().try_for_each(|input| builder.add_input(input))?;
    rest.expect("SELECT")?;
    let (items, from) = rest.split_once("FROM");
    let from = from.map(|from| from.split(",")).unwrap_or_default();
    from.iter().try_for_each(|table| builder.declare_table(*table))?;
    items.split(",").into_iter().try_for_each(|item| builder.add_item(item))?;
    let service = builder.finish(statement.name.clone(), whole.sql());
    match service.selections.iter().position(|selection| selection.feature_names.is_empty()) {
        Some(unused) => Err(from.get(unused).unwrap_or(&items).error("no feature of this group is used: leave it out")),
        None if service.selections.is_empty() => {
            Err(items.error("a feature service needs a feature of a group or of a view"))
        }
        None => Ok(service),
    }
}

impl ServiceBuilder<'_> {
    fn add_input(&mut self, Declaration { place, feature, .. }: Declaration<'_>) -> Result<(), Error> {
        if feature.name.eq_ignore_ascii_case(REQUEST_TIME) {
            return Err(place.error(format!("request.{} exists already: choose another name", feature.name)));
        }
        if self.request.len() > COUNT_MAX {
            return Err(place.error(format!("a feature service has at most {COUNT_MAX} request inputs")));
        }
        self.request.push(feature);
        Ok(())
    }

    fn declare_table(&mut self, phrase: Phrase<'_>) -> Result<(), Error> {
        let (mut rest, look_back) = phrase.split_once("LOOK BACK");
        let (group, mut selection) = (rest.name()?, v1::FeatureSelection::default());
        if rest.eat("AS") {
            selection.role = rest.name()?;
        }
        if rest.eat("KEY") {
            selection.keys = rest
                .parenthesized()?
                .split(",")
                .into_iter()
                .map(Phrase::only_name)
                .collect::<Result<Vec<_>, _>>()?
                .join("+");
        }
        rest.expect_end("AS, KEY, LOOK BACK or a comma: a feature service has no JOIN and no WHERE")?;
        selection.look_back_seconds = look_back.map(Phrase::duration).transpose()?.unwrap_or(0);
        self.add_table(&group, selection).map(drop).map_err(|error| phrase.locate(error))
    }

    fn add_table(&mut self, group: &str, selection: v1::FeatureSelection) -> Result<usize, Error> {
        let group = (self.find_group)(group)?;
        let name = if selection.role.is_empty() { group.name.clone() } else { selection.role.clone() };
        if self
            .tables
            .iter()
            .map(|table| table.name.as_str())
            .chain([REQUEST])
            .any(|other| other.eq_ignore_ascii_case(&name))
        {
            return Err(Error::invalid(format!("the name {name:?} is taken: give the group a role with AS")));
        }
        let selection = v1::FeatureSelection { feature_group: group.reference(), ..selection };
        self.tables.push(Table { name, group, selection, inputs: Vec::new() });
        Ok(self.tables.len() - 1)
    }

    /// The index of a table. A group that is not after `FROM` is added at its first use.
    fn table(&mut self, name: &str) -> Result<usize, Error> {
        let is_version =
            |table: &Table| table.selection.role.is_empty() && table.selection.feature_group.eq_ignore_ascii_case(name);
        let known = self.tables.iter().position(|table| table.name.eq_ignore_ascii_case(name) || is_version(table));
        known.map_or_else(|| self.add_table(name, v1::FeatureSelection::default()), Ok)
    }

    fn add_item(&mut self, item: Phrase<'_>) -> Result<(), Error> {
        let mut rest = item;
        if let Ok(table) = rest.name()
            && rest.eat(". *")
        {
            rest.expect_end("a comma")?;
            return self.select_all(&table).map_err(|error| item.locate(error));
        }
        let (phrase, alias) = item.split_once("AS");
        let (phrase, default) = phrase.split_once("DEFAULT");
        if phrase.sql() == "*" {
            return Err(phrase.error("name the group, as in users.*"));
        }
        let (parsed, mut alias) = (phrase.expression()?, alias.map(Phrase::only_name).transpose()?);
        if let Expr::CompoundIdentifier(parts) = parsed
            && let [table, name] = &parts[..]
        {
            if !table.value.eq_ignore_ascii_case(REQUEST) {
                let output = v1::FeatureOutput {
                    alias: alias.unwrap_or_default(),
                    default_value: default.map(literal).transpose()?,
                    position: 0,
                };
                return self.select(&table.value, &name.value, output).map_err(|error| item.locate(error));
            }
            alias.get_or_insert_with(|| name.value.clone());
        }
        if let Some(default) = default {
            return Err(default.error("only a stored feature has a DEFAULT: write coalesce(expression, value)"));
        }
        let expression = check(self.planner, phrase, &mut |table, name| self.variable(table, name))?;
        let name = alias.ok_or_else(|| phrase.error("an expression needs a name: add AS and the name"))?;
        let is_input = |input: &Feature| input.name.eq_ignore_ascii_case(&name);
        let is_passed_on = phrase.sql().replace(['"', ' '], "").eq_ignore_ascii_case(&format!("{REQUEST}.{name}"));
        if name.eq_ignore_ascii_case(COMPUTED_AT) || (self.request[1..].iter().any(is_input) && !is_passed_on) {
            return Err(item.error(format!("the name {name:?} is taken: choose another name with AS")));
        }
        if self.computed.len() == COUNT_MAX {
            return Err(item.error(format!("a feature service has at most {COUNT_MAX} expressions")));
        }
        let position =
            check_feature_name(&name).and_then(|()| self.add_name(&name)).map_err(|error| item.locate(error))?;
        self.computed.push(v1::ComputedFeature { name, expression: Some(expression_to_wire(&expression)), position });
        Ok(())
    }

    fn select_all(&mut self, table: &str) -> Result<(), Error> {
        let index = self.table(table)?;
        let group = Arc::clone(&self.tables[index].group);
        let mut features: Vec<_> = group.value_features().collect();
        features.sort_by_key(|it| self.order.get(&(group.id, it.ordinal)).unwrap_or(&usize::MAX));
        features.into_iter().try_for_each(|it| self.select(table, &it.name, v1::FeatureOutput::default()))
    }

    fn select(&mut self, table: &str, feature: &str, mut output: v1::FeatureOutput) -> Result<(), Error> {
        let index = self.table(table)?;
        let Table { group, selection, .. } = &self.tables[index];
        let feature = find_feature(group, feature)?.name.clone();
        if selection.feature_names.contains(&feature) {
            return Err(Error::invalid(format!("{table}.{feature} is selected twice")));
        }
        output.position = match signature::given_name(&feature, &selection.role, Some(&output)) {
            Some(name) => self.add_name(&name)?,
            // Equal names of different groups get their groups as prefixes, as in every read.
            None => {
                let prefixed = format!("{}__{feature}", group.name);
                let is_computed = self.computed.iter().any(|it| it.name.eq_ignore_ascii_case(&feature));
                self.add_name(&feature)
                    .or_else(|taken| if is_computed { Err(taken) } else { self.add_name(&prefixed) })?
            }
        };
        self.tables[index].selection.feature_names.push(feature);
        self.tables[index].selection.outputs.push(output);
        Ok(())
    }

    /// Returns the position of the next feature.
    fn add_name(&mut self, name: &str) -> Result<u32, Error> {
        if self.names.iter().any(|other| other.eq_ignore_ascii_case(name)) {
            return Err(Error::invalid(format!("two features would be called {name:?}: choose another name with AS")));
        }
        self.names.push(name.to_owned());
        Ok(self.names.len() as u32 - 1)
    }

    fn variable(&mut self, table: Option<&str>, name: &str) -> Result<Variable, Error> {
        let unqualified = || {
            format!(
                "write {name:?} with its group, as in users.{name} or request.{name}; the name of another expression cannot be used"
            )
        };
        let table = table.ok_or_else(|| Error::invalid(unqualified()))?;
        if table.eq_ignore_ascii_case(REQUEST) {
            let input = self.request.iter().find(|input| input.name.eq_ignore_ascii_case(name));
            let undeclared =
                || format!("declare the request input after the name of the service, as in ({name} Fractional)");
            return input.map(|input| Variable::of(REQUEST, input)).ok_or_else(|| Error::invalid(undeclared()));
        }
        let index = self.table(table)?;
        let Table { name: table, group, inputs, .. } = &mut self.tables[index];
        let variable = Variable::of(table, find_feature(group, name)?);
        inputs.push(variable.name.clone());
        Ok(variable)
    }

    /// Selects the features that only expressions read after all others, with aliases, so that they change no other
    /// name.
    fn finish(self, name: String, sql: &str) -> DefineService {
        let output_count = self.names.len() as u32;
        let mut position = output_count;
        let complete = |Table { mut selection, inputs, .. }| {
            for input in inputs {
                if !selection.feature_names.contains(&input) {
                    selection.feature_names.push(input);
                    selection.outputs.push(v1::FeatureOutput {
                        position,
                        alias: format!("expression-input-{position}"),
                        default_value: None,
                    });
                    position += 1;
                }
            }
            selection
        };
        let input = |it: &Feature| v1::Feature { name: it.name.clone(), ..type_to_wire(it.kind, it.collection) };
        let request_inputs = self.request[1..].iter().map(input).collect();
        let statement = v1::ServiceStatement {
            sql: sql.to_owned(),
            request_inputs,
            computed_features: self.computed,
            output_count,
        };
        DefineService { name, selections: self.tables.into_iter().map(complete).collect(), statement: Some(statement) }
    }
}

/// The value after `DEFAULT`. The catalog checks that the value fits its feature.
fn literal(phrase: Phrase<'_>) -> Result<v1::Value, Error> {
    let scalar = |phrase: Phrase<'_>| {
        let word = phrase.sql().to_lowercase();
        let number = word.parse().map(Kind::Integral).or_else(|_| word.parse().map(Kind::Fractional)).ok();
        let kind = number.or(word.parse().map(Kind::Boolean).ok()).or_else(|| phrase.string().map(Kind::Text).ok());
        kind.ok_or_else(|| phrase.error("expected a number, a text, true, false, or a list such as [0, 0]"))
    };
    let mut rest = phrase;
    if !rest.eat("[") {
        return Ok(v1::Value { kind: Some(scalar(phrase)?) });
    }
    let (list, after) = rest.split_once("]");
    after.ok_or_else(|| phrase.error("this bracket is not closed"))?.expect_end("AS or a comma")?;
    let text = |item: Phrase<'_>| scalar(item).map(|_| item.string().unwrap_or_else(|_| item.sql().to_lowercase()));
    let texts = list.items().into_iter().map(text).collect::<Result<_, _>>()?;
    Ok(v1::Value { kind: Some(Kind::List(v1::TextList { texts })) })
}
