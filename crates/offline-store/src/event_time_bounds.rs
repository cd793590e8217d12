//! Reads the ranges of event times from the statistics in a table's log.

use granary_types::{EventTime, FeatureType};
use serde_json::Value;

use crate::{Error, OfflineTable};

impl OfflineTable {
    /// The least and the greatest event time of each file whose statistics have them as Unix seconds.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn bounds_of_event_seconds(&self) -> Result<impl Iterator<Item = EventTime>, Error> {
        let feature = self.group.event_time_feature();
        let files =
            self.delta.snapshot()?.log_data().into_iter().take_while(|_| feature.kind == FeatureType::Fractional);
        let stats = files.filter_map(|file| serde_json::from_str::<Value>(&file.stats()?).ok());
        let bounds =
            stats.flat_map(|stats| ["minValues", "maxValues"].map(|bound| stats[bound][&feature.name].as_f64()));
        Ok(bounds.flatten().filter_map(EventTime::from_seconds))
    }
}
