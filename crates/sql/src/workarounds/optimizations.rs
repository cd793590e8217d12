//! Switches off the optimizations of DataFusion 55 that change answers, and a check that refuses valid queries.

use datafusion::common::config::ConfigOptions;

pub(super) fn switch_off(options: &mut ConfigOptions) {
    // `min(x), max(x)` is wrong if the first file has no column x (https://github.com/apache/datafusion/issues/25147).
    options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    // Below a limit, a window over another window would get too few of the following rows.
    options.optimizer.enable_window_limits = false;
    // `SELECT * FROM (… ORDER BY x) LIMIT 3` would return any three rows.
    options.sql_parser.enable_subquery_sort_elimination = false;
    // The check fails for a key such as `x IS FALSE`, which only the physical plan takes for nullable.
    options.execution.skip_physical_aggregate_schema_check = true;
}
