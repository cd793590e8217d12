//! A type-erased pointer, which shortens the build of this crate.
//!
//! The compiler proves for each `async` function of a trait that its future is `Send`. For DataFusion's session state,
//! with its nested plans and expressions, each proof took seconds, which was half of the build. So these functions hold
//! the state as a [`TypeErased`], and only await futures that are boxed by other functions.

use std::any::{Any, type_name};
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

/// A shared `T` whose type the compiler does not look into. Cheap to clone.
pub(crate) struct TypeErased<T> {
    value: Arc<dyn Any + Send + Sync>,
    of: PhantomData<fn() -> T>,
}

impl<T: Send + Sync + 'static> TypeErased<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Arc::new(value), of: PhantomData }
    }
}

impl<T: 'static> Deref for TypeErased<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.downcast_ref().expect("the value has this type")
    }
}

impl<T> Clone for TypeErased<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), of: PhantomData }
    }
}

impl<T> fmt::Debug for TypeErased<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(type_name::<T>())
    }
}

/// Implements `TableProvider::scan` by a method `plan_scan` with the same parameters, which returns a boxed future.
///
/// `async_trait` gives a function bounds on its lifetimes, and under bounds the compiler repeats the proof for the filters, which
/// takes five seconds. For functions without bounds it makes the proof once.
macro_rules! scan_by_plan_scan {
    () => {
        fn scan<'table, 'state, 'projection, 'filters, 'future>(
            &'table self,
            state: &'state dyn Session,
            projection: Option<&'projection Vec<usize>>,
            filters: &'filters [Expr],
            limit: Option<usize>,
        ) -> BoxFuture<'future, Result<Arc<dyn ExecutionPlan>>>
        where
            'table: 'future,
            'state: 'future,
            'projection: 'future,
            'filters: 'future,
        {
            self.plan_scan(state, projection, filters, limit)
        }
    };
}
pub(crate) use scan_by_plan_scan;
