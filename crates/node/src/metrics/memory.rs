//! The node's memory, by part of its budget.

use prometheus::{IntGaugeVec, Opts, Registry};

/// `granary_node_memory_bytes{part}` and `granary_node_memory_budget_bytes{part}`.
#[derive(Debug)]
pub(crate) struct MemoryParts {
    used: IntGaugeVec,
    budget: IntGaugeVec,
}

impl MemoryParts {
    pub(super) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let by_part = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["part"])?;
            registry.register(Box::new(gauge.clone()))?;
            Ok::<_, prometheus::Error>(gauge)
        };
        Ok(Self {
            used: by_part("granary_node_memory_bytes", "Memory that a part of the node uses, as far as it is known")?,
            budget: by_part("granary_node_memory_budget_bytes", "Memory that a part of the node may use")?,
        })
    }

    pub(crate) fn set(&self, part: &str, used_bytes: u64, budget_bytes: u64) {
        for (gauge, bytes) in [(&self.used, used_bytes), (&self.budget, budget_bytes)] {
            gauge.with_label_values(&[part]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }
}
