//! Says why a served value differs from that of a training set.
//!
//! Four joins are the evidence: the training set; what was *known* at the cut-off; what was known a little *earlier*, when
//! no write that the read could have missed was in flight yet; and the *uncorrected* windows, which have the known events and the
//! late events, but no later correction of a known event.

/// Why a value differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// An event before the cut-off was written after the read, or during it.
    LateData,
    /// The event that was served has since been written again, reverted or deleted.
    Correction,
    /// A view had not caught up with what was written.
    LaggingView,
    /// The source of a window view has been purged since the read. The erased events may explain the value, and so may a lag.
    PurgeOrLag,
    /// A read at a weaker consistency level has missed a write.
    StaleReplica,
    /// The event that was served has a time after the cut-off.
    FutureEvent,
    /// A write has reached only the online store, or only the offline store.
    OneStore,
    Other,
}

impl Cause {
    pub(super) const ALL: [Self; 8] = [
        Self::LateData,
        Self::Correction,
        Self::LaggingView,
        Self::PurgeOrLag,
        Self::StaleReplica,
        Self::FutureEvent,
        Self::OneStore,
        Self::Other,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::LateData => "late_data",
            Self::Correction => "correction",
            Self::LaggingView => "lagging_view",
            Self::PurgeOrLag => "purge_or_lag",
            Self::StaleReplica => "stale_replica",
            Self::FutureEvent => "future_event",
            Self::OneStore => "one_store",
            Self::Other => "other",
        }
    }
}

/// What a selection reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Group,
    /// With the time of the last purge of the view's source, in microseconds.
    WindowView {
        purged_at_us: Option<i64>,
    },
    ScheduledView,
}

impl Source {
    pub(super) fn is_window_view(self) -> bool {
        matches!(self, Self::WindowView { .. })
    }
}

/// One record that a value is read or computed from, with its event times in the read and in three of the joins, in microseconds.
/// `None`, for no record, is less than any time.
#[derive(Debug, Clone, Copy)]
pub(super) struct InputRecord {
    pub(super) source: Source,
    /// Whether the training set has other values than were known, of the features that the served value is computed from.
    pub(super) has_changed: bool,
    pub(super) served: Option<i64>,
    pub(super) training: Option<i64>,
    pub(super) known: Option<i64>,
    pub(super) earlier: Option<i64>,
}

/// A served value that is not that of the training set.
#[derive(Debug, Clone, Copy)]
pub(super) struct Difference {
    pub(super) served_at_us: i64,
    pub(super) cut_off_us: i64,
    pub(super) is_linearizable: bool,
    /// Whether the other joins have the served value.
    pub(super) is_as_known: bool,
    pub(super) is_as_earlier: bool,
    pub(super) is_as_uncorrected: bool,
}

impl Difference {
    /// The cause in the record that explains the difference best.
    pub(super) fn cause(self, records: impl Iterator<Item = InputRecord>) -> Cause {
        let evidence = |record: &InputRecord| {
            let is_window = record.source.is_window_view();
            let can_explain =
                if self.is_as_known { record.has_changed } else { is_window || record.served != record.known };
            (
                can_explain,
                !is_window && record.served != record.training,
                is_window,
                self.is_purged_since(record.source),
            )
        };
        records.max_by_key(evidence).map_or(Cause::Other, |record| self.cause_in(record))
    }

    fn is_purged_since(self, source: Source) -> bool {
        matches!(source, Source::WindowView { purged_at_us } if purged_at_us > Some(self.served_at_us))
    }

    fn cause_in(self, InputRecord { source, served, training, known, earlier, .. }: InputRecord) -> Cause {
        let written_since = if training > served { Cause::LateData } else { Cause::Correction };
        let has_missed_a_write = self.is_as_earlier || (earlier <= served && served < known);
        match source {
            Source::WindowView { .. } if self.is_as_known && self.is_as_uncorrected => Cause::Correction,
            Source::WindowView { .. } if self.is_as_known => Cause::LateData,
            Source::WindowView { .. } if self.is_purged_since(source) && !self.is_as_earlier => Cause::PurgeOrLag,
            Source::WindowView { .. } => Cause::LaggingView,
            _ if served > Some(self.cut_off_us) => Cause::FutureEvent,
            Source::ScheduledView if training > served => Cause::LaggingView,
            Source::ScheduledView => Cause::Correction,
            Source::Group if self.is_as_known => written_since,
            // The caller has chosen a cut-off in the past, but stored features are always read as of now.
            Source::Group if self.cut_off_us < self.served_at_us => Cause::Other,
            Source::Group if !self.is_linearizable && (has_missed_a_write || served <= known) => Cause::StaleReplica,
            Source::Group if has_missed_a_write => written_since,
            Source::Group => Cause::OneStore,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end-to-end tests have the other causes, which can be brought about at will.
    #[test]
    fn a_write_that_a_read_has_missed_is_told_by_its_age_and_the_consistency_level() {
        let cause = |is_linearizable, earlier| {
            let (served, known) = (Some(10), Some(20));
            let record =
                InputRecord { source: Source::Group, has_changed: false, served, training: known, known, earlier };
            let is_as_earlier = earlier == served;
            Difference {
                served_at_us: 30,
                cut_off_us: 31,
                is_linearizable,
                is_as_known: false,
                is_as_earlier,
                is_as_uncorrected: false,
            }
            .cause([record].into_iter())
        };
        assert_eq!([Some(10), Some(5), None].map(|earlier| cause(true, earlier)), [Cause::LateData; 3]);
        assert_eq!(cause(true, Some(20)), Cause::OneStore);
        assert_eq!([Some(10), Some(20)].map(|earlier| cause(false, earlier)), [Cause::StaleReplica; 2]);
    }
}
