//! `||`, `=` and `arrays_overlap` of arrays, with Trino's rules for nulls.
//!
//! DataFusion takes a null array for an empty array, and two null elements for equal.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, ListArray};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field};
use datafusion::common::DFSchema;
use datafusion::common::utils::list_ndims;
use datafusion::error::Result;
use datafusion::functions_nested::expr_fn::make_array;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, ExprSchemable, ScalarUDF, not};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::arrays::{ListSelection, as_list, common_type, comparator, element_of, ranges};
use super::udf::{function, strict_cast, unsupported_types};
use crate::Dialect;

/// Plans `||` of arrays, and in Trino's dialect also `=` and `<>`.
#[derive(Debug)]
pub(crate) struct ArrayPlanner(pub(crate) Dialect);

impl ExprPlanner for ArrayPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{Eq, NotEq, StringConcat};
        if !(expr.op == StringConcat || (self.0 == Dialect::Trino && matches!(expr.op, Eq | NotEq))) {
            return Ok(PlannerResult::Original(expr));
        }
        // The result of an operator is no array here, and determining the types of long chains would be slow.
        let kind = |side: &Expr| (!matches!(side, Expr::BinaryExpr(_))).then(|| side.get_type(schema).ok())?;
        let kinds = [kind(&expr.left), kind(&expr.right)];
        let depth = |kind: &Option<DataType>| kind.as_ref().map_or(0, list_ndims);
        let deepest = depth(&kinds[0]).max(depth(&kinds[1]));
        if deepest == 0 {
            return Ok(PlannerResult::Original(expr));
        }
        let RawBinaryExpr { op, left, right } = expr;
        if op != StringConcat {
            let equal = function("granary_arrays_equal", &[2], |_, types| boolean("=", types), equal);
            let equal = equal.call(vec![left, right]);
            return Ok(PlannerResult::Planned(if op == Eq { equal } else { not(equal) }));
        }
        let arrays = [left, right].into_iter().zip(kinds).map(|(side, kind)| {
            let is_element = depth(&kind) < deepest && kind != Some(DataType::Null);
            if is_element { make_array(vec![side]) } else { side }
        });
        let joined = function("granary_concat_arrays", &[2], |_, types| array_type("||", types), join);
        Ok(PlannerResult::Planned(joined.call(arrays.collect())))
    }
}

/// Null if no elements are equal, but one of them is null.
pub(super) fn arrays_overlap() -> Arc<ScalarUDF> {
    function("arrays_overlap", &[2], boolean, overlap)
}

/// The type to which both arrays are converted.
fn array_type(function: &str, types: &[DataType]) -> Result<DataType> {
    let element = |kind: &DataType| element_of(kind).or(kind.is_null().then_some(kind)).cloned();
    let common = element(&types[0]).zip(element(&types[1])).and_then(|(left, right)| common_type(&left, &right));
    let common = common.ok_or_else(|| unsupported_types(function, types))?;
    Ok(DataType::List(Arc::new(Field::new_list_field(common, true))))
}

fn boolean(function: &str, types: &[DataType]) -> Result<DataType> {
    array_type(function, types).map(|_| DataType::Boolean)
}

fn of_common_type(arguments: &[ArrayRef]) -> Result<(ListArray, ListArray)> {
    let kind = array_type("arrays", &[arguments[0].data_type().clone(), arguments[1].data_type().clone()])?;
    Ok((as_list(&strict_cast(&arguments[0], &kind)?)?, as_list(&strict_cast(&arguments[1], &kind)?)?))
}

/// For each row, the indexes of the elements on both sides. `None` if one of the arrays is null.
fn rows<'a>(left: &'a ListArray, right: &'a ListArray) -> impl Iterator<Item = Option<[Range<usize>; 2]>> + 'a {
    let sides = ranges(left.offsets()).zip(ranges(right.offsets())).enumerate();
    sides.map(|(row, (a, b))| (left.is_valid(row) && right.is_valid(row)).then_some([a.0..a.1, b.0..b.1]))
}

fn join(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (left, right) = of_common_type(arguments)?;
    let mut selection = ListSelection::default();
    for row in rows(&left, &right) {
        match row {
            Some([first, second]) => selection.add(first.chain(second.map(|at| at + left.values().len()))),
            None => selection.add_null(),
        }
    }
    selection.take_from(&concat(&[left.values(), right.values()])?)
}

/// Compares an element of `left` with an element of `right`, by their indexes. `None` if that depends on a null.
type Equality = Box<dyn Fn(usize, usize) -> Option<bool>>;

fn equality(left: &ArrayRef, right: &ArrayRef) -> Result<Equality> {
    let both_valid = {
        let nulls = [left.logical_nulls(), right.logical_nulls()];
        move |a, b| nulls.iter().zip([a, b]).all(|(nulls, at)| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(at)))
    };
    if element_of(left.data_type()).is_none() {
        let compare = comparator(left, right)?;
        return Ok(Box::new(move |a, b| both_valid(a, b).then(|| compare(a, b) == Ordering::Equal)));
    }
    let (left, right) = (as_list(left)?, as_list(right)?);
    let elements = equality(left.values(), right.values())?;
    let [left, right] = [left, right].map(|lists| ranges(lists.offsets()).map(|it| it.0..it.1).collect::<Vec<_>>());
    Ok(Box::new(move |a, b| {
        both_valid(a, b).then_some(())?;
        let differ = left[a].clone().zip(right[b].clone()).map(|(a, b)| elements(a, b).map(|equal| !equal));
        if left[a].len() == right[b].len() { any(differ).map(|differ| !differ) } else { Some(false) }
    }))
}

/// `OR` of three-valued logic.
fn any(values: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for value in values {
        match value {
            Some(true) => return value,
            Some(false) => {}
            None => result = None,
        }
    }
    result
}

fn equal(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (left, right) = of_common_type(arguments)?;
    let (rows, equality) = (left.len(), equality(&(Arc::new(left) as ArrayRef), &(Arc::new(right) as ArrayRef))?);
    Ok(Arc::new((0..rows).map(|row| equality(row, row)).collect::<BooleanArray>()))
}

fn overlap(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (left, right) = of_common_type(arguments)?;
    let equality = &equality(left.values(), right.values())?;
    let overlap =
        |[first, second]: [Range<usize>; 2]| any(first.flat_map(|a| second.clone().map(move |b| equality(a, b))));
    Ok(Arc::new(rows(&left, &right).map(|row| row.and_then(overlap)).collect::<BooleanArray>()))
}
