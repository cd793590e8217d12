//! The memory budget for computed values.
//!
//! Each call in a plan is charged for the largest batch of results that it has returned, until the plan is dropped. The budget
//! is not part of the memory pool: a sort fills that pool before it spills, and the expressions below the sort must go on.
//!
//! A refusal is `ResourcesExhausted`, which `TRY` does not turn into null. Unless other queries are its cause, it is final.

use std::hash::{Hash, Hasher};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};

use datafusion::error::{DataFusionError, Result};

use crate::errors::NEVER_FITS;

/// The least memory that the limits are derived from. It also applies where there is no `query.memory_limit`.
const MEMORY_BYTES_MIN: usize = 64 << 20;

/// The limits of computed values. Clones share the budget of the process.
#[derive(Debug, Clone)]
pub struct ValueLimits {
    memory_bytes: usize,
    partitions: usize,
    /// What all plans are charged. `None` if each call has a fixed share instead.
    charged: Option<Arc<AtomicUsize>>,
}

impl ValueLimits {
    /// The limits of queries that share `memory_bytes`, and compute `partitions` batches at a time.
    pub fn of_queries(memory_bytes: usize, partitions: usize) -> Self {
        Self {
            memory_bytes: memory_bytes.max(MEMORY_BYTES_MIN),
            partitions: partitions.max(1),
            charged: Some(Arc::default()),
        }
    }

    /// The limits of the constants in a statement that is only planned.
    pub fn of_constants() -> Self {
        Self::of_queries(MEMORY_BYTES_MIN, 1)
    }

    /// The limits of computed features. Online and offline must agree, so whether a single row is refused depends neither
    /// on the configuration nor on other rows.
    pub fn of_features() -> Self {
        Self { memory_bytes: MEMORY_BYTES_MIN, partitions: 1, charged: None }
    }

    /// A budget for the calls in one plan.
    pub(crate) fn budget(&self) -> Arc<Budget> {
        let (charged, calls, refusal) = (AtomicUsize::new(0), AtomicUsize::new(0), OnceLock::new());
        Arc::new(Budget {
            limits: self.clone(),
            charged,
            calls,
            is_denied: AtomicBool::new(false),
            refusal,
            steps_refusal: OnceLock::new(),
        })
    }
}

/// What the calls in one plan are charged.
#[derive(Debug)]
pub(crate) struct Budget {
    limits: ValueLimits,
    charged: AtomicUsize,
    calls: AtomicUsize,
    /// Whether the plan has grown while all plans together had used up their budget.
    is_denied: AtomicBool,
    refusal: OnceLock<String>,
    steps_refusal: OnceLock<String>,
}

impl Budget {
    pub(super) fn account(self: &Arc<Self>) -> Account {
        self.calls.fetch_add(1, Relaxed);
        Account { budget: Arc::clone(self), peak: Arc::default() }
    }

    /// Fails with the first refusal. DataFusion ignores errors while it folds constants.
    pub(super) fn check_no_refusal(&self) -> Result<()> {
        if let Some(message) = self.steps_refusal.get() {
            return Err(DataFusionError::Execution(message.clone()));
        }
        self.refusal.get().map_or(Ok(()), |message| Err(DataFusionError::ResourcesExhausted(message.clone())))
    }

    fn batch_bytes_max(&self) -> usize {
        match self.limits.charged {
            Some(_) => self.limits.memory_bytes / 4,
            None => self.limits.memory_bytes / self.calls.load(Relaxed).max(4),
        }
    }

    fn check_total(&self, function: &str) -> Result<()> {
        self.check(
            "the computed values of the query are",
            function,
            self.charged.load(Relaxed),
            self.batch_bytes_max(),
        )?;
        if self.is_denied.load(Relaxed) {
            let message = "the computed values of all queries are too large for query.memory_limit, try again later";
            return Err(DataFusionError::ResourcesExhausted(message.to_owned()));
        }
        Ok(())
    }

    fn check(&self, what: &str, function: &str, bytes: usize, limit: usize) -> Result<()> {
        if bytes <= limit {
            return Ok(());
        }
        let function = function.trim_start_matches("granary_");
        let message = format!("{what} {NEVER_FITS} operation={function} bytes={bytes} limit={limit}");
        self.refusal.get_or_init(|| message.clone());
        Err(DataFusionError::ResourcesExhausted(message))
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        if let Some(all) = &self.limits.charged {
            all.fetch_sub(*self.charged.get_mut(), Relaxed);
        }
    }
}

/// The part of a budget that one call is charged. All accounts are equal, so that equal calls stay equal for the optimizer.
#[derive(Debug, Clone)]
pub(super) struct Account {
    budget: Arc<Budget>,
    peak: Arc<AtomicUsize>,
}

impl Account {
    /// Whether [`Self::check_value`] and [`Self::check_batch`] accept these sizes.
    pub(super) fn allows(&self, value_bytes: usize, batch_bytes: usize, rows: usize) -> bool {
        value_bytes <= self.value_bytes_max()
            && self.in_all_partitions(batch_bytes, rows) <= self.budget.batch_bytes_max()
    }

    /// Checks the size of one value that is about to be computed.
    pub(super) fn check_value(&self, function: &str, bytes: usize) -> Result<()> {
        self.budget.check("a computed value is", function, bytes, self.value_bytes_max())
    }

    /// Checks the size of a batch of values that is about to be computed.
    pub(super) fn check_batch(&self, function: &str, bytes: usize, rows: usize) -> Result<()> {
        let bytes = self.in_all_partitions(bytes, rows);
        self.budget.check("the computed values of a batch of rows are", function, bytes, self.budget.batch_bytes_max())
    }

    /// Checks the size of copies that an operation may make for a moment.
    pub(super) fn check_copies(&self, function: &str, bytes: usize, rows: usize) -> Result<()> {
        let bytes = self.in_all_partitions(bytes, rows);
        self.budget.check("the copies of a value are", function, bytes, self.budget.limits.memory_bytes)
    }

    /// Checks the size of the copies of conditions in a plan. The optimizer holds several versions of the plan.
    pub(super) fn check_plan(&self, bytes: usize) -> Result<()> {
        self.budget.check("the copies of a condition are", "plan", bytes, self.budget.limits.memory_bytes / 4)
    }

    /// The error of a row with too many steps. A retry cannot help, so this is an invalid argument.
    pub(super) fn refuse_steps(&self, message: String) -> DataFusionError {
        self.budget.steps_refusal.get_or_init(|| message.clone());
        DataFusionError::Execution(message)
    }

    /// Charges a batch of results.
    pub(super) fn charge(&self, function: &str, bytes: usize, rows: usize) -> Result<()> {
        self.check_batch(function, bytes, rows)?;
        let (budget, bytes) = (&self.budget, self.in_all_partitions(bytes, rows));
        let Some(all) = &budget.limits.charged else { return Ok(()) };
        let more = bytes.saturating_sub(self.peak.fetch_max(bytes, Relaxed));
        if more == 0 {
            return budget.check_total(function);
        }
        let (own, all) = (budget.charged.fetch_add(more, Relaxed) + more, all.fetch_add(more, Relaxed) + more);
        // Ordinary queries need little, and must not fail because of the queries of others.
        if own > self.value_bytes_max() && all > budget.limits.memory_bytes / 2 {
            budget.is_denied.store(true, Relaxed);
        }
        budget.check_total(function)
    }

    /// Fails if the plan has used up its budget, so that no further value is computed.
    pub(super) fn check_total(&self, function: &str) -> Result<()> {
        self.budget.check_total(function)
    }

    fn value_bytes_max(&self) -> usize {
        self.budget.limits.memory_bytes / 32
    }

    /// A query with few rows does not fill all partitions.
    fn in_all_partitions(&self, bytes: usize, rows: usize) -> usize {
        bytes.saturating_mul(rows.clamp(1, self.budget.limits.partitions))
    }
}

impl PartialEq for Account {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Account {}

impl Hash for Account {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
