//! The statements `CREATE FEATURE VIEW` and `CREATE FEATURE SERVICE` (`docs/reference/definitions.md`).
//!
//! `text` splits a statement at its keywords and commas, `scope` checks its expressions, and `view` and `service` make
//! the command for the catalog. Expressions are stored as they were written.

mod scope;
mod service;
mod text;
mod view;

use std::sync::Arc;

use granary_expressions::{Created, Engine, FindGroup, MayCreate, Program};
use granary_proto::convert::feature_group_to_wire;
use granary_proto::internal::Define;
use granary_types::computed::Expression;
use granary_types::{Error, FeatureGroup};

use self::text::{Phrase, Text};
use crate::expressions::{Planner, SqlProgram};

const TEXT_BYTES_MAX: usize = 256 << 10;
const STATEMENTS_MAX: usize = 100;

/// Parses definitions and evaluates expressions with the scalar functions of Granary's SQL, for routers, nodes and the
/// Rust client.
#[derive(Debug, Default)]
pub struct SqlEngine(Planner);

impl Engine for SqlEngine {
    fn parse_definitions(
        &self,
        sql: &str,
        find_group: FindGroup<'_>,
        may_create: MayCreate<'_>,
    ) -> Result<Define, Error> {
        if sql.len() > TEXT_BYTES_MAX {
            return Err(Error::invalid(format!(
                "definitions have at most {TEXT_BYTES_MAX} bytes: bytes={}",
                sql.len()
            )));
        }
        let text = Text::new(sql)?;
        let statements: Vec<_> = text.all().split(";").into_iter().filter(|statement| !statement.is_empty()).collect();
        if !(1..=STATEMENTS_MAX).contains(&statements.len()) {
            return Err(Error::invalid(format!("give 1 to {STATEMENTS_MAX} statements: count={}", statements.len())));
        }
        let (mut views, mut define) = (Vec::<Arc<FeatureGroup>>::new(), Define::default());
        for whole in statements {
            let find = |name: &str| {
                views.iter().find(|it| it.name.eq_ignore_ascii_case(name)).cloned().map_or_else(|| find_group(name), Ok)
            };
            let mut rest = whole;
            rest.expect("CREATE")?;
            let replaces = rest.eat("OR REPLACE");
            if rest.eat("FEATURE SERVICE") {
                may_create(Created::Service(&first_name(rest)?))?;
                let service = service::parse(&self.0, whole, rest, &find)?;
                if define.services.iter().any(|other| other.name == service.name) {
                    return Err(rest.error("the feature service is defined twice"));
                }
                define.services.push(granary_proto::internal::DefineService { replaces, ..service });
            } else if !rest.eat("FEATURE VIEW") {
                return Err(rest.error("expected FEATURE VIEW or FEATURE SERVICE"));
            } else if replaces {
                return Err(whole.error("a view cannot be replaced: give the new definition a new name"));
            } else {
                may_create(Created::View(&first_name(rest)?))?;
                views.push(Arc::new(view::parse(&self.0, whole, rest, &find)?));
            }
        }
        Ok(Define { views: views.iter().map(|view| feature_group_to_wire(view)).collect(), ..define })
    }

    fn compile(&self, expressions: &[Expression]) -> Result<Box<dyn Program>, Error> {
        Ok(Box::new(SqlProgram::compile(&self.0, expressions)?))
    }
}

fn first_name(mut phrase: Phrase<'_>) -> Result<String, Error> {
    phrase.name()
}
