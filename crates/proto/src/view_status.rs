//! The status of a view in words, for the command line and the console.

use crate::v1::FeatureViewStatus;

impl FeatureViewStatus {
    /// What a backfill or a repair is doing; `None` if none runs.
    pub fn progress(&self) -> Option<String> {
        let Self { repair_step: step, repair_events: events, repair_entities: entities, .. } = self;
        (!step.is_empty()).then(|| format!("{step} ({events} events read, {entities} entities written)"))
    }
}
