//! Settings of a client: timeouts, the retry budget and hedging.

use std::time::Duration;

use granary_runtime::Quantile;

/// The settings. Two routers with the same settings behave the same.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The timeout of one call to one replica.
    pub attempt_timeout: Duration,
    /// The timeout for opening a connection.
    pub connect_timeout: Duration,
    /// How long after its last failure of a call or a probe a node is called after the other replicas.
    pub probe_interval: Duration,
    /// The size of the retry budget: retries that may be made at once after a time without retries.
    pub retry_budget_max: u32,
    /// Retries that are added to the budget for 100 responses: the percentage of additional load if a part of the
    /// requests fails.
    pub retry_budget_percent: u32,
    /// Retries that are added to the budget each second, so that an idle process notices when an outage is over.
    pub retry_budget_per_second: u32,
    /// When reads that any replica may answer are sent to a second one too; `None` for never.
    pub hedging: Option<Hedging>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            attempt_timeout: Duration::from_millis(2_500),
            connect_timeout: Duration::from_secs(1),
            probe_interval: Duration::from_secs(5),
            retry_budget_max: 1_000,
            retry_budget_percent: 20,
            retry_budget_per_second: 100,
            hedging: None,
        }
    }
}

/// When reads are hedged: after the 95th percentile of their latency, within these bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hedging {
    /// The shortest delay. Below it, a second request costs more than it saves.
    pub after_min: Duration,
    /// The longest delay, which also holds until reads have been measured.
    pub after_max: Duration,
}

impl Hedging {
    pub(crate) fn first_delay(self) -> Quantile {
        Quantile::new(0.95, self.after_max, self.after_min..=self.after_max)
    }
}

impl Default for Hedging {
    fn default() -> Self {
        Self { after_min: Duration::from_millis(1), after_max: Duration::from_millis(100) }
    }
}
