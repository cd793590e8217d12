//! Proves that an old version of a table is an ancestor of the newest version, and not the version with that number in another copy.
//!
//! The commits of Granary form a skip list. Each has a random number, and names some of its ancestors with their numbers: commit 13
//! names 12, 10, 8 and itself, at most one for each bit of a version. So any ancestor is reached by reading one commit for each bit.

use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::logstore::get_actions;

use crate::table::transactions::Transactions;
use crate::{Error, OfflineTable};

const APPLICATION_PREFIX: &str = "granary.log.ancestor.";
const VERSION_BITS: u32 = 32;
const RANDOM_BITS: u32 = 31;

/// What the log says about an earlier version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ancestry {
    /// The later commits were made on this version.
    Proven,
    /// A commit of this version, or a commit that the proof needs, is from another copy of the table.
    Replaced,
    /// A commit that the proof needs has left the log.
    Expired,
}

/// A commit of Granary: its version in the high bits, and its random number in the low bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Link(i64);

impl Link {
    fn new(version: u64, random: i64) -> Self {
        Self(version.cast_signed() << RANDOM_BITS | random & ((1 << RANDOM_BITS) - 1))
    }

    fn version(self) -> u64 {
        (self.0 >> RANDOM_BITS).cast_unsigned()
    }
}

fn application(level: u32) -> String {
    format!("{APPLICATION_PREFIX}{level}")
}

fn links_by_level(transactions: &Transactions) -> impl Iterator<Item = (u32, Link)> {
    (0..VERSION_BITS).filter_map(|level| Some((level, Link(transactions.get(&application(level))?))))
}

fn last_link(transactions: &Transactions) -> Option<Link> {
    links_by_level(transactions).map(|(_, link)| link).max()
}

/// The links for the commit of `version`, which follows the version of `transactions`.
pub(super) fn link_actions(transactions: &Transactions, version: u64, random: i64) -> impl Iterator<Item = Action> {
    // The highest bit that has changed. Commits of other programs may lie in between.
    let own_level = (version ^ last_link(transactions).map_or(0, Link::version)).checked_ilog2().unwrap_or(0);
    let links = links_by_level(transactions).filter(move |(level, _)| *level != own_level);
    let links = links.chain([(own_level, Link::new(version, random))]);
    links.map(|(level, link)| Action::Txn(Transaction::new(application(level), link.0)))
}

/// Whether Granary has made the commit with these actions. The creation of a table does not count.
pub(crate) fn is_own(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Txn(it) if it.app_id.starts_with(APPLICATION_PREFIX)))
}

impl OfflineTable {
    /// Whether Granary has committed the loaded version. The creation of a table counts as such a commit.
    pub(crate) async fn is_own_commit(&self) -> Result<bool, Error> {
        Ok(self.last_own_version().await? == self.version())
    }

    /// The last version up to the loaded version that Granary has committed.
    pub(crate) async fn last_own_version(&self) -> Result<u64, Error> {
        Ok(last_link(&*self.transactions().await?).map_or(0, Link::version))
    }

    /// Follows the links from the loaded version to the version of `earlier`.
    pub(super) async fn ancestry_by_links(&self, earlier: &Transactions) -> Result<Ancestry, Error> {
        let Some(target) = last_link(earlier) else { return Ok(Ancestry::Proven) };
        let mut links: Vec<Link> = links_by_level(&*self.transactions().await?).map(|(_, link)| link).collect();
        while let Some(next) = links.into_iter().filter(|link| link.version() >= target.version()).min() {
            if next.version() == target.version() {
                return Ok(if next == target { Ancestry::Proven } else { Ancestry::Replaced });
            }
            let Some(read) = self.read_links(next.version()).await? else { return Ok(Ancestry::Expired) };
            if !read.contains(&next) {
                break;
            }
            links = read.into_iter().filter(|link| *link < next).collect();
        }
        Ok(Ancestry::Replaced)
    }

    /// `None` if the commit is not in the log.
    async fn read_links(&self, version: u64) -> Result<Option<Vec<Link>>, Error> {
        let Some(commit) = self.delta.log_store().read_commit_entry(version).await? else { return Ok(None) };
        let links = get_actions(version, &commit)?.into_iter().filter_map(|action| match action {
            Action::Txn(transaction) if transaction.app_id.starts_with(APPLICATION_PREFIX) => {
                Some(Link(transaction.version))
            }
            _ => None,
        });
        Ok(Some(links.collect()))
    }
}
