//! Notices a log in which a commit was replaced by a commit of another copy of the table.
//!
//! After a restore, a table uses the numbers of its lost versions again. A later backup that is copied over the table then replaces
//! commits in the middle of the log, and Delta reads the mixture without an error. So each commit of Granary puts a random number
//! into one of [`SLOTS`] application transactions, and the XOR of all slots into another. The two only agree if the log has
//! the commits that the last writer has seen.

use deltalake_core::kernel::{Action, Transaction};

use crate::table::ancestors::{Ancestry, link_actions};
use crate::table::transactions::Transactions;
use crate::{Error, OfflineTable};

/// The table property with the time at which a loss was last accepted, in milliseconds since the Unix epoch.
pub(crate) const LOSS_PROPERTY: &str = "granary.lossAcceptedAt";

const CHECKSUM: &str = "granary.log.checksum";
/// More than the commits between two checkpoints. A reader does not use the earlier commits.
const SLOTS: u64 = 128;

fn slot(version: u64) -> String {
    format!("granary.log.{}", version % SLOTS)
}

/// 0 if the checksum agrees with the slots.
fn mismatch(transactions: &Transactions) -> i64 {
    let applications = (0..SLOTS).map(slot).chain([CHECKSUM.to_owned()]);
    applications.filter_map(|application| transactions.get(&application)).fold(0, |sum, number| sum ^ number)
}

impl OfflineTable {
    /// Whether a commit up to the loaded version was replaced.
    pub(crate) async fn has_replaced_commit(&self) -> Result<bool, Error> {
        Ok(mismatch(&*self.transactions().await?) != 0)
    }

    /// Whether the loaded version is as it was when the commits of `newer` were made.
    pub(crate) async fn ancestry_of(&self, newer: &Self) -> Result<Ancestry, Error> {
        let (own, slot) = (self.transactions().await?, slot(self.version()));
        if mismatch(&own) != 0 {
            return Ok(Ancestry::Replaced);
        }
        if newer.version() - self.version() >= SLOTS {
            return newer.ancestry_by_links(&own).await;
        }
        let has_same_slot = own.get(&slot) == newer.transactions().await?.get(&slot);
        Ok(if has_same_slot { Ancestry::Proven } else { Ancestry::Replaced })
    }

    /// The actions for the commit after that of `transactions`. A mismatch stays, unless that commit `accepts_loss`.
    pub(crate) fn checksum_actions(&self, transactions: &Transactions, accepts_loss: bool) -> Vec<Action> {
        let (version, slot) = (transactions.table_version + 1, slot(transactions.table_version + 1));
        let number = i64::try_from(self.warehouse.runtime().random_id() >> 65).expect("it has 63 bits");
        let [checksum, replaced] = [CHECKSUM, &slot].map(|application| transactions.get(application).unwrap_or(0));
        let checksum = checksum ^ replaced ^ number ^ if accepts_loss { mismatch(transactions) } else { 0 };
        let actions = [Transaction::new(slot, number), Transaction::new(CHECKSUM, checksum)].map(Action::Txn);
        actions.into_iter().chain(link_actions(transactions, version, number)).collect()
    }
}
