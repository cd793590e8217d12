//! Tiles: the partial aggregates of one entity's events in each hop. Only the tiles that change are decoded.

use std::ops::RangeInclusive;

use crate::codec::{Malformed, Reader, put_bytes, put_varint, put_word};
use crate::event::{Datum, EventOrder};
use crate::layout::{Level, Output};
use crate::state::State;

/// The tiles of one [`Level`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Tiles<'a> {
    /// Ascending, and only for hops with events.
    tiles: Vec<Tile<'a>>,
    /// The time of the newest event that was dropped because of its age.
    aged_until: Option<i64>,
    /// The times of events that were dropped because the future had too many tiles.
    overflow: Option<RangeInclusive<i64>>,
}

#[derive(Debug, Clone)]
struct Tile<'a> {
    /// The time of the newest event, which also says to which hop the tile belongs.
    newest: i64,
    /// The states as they were read, each after its length. Empty once they are in `states`.
    encoded: &'a [u8],
    states: Vec<State>,
}

impl Tile<'_> {
    /// Decodes the states, and merges those of another tile into them.
    fn open(&mut self, level: &Level, other: &[u8]) -> Result<&mut [State], Malformed> {
        if self.states.is_empty() {
            self.states = level.measures.iter().map(|measure| measure.empty()).collect();
        }
        for encoded in [std::mem::take(&mut self.encoded), other].into_iter().filter(|bytes| !bytes.is_empty()) {
            let mut reader = Reader(encoded);
            for (measure, state) in level.measures.iter().zip(&mut self.states) {
                measure.merge_encoded(state, reader.bytes()?)?;
            }
        }
        Ok(&mut self.states)
    }

    fn bytes<'b>(&'b self, buffer: &'b mut Vec<u8>) -> &'b [u8] {
        if self.states.is_empty() {
            return self.encoded;
        }
        let mut one = Vec::new();
        buffer.clear();
        for state in &self.states {
            one.clear();
            state.encode(&mut one);
            put_bytes(buffer, &one);
        }
        buffer
    }
}

impl<'a> Tiles<'a> {
    /// The bytes of tiles that have never had an event, which is so for most entities.
    pub(crate) const ENCODED_EMPTY: [u8; 2] = [0, 0];

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.tiles.is_empty()
    }

    /// The tile for an event, which is created if the hop has none.
    fn tile_for(&mut self, level: &Level, time: i64) -> &mut Tile<'a> {
        let start = level.window.floor(time);
        let at = self.count_before(start);
        if self.tiles.get(at).is_none_or(|tile| tile.newest >= start + level.window.hop) {
            self.tiles.insert(at, Tile { newest: time, encoded: &[], states: Vec::new() });
        }
        self.tiles[at].newest = time.max(self.tiles[at].newest);
        &mut self.tiles[at]
    }

    #[inline]
    fn count_before(&self, time: i64) -> usize {
        self.tiles.partition_point(|tile| tile.newest < time)
    }

    /// Adds an event, unless no window has the event from the cut-off `clock` on.
    pub(crate) fn add(
        &mut self,
        level: &Level,
        order: EventOrder,
        data: &[Datum<'_>],
        clock: i64,
    ) -> Result<(), Malformed> {
        if level.window.exit_of(order.time) <= clock {
            self.aged_until = self.aged_until.max(Some(order.time));
            return Ok(());
        }
        for (measure, state) in level.measures.iter().zip(self.tile_for(level, order.time).open(level, &[])?) {
            measure.add(state, order, *data.get(measure.value).ok_or(Malformed)?);
        }
        Ok(())
    }

    pub(crate) fn merge(&mut self, level: &Level, other: Self) -> Result<(), Malformed> {
        self.aged_until = self.aged_until.max(other.aged_until);
        other.overflow.into_iter().for_each(|times| self.note_overflow(times));
        let mut buffer = Vec::new();
        for tile in &other.tiles {
            self.tile_for(level, tile.newest).open(level, tile.bytes(&mut buffer))?;
        }
        Ok(())
    }

    fn note_overflow(&mut self, times: RangeInclusive<i64>) {
        let known = self.overflow.as_ref().unwrap_or(&times);
        self.overflow = Some(*times.start().min(known.start())..=*times.end().max(known.end()));
    }

    /// Drops the tiles that no window has from the cut-off `clock` on, and bounds the number of the others.
    pub(crate) fn age(&mut self, level: &Level, clock: i64) {
        let aged = self.tiles.drain(..self.count_before(level.window.tail(clock))).next_back();
        self.aged_until = self.aged_until.max(aged.map(|tile| tile.newest));
        while self.tiles.len() > 2 * level.tile_count()
            && let Some(last) = self.tiles.pop()
        {
            self.note_overflow(level.window.floor(last.newest)..=last.newest);
        }
    }

    /// Forgets the events from `since` on, which is the start of a hop.
    pub(crate) fn truncate(&mut self, since: i64) {
        self.tiles.truncate(self.count_before(since));
        self.aged_until = self.aged_until.min(since.checked_sub(1));
        self.overflow.take_if(|times| *times.start() >= since);
    }

    /// The time of the newest event, also if that event was dropped.
    pub(crate) fn newest(&self) -> Option<i64> {
        self.tiles.last().map(|tile| tile.newest).max(self.aged_until).max(self.overflow.as_ref().map(|it| *it.end()))
    }

    /// Whether an event from `tail` to `cut_off` may have been dropped.
    #[inline]
    pub(crate) fn lacks_events(&self, tail: i64, cut_off: i64) -> bool {
        self.aged_until >= Some(tail)
            || self.overflow.as_ref().is_some_and(|it| *it.start() < cut_off && *it.end() >= tail)
    }

    /// If `cut_off` would split a tile, the time of that tile's newest event.
    #[inline]
    pub(crate) fn split_by(&self, level: &Level, cut_off: i64) -> Option<i64> {
        let newest = self.tiles.get(self.count_before(cut_off))?.newest;
        (level.window.floor(newest) < cut_off).then_some(newest)
    }

    /// Merges the tiles from `tail` to `cut_off` into the state of an aggregate.
    pub(crate) fn aggregate(
        &self,
        output: &Output,
        tail: i64,
        cut_off: i64,
        state: &mut State,
    ) -> Result<(), Malformed> {
        let mut buffer = Vec::new();
        // The newest first, so that `last` keeps few values in vain.
        for tile in self.tiles[self.count_before(tail)..self.count_before(cut_off)].iter().rev() {
            let mut reader = Reader(tile.bytes(&mut buffer));
            for _ in 0..output.state {
                reader.bytes()?;
            }
            output.measure.merge_encoded(state, reader.bytes()?)?;
        }
        Ok(())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.aged_until.is_some()) | u8::from(self.overflow.is_some()) << 1);
        let overflow = self.overflow.iter().flat_map(|times| [times.start(), times.end()]);
        self.aged_until.iter().chain(overflow).for_each(|time| put_word(out, *time));
        put_varint(out, self.tiles.len() as u64);
        let mut buffer = Vec::new();
        for tile in &self.tiles {
            put_word(out, tile.newest);
            put_bytes(out, tile.bytes(&mut buffer));
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let flags = reader.byte()?;
        let aged_until = if flags & 1 == 0 { None } else { Some(reader.word()?) };
        let overflow = if flags & 2 == 0 { None } else { Some(reader.word()?..=reader.word()?) };
        let count = reader.count()?;
        let mut tiles = Vec::with_capacity(count);
        for _ in 0..count {
            tiles.push(Tile { newest: reader.word()?, encoded: reader.bytes()?, states: Vec::new() });
        }
        Ok(Self { tiles, aged_until, overflow })
    }
}
