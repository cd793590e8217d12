//! Replaces the names of windows by their definitions.
//!
//! DataFusion 55 ignores the name in `OVER (w ORDER BY t)` and in `WINDOW v AS (w ORDER BY t)`, so the window has no
//! partitions. It also finds no window that is named in `QUALIFY` or `ORDER BY`.

use std::collections::HashMap;

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, NamedWindowDefinition, NamedWindowExpr, Query, Select, SetExpr, WindowSpec, WindowType,
};

use crate::syntax::ast::folded;
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// # Errors
/// For a window that is not defined, is defined twice, or changes what it inherits.
pub(super) fn resolve(statement: &mut Statement) -> Result<()> {
    let mut rewriter = NamedWindows { scopes: Vec::new(), error: None };
    let _ = rewrite_statement(statement, &mut rewriter);
    rewriter.error.map_or(Ok(()), |message| Err(DataFusionError::Plan(message)))
}

type Windows = HashMap<String, WindowSpec>;

struct NamedWindows {
    /// The windows of the enclosing queries and SELECTs, the innermost last.
    scopes: Vec<Windows>,
    /// The first error.
    error: Option<String>,
}

impl NamedWindows {
    fn enter(&mut self, definitions: &[NamedWindowDefinition]) {
        let windows = define(definitions).unwrap_or_else(|message| {
            self.error.get_or_insert(message);
            Windows::new()
        });
        self.scopes.push(windows);
    }
}

impl Rewriter for NamedWindows {
    /// The `ORDER BY` of a query can use the windows of its SELECT.
    fn enter_query(&mut self, query: &mut Query) {
        match query.body.as_ref() {
            SetExpr::Select(select) => self.enter(&select.named_window),
            _ => self.enter(&[]),
        }
    }

    fn leave_query(&mut self, _: &mut Query) {
        self.scopes.pop();
    }

    fn enter_select(&mut self, select: &mut Select) {
        self.enter(&std::mem::take(&mut select.named_window));
    }

    fn leave_select(&mut self, _: &mut Select) {
        self.scopes.pop();
    }

    fn enter_expression(&mut self, expression: &mut Expr) {
        let (Expr::Function(call), Some(windows)) = (expression, self.scopes.last()) else { return };
        let resolved = match &call.over {
            Some(WindowType::NamedWindow(name)) => find(windows, name),
            Some(WindowType::WindowSpec(window)) if window.window_name.is_some() => inherit(windows, window),
            _ => return,
        };
        match resolved {
            Ok(window) => call.over = Some(WindowType::WindowSpec(window)),
            Err(message) => _ = self.error.get_or_insert(message),
        }
    }
}

/// A definition can use the definitions before it.
fn define(definitions: &[NamedWindowDefinition]) -> Result<Windows, String> {
    let mut windows = Windows::new();
    for NamedWindowDefinition(name, definition) in definitions {
        let window = match definition {
            NamedWindowExpr::NamedWindow(other) => find(&windows, other)?,
            NamedWindowExpr::WindowSpec(window) => inherit(&windows, window)?,
        };
        if windows.insert(folded(name), window).is_some() {
            return Err(format!("window {name} is defined twice"));
        }
    }
    Ok(windows)
}

fn find(windows: &Windows, name: &Ident) -> Result<WindowSpec, String> {
    windows.get(&folded(name)).cloned().ok_or_else(|| format!("window {name} is not defined"))
}

/// Adds to a window what it inherits, by the rules of the SQL standard.
fn inherit(windows: &Windows, window: &WindowSpec) -> Result<WindowSpec, String> {
    let Some(name) = &window.window_name else { return Ok(window.clone()) };
    let mut base = find(windows, name)?;
    let (has_order, has_frame) = (!window.order_by.is_empty(), window.window_frame.is_some());
    let clause = if !window.partition_by.is_empty() {
        "PARTITION BY"
    } else if has_order && !base.order_by.is_empty() {
        "ORDER BY"
    } else if (has_order || has_frame) && base.window_frame.is_some() {
        "frame"
    } else {
        base.order_by.extend(window.order_by.iter().cloned());
        base.window_frame = base.window_frame.or_else(|| window.window_frame.clone());
        return Ok(base);
    };
    Err(format!("a window that is based on {name} cannot change its {clause}: write the whole window"))
}
