//! Settings of the backup.

use std::path::PathBuf;
use std::time::Duration;

use granary_encryption::WrappingKeys;

/// Settings of the backup.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Whether the shards are backed up.
    pub is_enabled: bool,
    /// The URL below which the backup is stored; empty for the warehouse.
    pub url: String,
    /// The KMS key with which S3 encrypts the backup, or empty.
    pub kms_key_id: String,
    /// The keys with which Granary itself encrypts the backup.
    pub wrapping_keys: WrappingKeys,
    /// Every moment of this last period can be restored.
    pub retention: Duration,
    /// The longest time between two bases of a shard.
    pub base_interval: Duration,
    /// The time between two verifications. Zero means never.
    pub verify_interval: Duration,
    /// Where the states of shards are rebuilt.
    pub temp_dir: PathBuf,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            is_enabled: true,
            url: String::new(),
            kms_key_id: String::new(),
            wrapping_keys: WrappingKeys::default(),
            retention: Duration::from_hours(7 * 24),
            base_interval: Duration::from_hours(24),
            verify_interval: Duration::from_hours(24),
            temp_dir: std::env::temp_dir(),
        }
    }
}

impl Settings {
    /// For how long an object may stay. The oldest moment needs the base before it, and kept bases are less than two
    /// intervals apart.
    pub fn kept_max(&self) -> Duration {
        self.retention.saturating_add(self.base_interval.saturating_mul(2))
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
