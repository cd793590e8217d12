//! Operations on a feature group, each with all that it needs. Requests and `granary access explain` share this table.

use granary_types::Error;

use crate::action::Action;

/// What an operation needs of the features of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FeatureRule {
    /// Only rights on the features that a request names.
    Named,
    /// It removes whole records, so every feature must be writable.
    Removal,
    /// It writes whole rows, so no feature may be protected.
    WholeRows,
}

/// Something that a caller does to a feature group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub(crate) action: Action,
    /// On the group, or on the cluster.
    pub(crate) other_actions: &'static [Action],
    pub(crate) features: FeatureRule,
}

impl Operation {
    /// A query of the group's history.
    pub const SQL: Self = Self::of(Action::ReadHistory);
    /// A load, or any other write of whole rows into the history.
    pub const LOAD: Self = Self::of(Action::WriteHistory);
    /// A revert.
    pub const REVERT: Self =
        Self { other_actions: &[Action::ReadHistory, Action::PutRecord, Action::DeleteRecord], ..Self::LOAD };
    /// The operations that have no action of their name.
    pub const NAMED: [(&str, Self); 6] = [
        ("Sql", Self::SQL),
        ("Load", Self::LOAD),
        ("Merge", Self::plain(Action::WriteHistory)),
        ("Revert", Self::REVERT),
        ("Optimize", Self::plain(Action::WriteHistory)),
        ("Vacuum", Self::plain(Action::PurgeRecord)),
    ];

    /// The operation that an action is named after.
    pub const fn of(action: Action) -> Self {
        let plain = Self::plain(action);
        match action {
            Action::BatchWriteRecord | Action::UpdateRecord => Self { other_actions: &[Action::PutRecord], ..plain },
            Action::ReadHistory => Self { other_actions: &[Action::RunQuery], ..plain },
            Action::WriteHistory => Self { features: FeatureRule::WholeRows, ..plain },
            Action::DeleteRecord | Action::PurgeRecord | Action::DeleteFeatureGroup | Action::DropFeatureGroup => {
                Self { features: FeatureRule::Removal, ..plain }
            }
            _ => plain,
        }
    }

    const fn plain(action: Action) -> Self {
        Self { action, other_actions: &[], features: FeatureRule::Named }
    }

    /// Finds an operation by its name, or by that of its action.
    ///
    /// # Errors
    /// `Invalid`, with similar names.
    pub fn find(name: &str) -> Result<Self, Error> {
        let named = Self::NAMED.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, it)| it);
        named.or_else(|| Action::find(name).map(Self::of)).ok_or_else(|| Action::unknown(name))
    }

    /// The action that the audit log and the policies know it by.
    pub fn action(self) -> Action {
        self.action
    }
}
