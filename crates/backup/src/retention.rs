//! Decides which bases are kept, and deletes all that they do not need.
//!
//! With the defaults, a shard keeps its last base from before the seven days, a base for each day since, and its two
//! newest bases.

use std::collections::BTreeSet;

use crate::archive::{CATALOGS, LOG, delete};
use crate::settings::millis;
use crate::{Archive, Base, Error, Manifest, Repository, Settings};

const NEWEST_BASES_KEPT: usize = 2;

/// One run of the retention.
#[derive(Debug)]
pub(crate) struct Retention {
    pub(crate) settings: Settings,
    pub(crate) now_ms: u64,
    pub(crate) head: Manifest,
    /// A purge has asked to delete all states that lack the erasure with this number.
    pub(crate) discard_before: u64,
    /// The names of the bases that fail their checksums.
    pub(crate) damaged: Vec<String>,
}

impl Retention {
    pub(crate) async fn run(self, repository: Repository, archive: Archive) -> Result<(), Error> {
        let bases = archive.bases().await?;
        let kept = self.kept(&bases);
        archive.delete_before(CATALOGS, self.head.catalog_version).await?;
        let mut has_deleted = kept.len() < bases.len();
        for earlier in repository.archives().await? {
            if earlier.generation < archive.generation {
                has_deleted |= self.prune_earlier(&earlier, &kept).await?;
            }
        }
        prune(&archive, &bases, &kept, self.head.number).await?;
        if has_deleted { repository.delete_needless_erasures().await } else { Ok(()) }
    }

    /// The archive of an earlier cluster loses its old bases by the same rule, so a restore extends no deadline of a purge.
    /// Returns whether a base was deleted.
    async fn prune_earlier(&self, earlier: &Archive, own: &BTreeSet<Base>) -> Result<bool, Error> {
        let bases = earlier.bases().await?;
        let has_purged = self.can_discard(own) && bases.iter().any(|base| base.erasures < self.discard_before);
        let is_superseded = |base: &Base| {
            bases.range(base..).skip(1).any(|next| next.stream == base.stream && self.is_before_retention(next))
        };
        let kept: BTreeSet<_> =
            bases.iter().copied().filter(|base| !is_superseded(base) && !self.is_expired(base)).collect();
        if has_purged || kept.is_empty() || self.covers_retention(own) {
            return earlier.delete_all().await.map(|()| !bases.is_empty());
        }
        prune(earlier, &bases, &kept, u64::MAX).await.map(|()| kept.len() < bases.len())
    }

    pub(crate) fn kept(&self, bases: &BTreeSet<Base>) -> BTreeSet<Base> {
        let erasures_min = if self.can_discard(bases) { self.discard_before } else { 0 };
        // The bases of a shard that a restore has replaced have no successor.
        let is_current = |base: &Base| self.head.shards.contains_key(&base.stream) || !self.is_expired(base);
        let candidates = bases
            .iter()
            .copied()
            .filter(|base| base.erasures >= erasures_min && is_current(base) && !self.damaged.contains(&base.name()));
        let (usable, mut kept): (Vec<_>, Vec<_>) = candidates.partition(|base| base.precedes(&self.head));
        for of_shard in usable.chunk_by(|one, next| one.stream == next.stream) {
            kept.extend(self.kept_of_shard(of_shard));
        }
        kept.into_iter().collect()
    }

    fn kept_of_shard(&self, bases: &[Base]) -> Vec<Base> {
        let first = bases.iter().rposition(|base| self.is_before_retention(base)).unwrap_or(0);
        let mut kept = vec![bases[first]];
        for (position, base) in bases.iter().enumerate().skip(first + 1) {
            let last_ms = kept[kept.len() - 1].taken_at_ms;
            let follows_gap =
                self.head.gaps.iter().any(|gap| last_ms < gap.until_ms && gap.from_ms <= base.taken_at_ms);
            let is_apart = base.taken_at_ms.saturating_sub(last_ms) >= millis(self.settings.base_interval);
            if follows_gap || is_apart || position + NEWEST_BASES_KEPT >= bases.len() {
                kept.push(*base);
            }
        }
        kept
    }

    fn can_discard(&self, bases: &BTreeSet<Base>) -> bool {
        self.each_shard_has(bases, |base| base.erasures >= self.discard_before)
    }

    fn covers_retention(&self, bases: &BTreeSet<Base>) -> bool {
        self.each_shard_has(bases, |base| self.is_before_retention(base))
    }

    fn each_shard_has(&self, bases: &BTreeSet<Base>, is_wanted: impl Fn(&Base) -> bool) -> bool {
        let wanted = bases
            .iter()
            .filter(|base| base.precedes(&self.head) && is_wanted(base) && !self.damaged.contains(&base.name()));
        wanted.map(|base| base.stream).collect::<BTreeSet<_>>().len() == self.head.shards.len().max(1)
    }

    fn is_before_retention(&self, base: &Base) -> bool {
        self.age_ms(base) >= millis(self.settings.retention)
    }

    fn is_expired(&self, base: &Base) -> bool {
        self.age_ms(base) >= millis(self.settings.kept_max())
    }

    fn age_ms(&self, base: &Base) -> u64 {
        self.now_ms.saturating_sub(base.taken_at_ms)
    }
}

/// Deletes the bases that are not kept, and the log that only they need, but not the object `head`.
async fn prune(archive: &Archive, bases: &BTreeSet<Base>, kept: &BTreeSet<Base>, head: u64) -> Result<(), Error> {
    let first_needed = |bases: &BTreeSet<Base>| bases.iter().map(|base| base.next_log).fold(head, u64::min);
    if first_needed(kept) > first_needed(bases) {
        archive.delete_before(LOG, first_needed(kept)).await?;
    }
    // The bases go last, because a purge waits for them, and because they make the next run repeat the work.
    delete(&*archive.store, bases.difference(kept).map(|base| archive.base_path(base)).collect()).await
}
