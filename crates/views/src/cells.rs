//! Builds the cells of many entities from events in any order, within a limit of memory.
//!
//! The builder has the entities with a range of hashes. If these do not fit, it leaves the highest hashes to
//! another scan of the table.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use granary_windows::{Cell, Event, Layout, Malformed, record_hash};

/// The events of an entity are moved into its cell when they have this size, and the size of the cell.
const PENDING_BYTES_MIN: usize = 8 << 10;

/// The memory of an entity without its identifier, its events and its cell.
const ENTITY_BYTES: usize = 160;

/// The cells of the entities whose hashes are in a range.
#[derive(Debug)]
pub(crate) struct CellBuilder<'a> {
    layout: &'a Layout,
    now: i64,
    hashes: RangeInclusive<u64>,
    entities: BTreeMap<u64, Vec<Entity>>,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct Entity {
    identifier: String,
    cell: Vec<u8>,
    pending: Vec<u8>,
}

impl Entity {
    fn bytes(&self) -> usize {
        ENTITY_BYTES + self.identifier.len() + self.cell.capacity() + self.pending.capacity()
    }

    fn compact(&mut self, layout: &Layout, now: i64) -> Result<(), Malformed> {
        let mut cell = Cell::decode(layout, &self.cell)?;
        cell.add(&self.pending)?;
        cell.compact(now)?;
        (self.cell, self.pending) = (cell.encode(), Vec::new());
        Ok(())
    }
}

impl<'a> CellBuilder<'a> {
    pub(crate) fn new(layout: &'a Layout, now: i64, first_hash: u64, bytes_max: usize) -> Self {
        Self { layout, now, hashes: first_hash..=u64::MAX, entities: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Gives an entity a cell, if its hash is in the range, and adds the event to that cell.
    pub(crate) fn add(&mut self, identifier: &str, event: Option<Event<'_>>) -> Result<(), Malformed> {
        let hash = record_hash(identifier.as_bytes());
        if !self.hashes.contains(&hash) {
            return Ok(());
        }
        let with_hash = self.entities.entry(hash).or_insert_with(|| Vec::with_capacity(1));
        let known = with_hash.iter().position(|entity| entity.identifier == identifier);
        self.bytes -= known.map_or(0, |index| with_hash[index].bytes());
        let index = known.unwrap_or_else(|| {
            with_hash.push(Entity { identifier: identifier.to_owned(), cell: Vec::new(), pending: Vec::new() });
            with_hash.len() - 1
        });
        let entity = &mut with_hash[index];
        event.inspect(|event| event.encode(&mut entity.pending));
        if entity.pending.len() > PENDING_BYTES_MIN.max(entity.cell.len()) {
            entity.compact(self.layout, self.now)?;
        }
        self.bytes += entity.bytes();
        while self.bytes > self.bytes_max
            && self.entities.len() > 1
            && let Some((last, dropped)) = self.entities.pop_last()
        {
            self.hashes = *self.hashes.start()..=last - 1;
            self.bytes -= dropped.iter().map(Entity::bytes).sum::<usize>();
        }
        Ok(())
    }

    /// The first hash that is left to another scan.
    pub(crate) fn next_hash(&self) -> Option<u64> {
        self.hashes.end().checked_add(1)
    }

    /// Takes the next entity and its encoded cell.
    pub(crate) fn pop(&mut self) -> Result<Option<(String, Vec<u8>)>, Malformed> {
        while let Some(mut first) = self.entities.first_entry() {
            let Some(mut entity) = first.get_mut().pop() else {
                first.remove();
                continue;
            };
            entity.compact(self.layout, self.now)?;
            return Ok(Some((entity.identifier, entity.cell)));
        }
        Ok(None)
    }
}
