//! Finds what the table of a scheduled view still has of runs that were made again.

use std::sync::Arc;

use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, TimestampMicrosecondType};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::prelude::ident;
use futures::TryStreamExt;
use granary_offline_store::{EVENT_TIME, ReplacedRows, WRITE_STAMP};
use granary_types::schedule::PERIOD_END;
use granary_types::{ApiError, ErrorKind, FeatureGroup};

use super::Session;
use crate::Error;

/// The memory for a key without its text.
const KEY_BYTES: usize = 96;

/// What a view would not have if all its runs were made for the first time.
#[derive(Debug)]
pub struct ObsoleteRows {
    /// The rows that later rows of their key and run have replaced.
    pub replaced: ReplacedRows,
    /// The keys that no run has values for.
    pub keys: Vec<String>,
    pub(crate) changed: Vec<ChangedKey>,
    memory: MemoryReservation,
}

/// A key with replaced rows.
#[derive(Debug)]
pub(crate) struct ChangedKey {
    pub(crate) text: String,
    /// The event time of the first such row.
    pub(crate) from_us: i64,
    /// Whether it is among [`ObsoleteRows::keys`].
    pub(crate) is_gone: bool,
}

/// The rows of one key so far.
#[derive(Default)]
struct Key {
    text: String,
    last_time_us: Option<i64>,
    first_replaced_us: Option<i64>,
    has_values: bool,
}

impl ObsoleteRows {
    /// The keys with replaced rows.
    pub fn changed_keys(&self) -> Vec<String> {
        self.changed.iter().map(|key| key.text.clone()).collect()
    }

    /// Leaves out the replaced rows before the event time `from_us`.
    pub(crate) async fn find(
        session: Session,
        view: &Arc<FeatureGroup>,
        from_us: i64,
        memory: MemoryReservation,
    ) -> Result<Self, Error> {
        let identifier = view.record_identifier_feature().name.as_str();
        let rows = session.read(session.table(view, None).await?.provider)?;
        let order = [(identifier, true), (EVENT_TIME, true), (WRITE_STAMP, false)];
        let rows = rows.select([identifier, EVENT_TIME, WRITE_STAMP, PERIOD_END].map(ident))?;
        let mut batches =
            rows.sort(order.map(|(name, up)| ident(name).sort(up, false)).into())?.execute_stream().await?;
        let mut found = Self { replaced: ReplacedRows::default(), keys: Vec::new(), changed: Vec::new(), memory };
        let (mut key, mut bytes) = (Key::default(), 0);
        while let Some(batch) = batches.try_next().await? {
            let (texts, times) =
                (cast(batch.column(0), &DataType::Utf8)?, batch.column(1).as_primitive::<TimestampMicrosecondType>());
            for (row, text) in texts.as_string::<i32>().iter().map(Option::unwrap_or_default).enumerate() {
                if text != key.text {
                    bytes += found.add(std::mem::replace(&mut key, Key { text: text.to_owned(), ..Key::default() }));
                }
                let time_us = times.value(row);
                if key.last_time_us.replace(time_us) != Some(time_us) {
                    key.has_values |= batch.column(3).is_valid(row);
                } else if time_us >= from_us {
                    found.replaced.insert(text, time_us, batch.column(2).as_primitive::<Int64Type>().value(row));
                    key.first_replaced_us.get_or_insert(time_us);
                    bytes += ReplacedRows::ROW_BYTES;
                }
            }
            let message = "the view has too many replaced rows for the free memory: raise query.memory_limit";
            found.memory.try_resize(bytes).map_err(|_| ApiError::new(ErrorKind::Overloaded, message))?;
        }
        found.add(key);
        Ok(found)
    }

    /// Returns the bytes that the key takes.
    fn add(&mut self, Key { text, last_time_us, first_replaced_us, has_values }: Key) -> usize {
        let (is_gone, bytes) = (last_time_us.is_some() && !has_values, KEY_BYTES + 2 * text.len());
        let changed = |from_us| ChangedKey { text: text.clone(), from_us, is_gone };
        self.changed.extend(first_replaced_us.map(changed));
        self.keys.extend(is_gone.then_some(text));
        if is_gone || first_replaced_us.is_some() { bytes } else { 0 }
    }
}
