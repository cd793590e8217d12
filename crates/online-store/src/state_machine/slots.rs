//! The slots that a shard owns, each with its epoch (RG-1).

use std::collections::BTreeMap;

use granary_proto::internal as wire;
use granary_types::{Epoch, Slot};

/// The epoch of each owned slot. Small (8 bytes per slot), so it is copied when it changes, which is rare.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Slots {
    /// Indexed by slot; 0 for a slot that is not owned, because epochs start at 1.
    epochs: Vec<u64>,
    count: usize,
}

impl Slots {
    /// The epoch at which the slot is owned.
    pub(crate) fn epoch_of(&self, slot: Slot) -> Option<Epoch> {
        self.epochs.get(usize::from(slot.0)).filter(|epoch| **epoch > 0).map(|epoch| Epoch(*epoch))
    }

    /// Adds the slot at `epoch`, unless the shard already owns it.
    pub(crate) fn open(&mut self, slot: Slot, epoch: Epoch) {
        let index = usize::from(slot.0);
        if index >= self.epochs.len() {
            self.epochs.resize(index + 1, 0);
        }
        if self.epochs[index] == 0 {
            self.count += usize::from(epoch.0 > 0);
            self.epochs[index] = epoch.0;
        }
    }

    /// The first owned slot after `slot`, or the first of all.
    pub(crate) fn after(&self, slot: Option<Slot>) -> Option<Slot> {
        let first = slot.map_or(0, |slot| usize::from(slot.0) + 1);
        let next = (first..self.epochs.len()).find(|index| self.epochs[*index] > 0)?;
        u16::try_from(next).ok().map(Slot)
    }

    /// The number of owned slots.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn to_wire(&self) -> Vec<wire::OwnedSlots> {
        let mut by_epoch: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for (slot, epoch) in (0_u32..).zip(&self.epochs).filter(|(_, epoch)| **epoch > 0) {
            by_epoch.entry(*epoch).or_default().push(slot);
        }
        by_epoch.into_iter().map(|(epoch, slots)| wire::OwnedSlots { epoch, slots }).collect()
    }

    /// `None` when a slot is out of range.
    pub(crate) fn from_wire(owned: &[wire::OwnedSlots]) -> Option<Self> {
        let mut slots = Self::default();
        for wire::OwnedSlots { epoch, slots: of_epoch } in owned {
            for slot in of_epoch {
                slots.open(Slot(u16::try_from(*slot).ok()?), Epoch(*epoch));
            }
        }
        Some(slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owned_slots_keep_their_epoch_and_survive_encoding() {
        let mut slots = Slots::default();
        slots.open(Slot(9), Epoch(1));
        slots.open(Slot(9), Epoch(5));
        slots.open(Slot(4), Epoch(5));
        assert_eq!(slots.epoch_of(Slot(9)), Some(Epoch(1)));
        assert_eq!(slots.epoch_of(Slot(3)), None);
        assert_eq!(slots.epoch_of(Slot(4000)), None);
        assert_eq!(slots.count(), 2);
        assert_eq!(Slots::from_wire(&slots.to_wire()), Some(slots));
    }
}
