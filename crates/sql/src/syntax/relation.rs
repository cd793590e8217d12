//! The columns of the tables and subqueries of a statement, as far as they are known before it is planned.

use std::rc::Rc;

/// An output column of a SELECT.
#[derive(Debug, Clone)]
pub(crate) struct OutputColumn {
    /// The name for users.
    pub(crate) name: Option<String>,
    /// The name for DataFusion; `None` if DataFusion generates it.
    pub(crate) internal_name: Option<String>,
    /// Whether this is a column without an alias. Two of these with the same name are the same column.
    pub(crate) is_plain: bool,
    /// Whether `*` does not include the column.
    pub(crate) is_hidden: bool,
}

impl OutputColumn {
    pub(crate) fn column(name: &str) -> Self {
        let name = Some(name.to_owned());
        Self { internal_name: name.clone(), name, is_plain: true, is_hidden: false }
    }
}

/// The output columns of a query; `None` if they are not known.
pub(crate) type OutputColumns = Option<Rc<Vec<OutputColumn>>>;

/// A table or subquery in `FROM`.
pub(crate) struct Relation {
    pub(crate) qualifier: Option<String>,
    pub(crate) outputs: OutputColumns,
}
