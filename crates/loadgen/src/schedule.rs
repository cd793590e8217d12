//! The schedule of operations, fixed by a seed before the run, whatever the server does.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Exp1};

/// The distribution of the gaps between arrivals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Gaps {
    /// Exponential gaps, as with many independent callers.
    #[default]
    Poisson,
    /// Equal gaps.
    Even,
}

/// A period with a constant rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Phase {
    /// The length of the phase.
    pub duration: Duration,
    /// Arrivals per second; 0 for none.
    pub per_second: f64,
}

/// The arrivals of one class of operations: their times since the start of the run, in order.
#[derive(Debug)]
pub struct Arrivals {
    phases: Vec<Phase>,
    /// The phase of the next arrival, or an earlier one.
    phase: usize,
    /// The end of that phase, in seconds.
    ends: f64,
    /// The last arrival, or the start of the phase.
    at: f64,
    /// Whether the next arrival is the first of its phase, which comes less than a whole gap after the start.
    first: bool,
    gaps: Gaps,
    random: StdRng,
}

impl Arrivals {
    /// The arrivals of consecutive `phases`.
    pub fn new(phases: Vec<Phase>, gaps: Gaps, seed: u64) -> Self {
        let ends = phases.first().map_or(0.0, |phase| phase.duration.as_secs_f64());
        Self { phases, phase: 0, ends, at: 0.0, first: true, gaps, random: StdRng::seed_from_u64(seed) }
    }

    fn gap(&mut self, per_second: f64) -> f64 {
        let gaps: f64 = match self.gaps {
            Gaps::Poisson => Exp1.sample(&mut self.random),
            // Several processes with equal gaps must not all send at the same moment.
            Gaps::Even if self.first => self.random.random(),
            Gaps::Even => 1.0,
        };
        gaps / per_second
    }

    /// A Poisson process has no memory, so each phase can start a new one.
    fn next_phase(&mut self) {
        self.phase += 1;
        self.at = self.ends;
        self.first = true;
        if let Some(phase) = self.phases.get(self.phase) {
            self.ends += phase.duration.as_secs_f64();
        }
    }
}

impl Iterator for Arrivals {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        loop {
            let phase = *self.phases.get(self.phase)?;
            if phase.per_second > 0.0 {
                let at = self.at + self.gap(phase.per_second);
                if at < self.ends {
                    (self.at, self.first) = (at, false);
                    return Some(Duration::from_secs_f64(at));
                }
            }
            self.next_phase();
        }
    }
}

/// An operation that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// The index of its class.
    pub class: usize,
    /// Its number within its class, from 0.
    pub number: u64,
    /// The time at which it is due, since the start of the run.
    pub at: Duration,
}

/// The arrivals of several classes, in the order of their times.
#[derive(Debug)]
pub struct MergedArrivals {
    classes: Vec<(Arrivals, Option<Duration>, u64)>,
}

impl MergedArrivals {
    /// Merges the arrivals of `classes`.
    pub fn new(classes: impl IntoIterator<Item = Arrivals>) -> Self {
        let first = |mut arrivals: Arrivals| {
            let next = arrivals.next();
            (arrivals, next, 0)
        };
        Self { classes: classes.into_iter().map(first).collect() }
    }
}

impl Iterator for MergedArrivals {
    type Item = Arrival;

    fn next(&mut self) -> Option<Arrival> {
        let due = self.classes.iter().enumerate().filter_map(|(class, (_, next, _))| Some((next.as_ref()?, class)));
        let (&at, class) = due.min()?;
        let (arrivals, next, count) = &mut self.classes[class];
        let number = *count;
        (*next, *count) = (arrivals.next(), number + 1);
        Some(Arrival { class, number, at })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase(seconds: u64, per_second: f64) -> Phase {
        Phase { duration: Duration::from_secs(seconds), per_second }
    }

    fn count_between(arrivals: &[Duration], from: u64, until: u64) -> usize {
        let range = Duration::from_secs(from)..Duration::from_secs(until);
        arrivals.iter().filter(|at| range.contains(*at)).count()
    }

    #[test]
    fn poisson_arrivals_have_the_right_rate_and_variance() {
        let arrivals: Vec<_> = Arrivals::new(vec![phase(100, 1_000.0)], Gaps::Poisson, 7).collect();
        // 100,000 are expected, with a standard deviation of 316: accept five of them either way.
        assert!(arrivals.len().abs_diff(100_000) < 1_600, "{}", arrivals.len());
        assert!(arrivals.is_sorted());
        // The variance of the counts in equal intervals equals their mean, so the ratio is 1, within about 1/sqrt(500)
        // = 0.045.
        let mut counts = vec![0.0; 1_000];
        for at in &arrivals {
            counts[(at.as_millis() / 100) as usize] += 1.0;
        }
        let mean = counts.iter().sum::<f64>() / 1_000.0;
        let variance = counts.iter().map(|count| (count - mean) * (count - mean)).sum::<f64>() / 1_000.0;
        assert!((0.75..1.25).contains(&(variance / mean)), "{variance} over {mean}");
    }

    #[test]
    fn a_schedule_depends_only_on_its_seed() {
        let arrivals = |seed| Arrivals::new(vec![phase(1, 500.0)], Gaps::Poisson, seed).collect::<Vec<_>>();
        assert_eq!(arrivals(1), arrivals(1));
        assert_ne!(arrivals(1), arrivals(2));
    }

    #[test]
    fn even_arrivals_have_equal_gaps() {
        let arrivals: Vec<_> = Arrivals::new(vec![phase(1, 100.0)], Gaps::Even, 3).collect();
        assert_eq!(arrivals.len(), 100);
        for pair in arrivals.windows(2) {
            assert_eq!((pair[1] - pair[0]).as_micros().div_ceil(10), 1_000);
        }
    }

    #[test]
    fn phases_have_their_own_rates() {
        let phases = vec![phase(10, 100.0), phase(10, 0.0), phase(10, 1_000.0)];
        let arrivals: Vec<_> = Arrivals::new(phases, Gaps::Poisson, 1).collect();
        assert!(count_between(&arrivals, 0, 10).abs_diff(1_000) < 160);
        assert_eq!(count_between(&arrivals, 10, 20), 0);
        assert!(count_between(&arrivals, 20, 30).abs_diff(10_000) < 500);
        assert_eq!(count_between(&arrivals, 30, 99), 0);
    }

    #[test]
    fn merged_classes_are_sorted_by_time_and_numbered_separately() {
        let class = |rate, seed| Arrivals::new(vec![phase(2, rate)], Gaps::Poisson, seed);
        let merged: Vec<_> = MergedArrivals::new([class(100.0, 1), class(10.0, 2)]).collect();
        assert!(merged.is_sorted_by_key(|arrival| arrival.at));
        for (index, (rate, seed)) in [(100.0, 1), (10.0, 2)].into_iter().enumerate() {
            let of_class = || merged.iter().filter(|arrival| arrival.class == index);
            assert!(of_class().map(|arrival| arrival.number).eq(0..of_class().count() as u64));
            assert!(of_class().map(|arrival| arrival.at).eq(class(rate, seed)));
        }
    }
}
