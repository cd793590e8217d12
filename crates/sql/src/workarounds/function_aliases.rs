//! Registers functions under their own names again after a session was copied.
//!
//! The session builder of DataFusion 55 copies the functions in random order, so that the alias of one function can replace
//! another function: in half of the sessions `element_at` was `map_extract`, which takes no arrays.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/23697>.

use std::sync::Arc;

use datafusion::execution::FunctionRegistry;
use datafusion::execution::session_state::SessionState;

/// Gives `state`, which is a copy of `template`, the functions that `template` has under their own names.
pub fn restore_names(state: &mut SessionState, template: &SessionState) {
    for (name, function) in template.scalar_functions() {
        let is_same = state.scalar_functions().get(name).is_some_and(|registered| Arc::ptr_eq(registered, function));
        if function.name() == name && !is_same {
            state.register_udf(Arc::clone(function)).expect("a session accepts functions");
        }
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::session_state::SessionStateBuilder;

    use super::*;
    use crate::limits::values::budget::ValueLimits;
    use crate::state;

    #[test]
    fn aliases_must_not_replace_functions() {
        let mut is_needed = false;
        for _ in 0..64 {
            let native = SessionStateBuilder::new().with_default_features().build();
            let template = state::trino(&native, &ValueLimits::of_features());
            let has_all = |state: &SessionState| {
                let mut functions = template.scalar_functions().iter().filter(|(name, one)| one.name() == *name);
                functions.all(|(name, function)| Arc::ptr_eq(&state.scalar_functions()[name], function))
            };
            let mut state = SessionStateBuilder::new_from_existing(template.clone()).build();
            is_needed |= !has_all(&state);
            restore_names(&mut state, &template);
            assert!(has_all(&state));
        }
        assert!(is_needed, "DataFusion keeps the names of functions now: remove this workaround");
    }
}
