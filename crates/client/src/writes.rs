//! Builders for writes.

use granary_router::{DeleteCommand, PutColumn, PutCommand, PutRecordsCommand, UpdateCommand};
use granary_types::record::RawValue;
use granary_types::{Targets, Ttl, WriteId};

/// A write in a stream.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Puts a whole record.
    Put(Put),
    /// Puts whole records.
    Records(Records),
    /// Deletes a record.
    Delete(Delete),
}

impl From<Put> for Write {
    fn from(put: Put) -> Self {
        Self::Put(put)
    }
}

impl From<Records> for Write {
    fn from(records: Records) -> Self {
        Self::Records(records)
    }
}

impl From<Delete> for Write {
    fn from(delete: Delete) -> Self {
        Self::Delete(delete)
    }
}

/// Puts a whole record. It replaces an existing one: a feature without a value is absent afterwards.
///
/// ```
/// use granary_client::{Put, Ttl, TtlUnit};
///
/// let put = Put::new("users")
///     .value("user_id", "42")
///     .value("event_time", "2026-01-01T00:00:00Z")
///     .value("trips", 7)
///     .value("rating", 4.5)
///     .value("tags", vec!["new".to_owned(), "eu".to_owned()])
///     .ttl(Ttl::new(TtlUnit::Days, 30)?);
/// # Ok::<(), granary_client::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Put(pub(crate) PutCommand);

impl Put {
    /// Creates a put without values.
    pub fn new(group: impl Into<String>) -> Self {
        let group = group.into();
        Self(PutCommand { group, values: Vec::new(), targets: None, ttl: None, write_id: None, timeout: None })
    }
}

/// Puts up to 1,000 whole records in a stream, where they count as that many writes. They cost far less than a [`Put`] for each.
///
/// ```
/// use granary_client::{PutColumn, Records};
///
/// let columns = [("user_id", [41, 42]), ("event_time", [1_767_225_600; 2]), ("trips", [3, 7])];
/// let records = Records::new("users", columns.map(|(name, values)| PutColumn::new(name, values.to_vec())).into());
/// assert_eq!(records.count(), 2);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Records(pub(crate) PutRecordsCommand);

impl Records {
    /// Takes a column for each feature that has values.
    pub fn new(group: impl Into<String>, columns: Vec<PutColumn>) -> Self {
        Self(PutRecordsCommand { group: group.into(), columns, ..PutRecordsCommand::default() })
    }

    /// The number of records.
    pub fn count(&self) -> usize {
        self.0.count()
    }
}

/// Deletes a record.
///
/// ```
/// use granary_client::Delete;
///
/// let hide = Delete::new("users", "42", "2026-01-02T00:00:00Z");
/// let forget = hide.clone().hard();
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete(pub(crate) DeleteCommand);

impl Delete {
    /// Hides a record from an event time on, which is given in the format of the group's event time feature. A later
    /// put is visible only if its event time is not older.
    pub fn new(group: impl Into<String>, identifier: impl Into<String>, event_time: impl Into<String>) -> Self {
        Self(DeleteCommand {
            group: group.into(),
            identifier: identifier.into(),
            event_time: event_time.into(),
            hard: false,
            targets: None,
            write_id: None,
            timeout: None,
        })
    }

    /// Removes the record instead of hiding it. Any later put is visible, however old its event time is.
    #[must_use]
    pub fn hard(mut self) -> Self {
        self.0.hard = true;
        self
    }
}

/// Replaces the values of some features of an existing record. The other features keep their values. A new event time
/// must not be older than the record's, and is required if the update has a time to live, which begins at it.
///
/// ```
/// use granary_client::Update;
///
/// let update = Update::new("users", "42").value("trips", 8);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Update(pub(crate) UpdateCommand);

impl Update {
    /// Creates an update without values.
    pub fn new(group: impl Into<String>, identifier: impl Into<String>) -> Self {
        Self(UpdateCommand {
            group: group.into(),
            identifier: identifier.into(),
            values: Vec::new(),
            nulls: Vec::new(),
            targets: None,
            ttl: None,
            write_id: None,
            timeout: None,
        })
    }

    /// Removes the value of a feature.
    #[must_use]
    pub fn null(mut self, feature: impl Into<String>) -> Self {
        self.0.nulls.push(feature.into());
        self
    }
}

/// The options of all writes.
macro_rules! writes {
    ($($write:ident)*) => {$(
        impl $write {
            /// Writes only to these stores instead of all that the group has.
            #[must_use]
            pub fn targets(mut self, targets: Targets) -> Self {
                self.0.targets = Some(targets);
                self
            }

            /// Sets the id of the write, so that it is applied once if you repeat it after
            /// [`Unknown`](crate::ErrorKind::Unknown). The client's own retries are always applied once.
            #[must_use]
            pub fn write_id(mut self, id: WriteId) -> Self {
                self.0.write_id = Some(id);
                self
            }
        }
    )*};
}

/// The options of writes with values.
macro_rules! with_values {
    ($($write:ident)*) => {$(
        impl $write {
            /// Adds a value: a text, a number, or the elements of a collection. A read returns the same text.
            #[must_use]
            pub fn value(mut self, feature: impl Into<String>, value: impl Into<RawValue>) -> Self {
                self.0.values.push((feature.into(), value.into()));
                self
            }

            /// Sets how long after its event time the record expires, instead of the default of the group or the value
            /// in the record.
            #[must_use]
            pub fn ttl(mut self, ttl: Ttl) -> Self {
                self.0.ttl = Some(ttl);
                self
            }
        }
    )*};
}

writes!(Put Records Delete Update);
with_values!(Put Update);
