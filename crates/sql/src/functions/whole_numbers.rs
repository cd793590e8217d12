//! `floor`, `ceil` and `truncate` of integers, which are integers in Trino and doubles in DataFusion.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::error::Result;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// DataFusion's functions that are wrapped in [`KeepIntegers`].
pub(crate) const FUNCTIONS: [&str; 3] = ["floor", "ceil", "trunc"];

/// Calls another function, unless the only argument is an integer.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeepIntegers {
    function: Arc<ScalarUDF>,
    signature: Signature,
}

impl KeepIntegers {
    pub(crate) fn new(function: Arc<ScalarUDF>) -> Self {
        Self { function, signature: Signature::user_defined(Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for KeepIntegers {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        if matches!(arguments, [kind] if kind.is_integer()) {
            return Ok(arguments.to_vec());
        }
        let fields: Vec<FieldRef> = arguments.iter().map(|kind| Arc::new(Field::new("", kind.clone(), true))).collect();
        Ok(fields_with_udf(&fields, self.function.as_ref())?.iter().map(|field| field.data_type().clone()).collect())
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.function.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        match args.arg_fields {
            [field] if field.data_type().is_integer() => Ok(Arc::clone(field)),
            _ => self.function.return_field_from_args(args),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.as_slice() {
            [value] if value.data_type().is_integer() => Ok(value.clone()),
            _ => self.function.invoke_with_args(args),
        }
    }
}
