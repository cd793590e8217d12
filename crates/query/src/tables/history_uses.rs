//! The groups and features that a query reads. They count as used when the query starts, and not when it is only planned.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, JoinConstraint, JoinOperator, Select, SelectItem,
    TableFactor,
};
use granary_auth::Caller;
use granary_proto::v1::PrincipalUsage;
use granary_quotas::GroupUse;
use granary_sql::syntax::visitor::{Rewriter, rewrite_statement};
use granary_types::{FeatureGroup, FeatureGroupId};

/// What a session has planned and not counted yet.
#[derive(Debug, Default)]
pub(crate) struct HistoryUses {
    /// Each group, and whether it is read as `$raw`, which shows whole events.
    tables: BTreeMap<FeatureGroupId, (Arc<FeatureGroup>, bool)>,
    /// In lower case. Names are compared without their tables, so a feature may count as read that was not, but never the reverse.
    names: HashSet<String>,
    /// Whether a statement can read a column without naming it.
    has_wildcard: bool,
    joins: Vec<Join>,
}

/// The join of one group.
#[derive(Debug)]
pub(crate) struct Join {
    pub(crate) group: FeatureGroupId,
    /// The name and the version.
    pub(crate) service: Option<(String, u32)>,
    /// `None` if no feature was named.
    pub(crate) features: Option<Vec<u32>>,
}

impl HistoryUses {
    pub(crate) fn add_table(&mut self, group: &Arc<FeatureGroup>, is_raw: bool) {
        self.tables.entry(group.id).or_insert_with(|| (Arc::clone(group), is_raw)).1 &= is_raw;
    }

    pub(crate) fn add_join(&mut self, join: Join) {
        self.joins.push(join);
    }

    /// Adds the names in a statement as its caller wrote it. A plan would also have the columns that Granary's own queries pass on.
    pub(crate) fn add_statement(&mut self, statement: &mut Statement) {
        let _ = rewrite_statement(statement, self);
    }

    pub(crate) fn count(self, caller: &Caller) {
        let Some(meter) = caller.usage_meter() else { return };
        for (group, is_raw) in self.tables.values() {
            let named =
                group.schema.features().iter().filter(|it| !is_raw && self.names.contains(&it.name.to_lowercase()));
            let named: Vec<u32> = named.map(|feature| feature.ordinal.0.into()).collect();
            let used = GroupUse::without_features(group.id, PrincipalUsage::QUERY, 1);
            meter.count_use(GroupUse { features: Some(&named), ..used });
            if self.has_wildcard || *is_raw {
                meter.count_use(GroupUse { features: None, count: 0, ..used });
            }
        }
        for Join { group, service, features } in &self.joins {
            let service = service.as_ref().map(|(name, version)| (name.as_str(), *version));
            let (group, kind, features) = (*group, PrincipalUsage::JOIN, features.as_deref());
            meter.count_use(GroupUse { group, kind, service, count: 1, features });
        }
    }
}

impl Rewriter for HistoryUses {
    fn enter_expression(&mut self, expression: &mut Expr) {
        match expression {
            Expr::Identifier(name) => _ = self.names.insert(name.value.to_lowercase()),
            Expr::CompoundIdentifier(path) => self.names.extend(path.iter().map(|name| name.value.to_lowercase())),
            Expr::Function(call) if !call.name.to_string().eq_ignore_ascii_case("count") => {
                let is_wildcard = |it: &FunctionArg| matches!(it, FunctionArg::Unnamed(it) if !matches!(it, FunctionArgExpr::Expr(_)));
                self.has_wildcard |=
                    matches!(&call.args, FunctionArguments::List(list) if list.args.iter().any(is_wildcard));
            }
            _ => {}
        }
    }

    fn enter_select(&mut self, select: &mut Select) {
        let is_wildcard =
            |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
        self.has_wildcard |= select.projection.is_empty() || select.projection.iter().any(is_wildcard);
        for join in select.from.iter().flat_map(|table| &table.joins) {
            self.add_join_columns(&join.join_operator);
        }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        match table {
            TableFactor::Table { alias: Some(alias), args: None, .. } => self.has_wildcard |= !alias.columns.is_empty(),
            TableFactor::NestedJoin { table_with_joins, .. } => {
                table_with_joins.joins.iter().for_each(|join| self.add_join_columns(&join.join_operator));
            }
            _ => {}
        }
    }
}

impl HistoryUses {
    fn add_join_columns(&mut self, join: &JoinOperator) {
        use JoinOperator::{
            Anti, FullOuter, Inner, Left, LeftAnti, LeftOuter, LeftSemi, Right, RightAnti, RightOuter, RightSemi, Semi,
        };
        let (JoinOperator::Join(on)
        | Inner(on)
        | Left(on)
        | LeftOuter(on)
        | Right(on)
        | RightOuter(on)
        | FullOuter(on)
        | Semi(on)
        | LeftSemi(on)
        | RightSemi(on)
        | Anti(on)
        | LeftAnti(on)
        | RightAnti(on)) = join
        else {
            return;
        };
        match on {
            JoinConstraint::Using(columns) => {
                let names = columns.iter().flat_map(|name| &name.0).filter_map(|part| part.as_ident());
                self.names.extend(names.map(|name| name.value.to_lowercase()));
            }
            JoinConstraint::Natural => self.has_wildcard = true,
            JoinConstraint::On(_) | JoinConstraint::None => {}
        }
    }
}
