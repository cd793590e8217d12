//! A function that does the work of a cast. Equal calls are equal, so it can be a key of grouping sets.

use std::fmt;
use std::hash::{Hash, Hasher};

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::cancellation::check_cancelled;

/// Converts values to a type.
pub(crate) type Run = fn(&ArrayRef, &DataType) -> Result<ArrayRef>;

/// A call that converts `value` to the type `to`, in place of a cast. Each `run` needs a name of its own.
pub(crate) fn convert(name: &'static str, value: Expr, to: DataType, run: Run) -> Expr {
    call(name, value, to, run, false)
}

/// The same as the value of a cast that stays. The call has the name of `value`, so that the cast keeps its name.
pub(crate) fn prepare(name: &'static str, value: Expr, to: DataType, run: Run) -> Expr {
    call(name, value, to, run, true)
}

fn call(name: &'static str, value: Expr, to: DataType, run: Run, keeps_name: bool) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(Conversion { name, to, run, keeps_name, signature }).call(vec![value])
}

struct Conversion {
    name: &'static str,
    to: DataType,
    run: Run,
    keeps_name: bool,
    signature: Signature,
}

impl fmt::Debug for Conversion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.name, self.to)
    }
}

impl PartialEq for Conversion {
    fn eq(&self, other: &Self) -> bool {
        (self.name, &self.to) == (other.name, &other.to)
    }
}

impl Eq for Conversion {}

impl Hash for Conversion {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.name, &self.to).hash(state);
    }
}

impl ScalarUDFImpl for Conversion {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        let value = arguments[0].schema_name();
        Ok(if self.keeps_name { value.to_string() } else { format!("{}({value}, {})", self.name, self.to) })
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        check_cancelled().map(|()| self.to.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match &args.args[0] {
            ColumnarValue::Array(values) => (self.run)(values, &self.to).map(ColumnarValue::Array),
            ColumnarValue::Scalar(value) => {
                ScalarValue::try_from_array(&(self.run)(&value.to_array()?, &self.to)?, 0).map(ColumnarValue::Scalar)
            }
        }
    }
}
