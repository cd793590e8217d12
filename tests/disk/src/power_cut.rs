//! Simulates power cuts: builds directories as they may be found when the machine starts again.

use std::io;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::journal::Journal;
use crate::model::Model;
use crate::tree::Files;

/// Which unsynced changes may have reached the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// A prefix of all changes, in the order in which they were made, over all files.
    Done,
    /// Any set of pages, each as it was in the page cache at some time. Changes to directories are still a prefix.
    Pages,
    /// Also a write without the earlier writes to its page, which is more than a page cache allows.
    Any,
}

/// A power cut after some of the operations in a journal.
#[derive(Debug, Clone, Copy)]
pub struct PowerCut {
    /// Which unsynced changes may survive.
    pub order: Order,
    /// The number of operations before the power cut.
    pub at: usize,
    /// Decides which of these changes survive.
    pub seed: u64,
}

impl PowerCut {
    /// A power cut at a random point of the journal, chosen by the seed.
    pub fn random(journal: &Journal, order: Order, seed: u64) -> Self {
        let at = StdRng::seed_from_u64(seed ^ 0x5eed).random_range(0..=journal.len());
        Self { order, at, seed }
    }

    /// The files after the power cut.
    ///
    /// # Panics
    /// When the journal has fewer operations than `at`.
    pub fn files(&self, journal: &Journal) -> Files {
        let mut rng = StdRng::seed_from_u64(self.seed);
        // Some power cuts keep nearly everything, others next to nothing.
        let kept: f64 = [0.02, 0.5, 0.5, 0.9, 0.99][rng.random_range(0..5)];
        let mut model = Model::new(&journal.before);
        if self.order == Order::Pages {
            model = model.writing_whole_pages();
        }
        for (index, record) in journal.records[..self.at].iter().enumerate() {
            model.apply(index, record, &mut |_| rng.random_bool(kept));
        }
        match self.order {
            Order::Done => {
                let until = self.at - (self.at as f64 * (1.0 - kept) * rng.random::<f64>()) as usize;
                model.files_with(model.name_changes_before(until), &mut |index, _| index < until)
            }
            Order::Pages | Order::Any => {
                let (all, durable) = model.name_changes();
                let name_changes = rng.random_range(durable..=all);
                model.files_with(name_changes, &mut |_, _| rng.random_bool(kept))
            }
        }
    }

    /// Writes these files to the directory `root`, which must not exist yet.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn build(&self, journal: &Journal, root: &Path) -> io::Result<()> {
        self.files(journal).write(root)
    }
}
