//! Models a record as a register and checks exactly whether its operations are linearizable.
//!
//! The sequential specification: a put or soft delete with event time `e` becomes the current version unless the
//! current version has a later event time. A read returns the current version. A soft delete reads as absent, and so
//! does the initial state. (Equal event times are decided by the write stamp, which is the order itself.)
//!
//! All versions with the same event time form a *class*; class 0 is the initial state. The current class never
//! decreases, which gives a rule that can be checked in O(n log n):
//!
//! 1. `D(k)` is the first return of a completed operation on class `k` or a later one. By then the register has reached
//!    class `k`, and it can be assumed to reach it exactly then: whatever happened between an earlier arrival and
//!    `D(k)` can also happen at `D(k)`.
//! 2. Therefore a read of class `k` is possible if and only if `max(inv(read), inv(put)) <= D(k + 1)`.
//! 3. Within a class the later write wins, as in an ordinary register with unique values. The operations on each value
//!    form a zone, from the first return to the last invocation. No two forward zones may overlap, and no backward zone
//!    may lie inside a forward one (Gibbons and Korach, "Testing shared memories", 1997). Returns count only up to
//!    `D(k + 1)`: a put that may return later may take effect too late to matter.
//!
//! A read that finds no record does not show which delete it saw. It is assigned to the lowest possible class and
//! raised only when necessary, because lower classes restrict the other operations least. The rule is exact when no
//! delete shares its event time with another write of its key. Where one does, rule 3 ignores that delete: it then
//! never reports a false violation, but may miss one.

use std::collections::BTreeMap;

use crate::model::{Change, ReadResult};
use crate::operations::{Position, Read, Write};
use crate::violation::{Rule, Violation};

const NEVER: Position = Position { i: u64::MAX, t_ns: u64::MAX };

/// An operation of the register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Op {
    Write(usize),
    Read(usize),
}

/// A point in real time, and the operation that began or ended there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bound {
    at: Position,
    by: Option<Op>,
}

impl Bound {
    const NEVER: Self = Self { at: NEVER, by: None };
}

/// All versions with the same event time.
#[derive(Debug, Default)]
struct Class {
    writes: Vec<usize>,
    /// When the first soft delete in the class began: from then on the class may read as absent. Class 0 always may.
    absent_from: Option<Position>,
    has_delete: bool,
}

/// All operations on one value.
#[derive(Debug, Clone, Copy)]
struct Zone {
    write: usize,
    /// The first return.
    first: Bound,
    /// The last invocation.
    last: Bound,
}

impl Zone {
    fn is_forward(&self) -> bool {
        self.first.at < self.last.at
    }
}

/// All operations on one record, prepared for the checks.
#[derive(Debug)]
pub(crate) struct Register<'a> {
    writes: Vec<&'a Write>,
    reads: Vec<&'a Read>,
    by_value: BTreeMap<&'a str, usize>,
    class_of_write: Vec<usize>,
    classes: Vec<Class>,
    /// The class that each read is assigned to; `None` when no class is possible.
    class_of_read: Vec<Option<usize>>,
    /// `D(k)` for each class, followed by `NEVER`.
    deadlines: Vec<Bound>,
    /// The zones of classes with more than one write, by class.
    zones: BTreeMap<usize, Vec<Zone>>,
}

impl<'a> Register<'a> {
    /// Builds the register from writes, which must not include hard deletes, and linearizable reads. Reads of values
    /// that nobody put are ignored: another rule reports them.
    pub(crate) fn new(writes: &[&'a Write], reads: &[&'a Read]) -> Self {
        let mut register = Self {
            writes: writes.to_vec(),
            reads: Vec::new(),
            by_value: BTreeMap::new(),
            class_of_write: Vec::new(),
            classes: Vec::new(),
            class_of_read: Vec::new(),
            deadlines: Vec::new(),
            zones: BTreeMap::new(),
        };
        register.sort_into_classes();
        let is_known = |read: &Read| match &read.seen {
            ReadResult::Value { value, .. } => register.by_value.contains_key(value.as_str()),
            ReadResult::Absent => true,
            ReadResult::Error => false,
        };
        register.reads = reads.iter().copied().filter(|read| is_known(read)).collect();
        register.assign_reads_to_classes();
        register.compute_zones();
        register
    }

    fn sort_into_classes(&mut self) {
        let mut times: Vec<i64> = self.writes.iter().map(|write| write.call.event_time).collect();
        times.sort_unstable();
        times.dedup();
        self.classes = (0..=times.len()).map(|_| Class::default()).collect();
        self.classes[0].absent_from = Some(Position { i: 0, t_ns: 0 });
        for (index, write) in self.writes.iter().enumerate() {
            let class_index = times.binary_search(&write.call.event_time).expect("every event time is listed") + 1;
            self.class_of_write.push(class_index);
            self.classes[class_index].writes.push(index);
            match &write.call.change {
                Change::Put { value } | Change::Update { value } | Change::Patch { value } => {
                    self.by_value.insert(value, index);
                }
                Change::SoftDelete | Change::HardDelete | Change::ExpiredPut { .. } => {
                    let class = &mut self.classes[class_index];
                    class.has_delete = true;
                    let from = class.absent_from.map_or(write.invoked, |from| from.min(write.invoked));
                    class.absent_from = Some(from);
                }
            }
        }
    }

    /// The writes that the register was built from.
    pub(crate) fn writes(&self) -> &[&'a Write] {
        &self.writes
    }

    /// The write whose value a read saw.
    pub(crate) fn put_of(&self, read: &Read) -> Option<usize> {
        match &read.seen {
            ReadResult::Value { value, .. } => self.by_value.get(value.as_str()).copied(),
            ReadResult::Absent | ReadResult::Error => None,
        }
    }

    /// Assigns each read to a class and computes the deadlines. Absent reads get the lowest class that is possible.
    /// Raising one lowers deadlines, which may raise others. Deadlines only decrease and classes only increase, so this
    /// terminates, with the lowest classes that any order of the operations allows.
    fn assign_reads_to_classes(&mut self) {
        self.class_of_read =
            self.reads.iter().map(|read| Some(self.put_of(read).map_or(0, |put| self.class_of_write[put]))).collect();
        loop {
            self.compute_deadlines();
            let mut raised = false;
            for read in 0..self.reads.len() {
                let Some(class) = self.class_of_read[read] else { continue };
                if self.put_of(self.reads[read]).is_some() {
                    continue;
                }
                let fits = self.lowest_absent(class, self.reads[read].invoked, self.reads[read].returned);
                raised |= fits != Some(class);
                self.class_of_read[read] = fits;
            }
            if !raised {
                return;
            }
        }
    }

    fn compute_deadlines(&mut self) {
        let mut first = vec![Bound::NEVER; self.classes.len() + 1];
        for (index, write) in self.writes.iter().enumerate() {
            if let Some((at, _)) = write.acked {
                let own = &mut first[self.class_of_write[index]];
                *own = (*own).min(Bound { at, by: Some(Op::Write(index)) });
            }
        }
        for (index, read) in self.reads.iter().enumerate() {
            if let Some(class) = self.class_of_read[index] {
                first[class] = first[class].min(Bound { at: read.returned, by: Some(Op::Read(index)) });
            }
        }
        for class in (0..self.classes.len()).rev() {
            first[class] = first[class].min(first[class + 1]);
        }
        self.deadlines = first;
    }

    /// The lowest class, starting at `class`, in which this read may find no record.
    fn lowest_absent(&self, class: usize, invoked: Position, returned: Position) -> Option<usize> {
        (class..self.classes.len()).find(|class| {
            self.classes[*class].absent_from.is_some_and(|from| {
                // Class 0 exists before anything begins.
                (*class == 0 || from < returned) && invoked.max(from) <= self.deadlines[class + 1].at
            })
        })
    }

    fn compute_zones(&mut self) {
        let mut last_reads: BTreeMap<usize, (Bound, Bound)> = BTreeMap::new();
        for (index, read) in self.reads.iter().enumerate() {
            if let Some(put) = self.put_of(read) {
                let begun = Bound { at: read.invoked, by: Some(Op::Read(index)) };
                let ended = Bound { at: read.returned, by: Some(Op::Read(index)) };
                let seen = last_reads.entry(put).or_insert((ended, begun));
                *seen = (seen.0.min(ended), seen.1.max(begun));
            }
        }
        for (class_index, class) in self.classes.iter().enumerate().filter(|(_, class)| class.writes.len() > 1) {
            let end = self.deadlines[class_index + 1];
            let zone = |write: &usize| {
                let index = *write;
                let write = self.writes[index];
                write.call.change.value()?;
                let seen = last_reads.get(&index);
                let acked = write.acked.map_or(Bound::NEVER, |(at, _)| Bound { at, by: Some(Op::Write(index)) });
                let was_online = became_online(write) && !self.may_precede_patch(write);
                let must_count = seen.is_some() || was_online || acked.at < end.at;
                let mut first = if acked.at < end.at { acked } else { Bound::NEVER };
                if was_online {
                    first = first.min(acked.min(end));
                }
                let mut last = Bound { at: write.invoked, by: Some(Op::Write(index)) };
                if let Some((ended, begun)) = seen {
                    first = first.min((*ended).min(end));
                    last = last.max(*begun);
                }
                must_count.then_some(Zone { write: index, first, last })
            };
            let zones = class.writes.iter().filter_map(zone).collect();
            self.zones.insert(class_index, zones);
        }
    }

    /// Returns the first violation that no order of the operations can explain.
    pub(crate) fn check(&self) -> Option<Violation> {
        self.check_reads().or_else(|| self.check_online()).or_else(|| self.check_zones())
    }

    fn check_reads(&self) -> Option<Violation> {
        for (index, read) in self.reads.iter().enumerate() {
            match (self.class_of_read[index], self.put_of(read)) {
                (Some(class), Some(put)) => {
                    let newer = self.deadlines[class + 1];
                    let begun = read.invoked.max(self.writes[put].invoked);
                    if begun > newer.at {
                        let claim = if begun == read.invoked {
                            "a read began after a newer version was acknowledged or seen, and saw an older one"
                        } else {
                            "a read saw a put that began after a newer version was acknowledged or seen"
                        };
                        return Some(self.violation(claim, &[Some(Op::Read(index)), Some(Op::Write(put)), newer.by]));
                    }
                }
                (None, _) => return Some(self.absence_violation(index)),
                (Some(_), None) => {}
            }
        }
        None
    }

    /// Describes why a read cannot have found the record absent.
    fn absence_violation(&self, index: usize) -> Violation {
        let read = self.reads[index];
        let mut ops = vec![Some(Op::Read(index))];
        for (class_index, class) in self.classes.iter().enumerate() {
            let Some(from) = class.absent_from.filter(|from| class_index == 0 || *from < read.returned) else {
                continue;
            };
            let newer = self.deadlines[class_index + 1];
            ops.push(newer.by);
            if read.invoked <= newer.at && from > newer.at {
                ops.extend(class.writes.iter().map(|write| Some(Op::Write(*write))));
            }
        }
        self.violation("a read found no record, but one was acknowledged or seen before it and not deleted", &ops)
    }

    fn check_online(&self) -> Option<Violation> {
        for (index, write) in self.writes.iter().enumerate().filter(|(_, write)| became_online(write)) {
            let newer = if self.may_precede_patch(write) {
                self.first_newer_whole_write(write)
            } else {
                self.deadlines[self.class_of_write[index] + 1]
            };
            if write.invoked > newer.at {
                let claim = "a write reportedly became the online value, but it began after a newer version was \
                             acknowledged or seen";
                return Some(self.violation(claim, &[Some(Op::Write(index)), newer.by]));
            }
        }
        None
    }

    /// Whether a put may have set only the rest of its record, because a newer patch had set the value.
    fn may_precede_patch(&self, put: &Write) -> bool {
        let is_newer_patch = |it: &&Write| {
            is_patch(it) && it.call.event_time > put.call.event_time && put.acked.is_some_and(|(at, _)| it.invoked < at)
        };
        !is_patch(put) && self.writes.iter().any(is_newer_patch)
    }

    /// The first acknowledgement of a write that sets all features, with a newer event time.
    fn first_newer_whole_write(&self, put: &Write) -> Bound {
        let writes = self.writes.iter().enumerate();
        let newer = writes.filter(|(_, it)| !is_patch(it) && it.call.event_time > put.call.event_time);
        let acked = newer.filter_map(|(index, it)| Some(Bound { at: it.acked?.0, by: Some(Op::Write(index)) }));
        acked.min().unwrap_or(Bound::NEVER)
    }

    fn check_zones(&self) -> Option<Violation> {
        self.zones.values().find_map(|zones| {
            let (mut forward, backward): (Vec<Zone>, Vec<Zone>) = zones.iter().partition(|zone| zone.is_forward());
            forward.sort_by_key(|zone| zone.first);
            for pair in forward.windows(2) {
                if pair[1].first.at < pair[0].last.at {
                    let claim = "two values with the same event time were each seen again after the other";
                    return Some(self.zone_violation(claim, pair));
                }
            }
            backward.into_iter().find_map(|inner| {
                let after = forward.partition_point(|zone| zone.first.at < inner.last.at);
                let outer = forward.get(after.checked_sub(1)?)?;
                let claim = "a value was seen before and after another write with the same event time";
                (inner.first.at < outer.last.at).then(|| self.zone_violation(claim, &[*outer, inner]))
            })
        })
    }

    fn zone_violation(&self, claim: &str, zones: &[Zone]) -> Violation {
        let ops: Vec<Option<Op>> =
            zones.iter().flat_map(|zone| [Some(Op::Write(zone.write)), zone.first.by, zone.last.by]).collect();
        self.violation(claim, &ops)
    }

    /// Builds a violation from these operations and the writes whose values the reads saw.
    fn violation(&self, claim: &str, ops: &[Option<Op>]) -> Violation {
        let mut evidence = Vec::new();
        for op in ops.iter().flatten() {
            let put = match op {
                Op::Write(index) => Some(*index),
                Op::Read(index) => {
                    evidence.push((self.reads[*index].invoked.i, self.reads[*index].describe()));
                    self.put_of(self.reads[*index])
                }
            };
            evidence.extend(put.map(|put| (self.writes[put].invoked.i, self.writes[put].describe())));
        }
        let key = self.writes.first().map(|write| &write.call.key).or(self.reads.first().map(|read| &read.key));
        Violation::new(Rule::Linearizable, key, claim, evidence)
    }

    /// The latest time at which a read can have seen this put: from then on a newer version certainly existed.
    fn replaced_at(&self, put: usize) -> Bound {
        let class = self.class_of_write[put];
        let newer = self.deadlines[class + 1];
        let Some(zones) = self.zones.get(&class) else { return newer };
        let Some(own) = zones.iter().find(|zone| zone.write == put) else { return newer };
        let after = zones.iter().filter(|zone| zone.write != put && zone.last.at > own.first.at);
        after.map(|zone| zone.first).min().map_or(newer, |first| newer.min(first))
    }

    /// Checks a read at a weaker level: it must have seen a version that was current at some time within the period
    /// that it may look back to. `is_before(end)` returns whether `end` lies before that period.
    pub(crate) fn check_weak(
        &self,
        read: &Read,
        rule: Rule,
        is_before: impl Fn(Position) -> bool,
    ) -> Option<Violation> {
        let description = (read.invoked.i, read.describe());
        let claim = "a read saw a version that had been replaced longer ago than its level allows";
        if let Some(put) = self.put_of(read) {
            let gone = self.replaced_at(put);
            let never_there = self.writes[put].invoked > gone.at;
            if !never_there && !is_before(gone.at) {
                return None;
            }
            let mut violation = self.violation(claim, &[Some(Op::Write(put)), gone.by]);
            violation.rule = rule;
            return Some(with_read_last(violation, description));
        }
        if read.seen != ReadResult::Absent {
            return None;
        }
        let fits = |class_index: usize| {
            self.classes[class_index].absent_from.is_some_and(|from| {
                let end = self.deadlines[class_index + 1].at;
                (class_index == 0 || from < read.returned) && from <= end && !is_before(end)
            })
        };
        if (0..self.classes.len()).any(fits) {
            return None;
        }
        let blockers: Vec<Option<Op>> = (0..self.classes.len())
            .filter(|class_index| self.classes[*class_index].absent_from.is_some())
            .map(|class_index| self.deadlines[class_index + 1].by)
            .collect();
        let mut violation = self.violation(
            "a read found no record, but the record existed for as long as its level lets it look back",
            &blockers,
        );
        violation.rule = rule;
        Some(with_read_last(violation, description))
    }

    /// Checks that a read did not see an older version than a write that it must see: an earlier event time, or the
    /// same event time and a write that was certainly earlier. `required` is an index into [`Self::writes`].
    pub(crate) fn check_not_older_than(
        &self,
        read: &Read,
        required: usize,
        rule: Rule,
        claim: &str,
    ) -> Option<Violation> {
        let required_class = self.class_of_write[required];
        let is_older = match self.put_of(read) {
            Some(put) => {
                let class = self.class_of_write[put];
                let is_earlier = || put != required && self.is_earlier(put, self.writes[required]);
                class < required_class || (class == required_class && is_earlier())
            }
            None => {
                let hidden = |class: &Class| class.has_delete && class.absent_from.is_some_and(|at| at < read.returned);
                read.seen == ReadResult::Absent && !self.classes[required_class..].iter().any(hidden)
            }
        };
        let ops = [Some(Op::Write(required)), self.put_of(read).map(Op::Write)];
        is_older.then(|| {
            let mut violation = self.violation(claim, &ops);
            violation.rule = rule;
            with_read_last(violation, (read.invoked.i, read.describe()))
        })
    }

    /// Whether this put had certainly taken effect before `other`, which has the same event time, began.
    fn is_earlier(&self, put: usize, other: &Write) -> bool {
        let zones = self.zones.get(&self.class_of_write[put]);
        let zone = zones.and_then(|zones| zones.iter().find(|zone| zone.write == put));
        zone.is_some_and(|zone| zone.first.at < other.invoked)
    }
}

fn with_read_last(mut violation: Violation, description: (u64, String)) -> Violation {
    // The read comes last because it is what went wrong.
    violation.evidence.retain(|line| *line != description.1);
    violation.evidence.push(description.1);
    violation
}

fn is_patch(write: &Write) -> bool {
    matches!(write.call.change, Change::Patch { .. })
}

/// Whether the acknowledgement says that the write became the online value when it was applied.
fn became_online(write: &Write) -> bool {
    write.acked.is_some_and(|(_, ack)| ack.became_online == Some(true))
}
