//! The online state of one entity of a view: its newest events one by one, and tiles of its older events.
//!
//! Events and tiles are *fresh* if they were forwarded after the last cut of a repair, and else *settled*. A repair
//! replaces only the settled part, so writes need not pause for it. A cell remembers which times it has dropped, and
//! refuses a cut-off for which it cannot give the exact values.

use granary_types::mutants::{Mutant, is_planted};

use crate::codec::{Malformed, Reader, put_varint};
use crate::event::Event;
use crate::layout::{CELL_BYTES_MAX, CLOCK_SKEW_MAX, Layout, RECENT_EVENTS_MAX};
use crate::tiles::Tiles;

/// The first byte. No row begins with it.
const FORMAT: u8 = 0x81;

const SETTLED: usize = 0;
const FRESH: usize = 1;

/// A decoded cell, which borrows from its bytes and from the events that are added.
#[derive(Debug, Clone)]
pub struct Cell<'a> {
    pub(crate) layout: &'a Layout,
    /// The generation in which the fresh part was forwarded.
    generation: u64,
    /// The generation in which the whole settled part was last replaced.
    rebuilt_in: u64,
    /// Sorted by time and record, each with its part.
    pub(crate) events: Vec<(Event<'a>, usize)>,
    /// For each level, the settled and the fresh tiles.
    pub(crate) levels: Vec<[Tiles<'a>; 2]>,
    encoded_len: usize,
}

impl<'a> Cell<'a> {
    /// Decodes a cell. No bytes are a cell without events.
    ///
    /// # Errors
    /// If the bytes are no cell with this layout.
    pub fn decode(layout: &'a Layout, bytes: &'a [u8]) -> Result<Self, Malformed> {
        let (events, levels) = (Vec::new(), Vec::with_capacity(layout.levels.len()));
        let mut cell = Self { layout, generation: 0, rebuilt_in: 0, events, levels, encoded_len: bytes.len() };
        cell.levels.resize_with(layout.levels.len(), Default::default);
        let reader = &mut match bytes {
            [] => return Ok(cell),
            [FORMAT, rest @ ..] => Reader(rest),
            _ => return Err(Malformed),
        };
        (cell.generation, cell.rebuilt_in) = (reader.varint()?, reader.varint()?);
        let count = reader.count()?;
        cell.events.reserve(count + 1);
        for _ in 0..count {
            cell.events.push((Event::decode(reader)?, usize::from(reader.byte()? != 0)));
        }
        for tiles in cell.levels.as_flattened_mut() {
            match reader.0.strip_prefix(&Tiles::ENCODED_EMPTY) {
                Some(rest) => reader.0 = rest,
                None => *tiles = Tiles::decode(reader)?,
            }
        }
        if reader.0.is_empty() { Ok(cell) } else { Err(Malformed) }
    }

    /// Encodes the cell. Call [`Self::compact`] first, which bounds its size.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.encoded_len + 256);
        out.push(FORMAT);
        [self.generation, self.rebuilt_in, self.events.len() as u64]
            .into_iter()
            .for_each(|it| put_varint(&mut out, it));
        for (event, part) in &self.events {
            event.encode(&mut out);
            out.push(*part as u8);
        }
        self.levels.as_flattened().iter().for_each(|tiles| tiles.encode(&mut out));
        out
    }

    /// Settles the fresh part if `generation` is newer than the cell's.
    ///
    /// # Errors
    /// If a tile is malformed.
    pub fn advance(&mut self, generation: u64) -> Result<(), Malformed> {
        if self.generation < generation {
            self.generation = generation;
            self.events.iter_mut().for_each(|(_, part)| *part = SETTLED);
            for (level, [settled, fresh]) in self.layout.levels.iter().zip(&mut self.levels) {
                settled.merge(level, std::mem::take(fresh))?;
            }
        }
        Ok(())
    }

    /// Adds a sequence of [encoded](Event::encode) events as fresh. Of two versions of an event the later write wins,
    /// unless the other version is already in a tile.
    ///
    /// # Errors
    /// If the events are malformed.
    pub fn add(&mut self, events: &'a [u8]) -> Result<(), Malformed> {
        let mut reader = Reader(events);
        while !reader.0.is_empty() {
            self.insert(Event::decode(&mut reader)?, FRESH);
        }
        Ok(())
    }

    fn insert(&mut self, event: Event<'a>, part: usize) {
        let identity = |event: &Event<'_>| (event.order.time, event.order.record);
        match self.events.binary_search_by_key(&identity(&event), |(known, _)| identity(known)) {
            Ok(at) if is_planted(Mutant::CellIgnoresIdentity) => self.events.insert(at, (event, part)),
            Ok(at) if self.events[at].0.order.stamp <= event.order.stamp => self.events[at] = (event, part),
            Ok(_) => {}
            Err(at) => self.events.insert(at, (event, part)),
        }
    }

    /// Replaces the settled events from `since` on by all events of the encoded cell `base`. `since` is the start of a
    /// day, or `i64::MIN` for all events.
    ///
    /// # Errors
    /// If a cell is malformed.
    pub fn replace(&mut self, since: i64, base: &'a [u8]) -> Result<(), Malformed> {
        let base = Self::decode(self.layout, base)?;
        if since == i64::MIN {
            self.rebuilt_in = self.generation;
        }
        self.events.retain(|(event, part)| {
            event.order.time < since || (*part == FRESH && !is_planted(Mutant::ReplaceDropsFresh))
        });
        base.events.into_iter().for_each(|(event, _)| self.insert(event, SETTLED));
        for ((level, [settled, _]), parts) in self.layout.levels.iter().zip(&mut self.levels).zip(base.levels) {
            settled.truncate(since);
            parts.into_iter().try_for_each(|tiles| settled.merge(level, tiles))?;
        }
        Ok(())
    }

    /// Whether the cell has settled events that no rebuild in its generation has put there.
    pub fn has_unconfirmed_events(&self) -> bool {
        let has_settled = self.events.iter().any(|(_, part)| *part == SETTLED)
            || self.levels.iter().any(|parts| parts[SETTLED].newest().is_some());
        has_settled && self.rebuilt_in != self.generation
    }

    /// The time of the entity's newest event.
    pub fn newest(&self) -> Option<i64> {
        self.levels
            .as_flattened()
            .iter()
            .filter_map(Tiles::newest)
            .chain(self.events.last().map(|(it, _)| it.order.time))
            .max()
    }

    /// Moves older events into tiles, and drops what has left all windows. The cell's clock is the earlier of `now` and
    /// its newest event, so a replay of old events can be read at old cut-offs.
    ///
    /// # Errors
    /// If an event or a tile is malformed.
    pub fn compact(&mut self, now: i64) -> Result<(), Malformed> {
        let Some(clock) = self.newest().map(|newest| newest.min(now) - CLOCK_SKEW_MAX) else { return Ok(()) };
        let aged = self.count_before(self.layout.longest_window().tail(clock));
        let present = self.count_before(now);
        let surplus = present.saturating_sub(RECENT_EVENTS_MAX);
        // No cut-off can split a tile, so the events of the nearer future stay out of the tiles.
        let mut bytes = 0;
        let near_future = self.events[present..].iter().take_while(|(event, _)| {
            bytes += size_of_val(&event.order) + event.values.len();
            bytes <= CELL_BYTES_MAX
        });
        let (kept, mut data) = (present + near_future.count(), Vec::new());
        let far_future = self.events.split_off(kept);
        for (event, part) in self.events.drain(..aged.max(surplus)).chain(far_future) {
            data.clear();
            event.decode_values(&mut data)?;
            for (level, parts) in self.layout.levels.iter().zip(&mut self.levels) {
                parts[part].add(level, event.order, &data, clock)?;
            }
        }
        for (level, parts) in self.layout.levels.iter().zip(&mut self.levels) {
            parts.iter_mut().for_each(|tiles| tiles.age(level, clock));
        }
        Ok(())
    }

    pub(crate) fn count_before(&self, time: i64) -> usize {
        self.events.partition_point(|(event, _)| event.order.time < time)
    }

    /// The cut-off for a read at the present time `now`. That is `now`, unless a leader's clock is ahead, by which
    /// later events have already happened. Then it is the next whole microsecond after these, up to a minute later.
    /// `changed_at` is the time of the last [`Self::compact`].
    pub fn present_cut_off(&self, now: i64, changed_at: i64) -> i64 {
        let levels = || self.layout.levels.iter().zip(&self.levels);
        let split_by = |cut_off| {
            levels().flat_map(|(level, parts)| parts.iter().filter_map(move |it| it.split_by(level, cut_off))).max()
        };
        let after = |time: i64| (time.div_euclid(1_000) + 1) * 1_000;
        let later = self.events[self.count_before(now)..].iter().map(|(event, _)| event.order);
        let near = later.take_while(|it| it.time < now + CLOCK_SKEW_MAX);
        let mut cut_off = near.filter(|it| it.time <= it.stamp.cast_signed()).fold(now, |_, it| after(it.time));
        while let Some(newest) = split_by(cut_off).filter(|newest| *newest < changed_at.min(now + CLOCK_SKEW_MAX)) {
            cut_off = after(newest);
        }
        cut_off
    }
}

#[cfg(test)]
mod tests;
