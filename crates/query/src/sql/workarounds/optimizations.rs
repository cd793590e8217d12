//! Switches off the optimizations of DataFusion 55 that change answers.

use datafusion::common::config::ConfigOptions;

pub(super) fn switch_off(options: &mut ConfigOptions) {
    // `min(x), max(x)` is wrong if the first file has no column x (https://github.com/apache/datafusion/issues/25147).
    options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
}
