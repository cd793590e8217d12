//! What a view of the catalog says about the backup and about restores.

use granary_proto::convert::cluster_to_wire;
use granary_proto::internal::{BackupErasures, BackupSettings, Recovery, RestorePhase};
use granary_types::{ClusterId, Error, ErrorKind, FeatureGroup, ShardId};

use crate::CatalogView;

impl CatalogView {
    /// The state of the backup and of the last restore.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// Where the backup is, also if it was disabled since. `None` if the cluster has never had a backup.
    pub fn backup(&self) -> Option<&BackupSettings> {
        self.recovery.backup.as_ref()
    }

    /// Whether a compactor is expected to back up the shards.
    pub fn has_backup(&self) -> bool {
        self.backup().is_some_and(|backup| backup.is_enabled)
    }

    /// The purges that a restore must apply.
    pub fn erasures(&self) -> BackupErasures {
        self.recovery.erasures.unwrap_or_default()
    }

    /// Whether a restore, and not the shard's leader, opens the slots of a shard.
    pub fn is_restoring(&self, shard: ShardId) -> bool {
        self.recovery.restoring_shards.contains(&shard.0)
    }

    /// Whether a restore of all shards is awaited or has not ended. Only that restore may use the warehouse then.
    pub fn is_restoring_all(&self) -> bool {
        !self.recovery.is_partial && self.recovery.phase() != RestorePhase::Done
    }

    /// Whether this cluster was restored from `cluster`, directly or not.
    pub fn continues(&self, cluster: ClusterId) -> bool {
        self.recovery.ancestors.contains(&cluster_to_wire(cluster))
    }

    /// Checks that the cluster has its records and definitions.
    ///
    /// # Errors
    /// `Unavailable` while a restore of all shards is awaited or not proven.
    pub fn check_restored(&self) -> Result<(), Error> {
        if self.is_restoring_all() && self.recovery.phase() != RestorePhase::Proven {
            let message = "the cluster serves nothing until `granary restore` has filled it";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    /// Checks that no shard is being restored. Such a shard would get records back after their erasure, and a view
    /// would be built from a table that still lacks events.
    ///
    /// # Errors
    /// `Unavailable`.
    pub fn check_no_restore(&self) -> Result<(), Error> {
        if self.recovery.phase() == RestorePhase::Done {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Unavailable, "a restore has not ended yet"))
    }

    /// Checks that a restore of all shards would overwrite nothing.
    ///
    /// # Errors
    /// `InUse` if the cluster has or had a feature group of its own, or was restored before.
    pub fn check_restorable(&self) -> Result<(), Error> {
        let is_unfinished_clone = self.is_restoring_all() && self.recovery.ancestors.is_empty();
        if self.check_restored().is_err()
            || is_unfinished_clone
            || self.next_ids.feature_group == 1 && self.recovery.attempt == 0
        {
            return Ok(());
        }
        let message = format!(
            "a restore needs a cluster that has never had a feature group: start nodes with empty directories and \
             cluster.restore=true: cluster={}",
            self.cluster
        );
        Err(Error::new(ErrorKind::InUse, message))
    }
}

/// Whether a backup with these settings would store the records of a group without the KMS key that its table has.
pub fn bypasses_kms_key(backup: &BackupSettings, group: &FeatureGroup) -> bool {
    let has_key = group.offline.as_ref().is_some_and(|offline| offline.kms_key_id.is_some());
    has_key && backup.lacks_kms_key && !backup.kms_exempt_groups.contains(&group.name)
}
