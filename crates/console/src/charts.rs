//! Charts of distributions, as SVG. Their colours come from the style sheet.

use std::fmt::Write;

use granary_proto::internal::TimelinePoint;
use granary_proto::v1::{Distribution, FeatureProfile};
use maud::{Markup, html};

use crate::format::{MEDIAN, number, percent, shortened, time};
use crate::layout::table;

/// The size of a chart, and of its plot within it.
const WIDTH: f64 = 560.0;
const HEIGHT: f64 = 220.0;
const PLOT: Area = Area { left: 64.0, top: 12.0, width: WIDTH - 76.0, height: HEIGHT - 40.0 };
const SMALL: Area = Area { left: 1.0, top: 1.0, width: 120.0, height: 26.0 };

#[derive(Clone, Copy)]
struct Area {
    left: f64,
    top: f64,
    width: f64,
    height: f64,
}

impl Area {
    /// The coordinates of a point whose own are from 0 to 1.
    fn point(self, x: f64, y: f64) -> String {
        format!("{:.1},{:.1}", self.left + x * self.width, self.top + (1.0 - y.clamp(0.0, 1.0)) * self.height)
    }
}

/// Histograms with the same bins, by the name of their series.
struct Histograms {
    series: Vec<(&'static str, Vec<f64>)>,
    range: (f64, f64),
}

/// The distributions that a feature has, with the names of their series.
pub(crate) fn series(feature: &FeatureProfile) -> impl Iterator<Item = (&'static str, &Distribution)> + Clone {
    let all = [("written", &feature.written), ("training", &feature.training), ("served", &feature.served)];
    all.into_iter().filter_map(|(name, distribution)| Some((name, distribution.as_ref()?)))
}

impl Histograms {
    /// Of numbers, without the outer step of quantiles at each end, which one wild value would stretch.
    fn of_numbers<'a>(all: impl Iterator<Item = (&'static str, &'a Distribution)>, bins: u32) -> Option<Self> {
        let all: Vec<_> = all.filter(|(_, it)| it.quantiles.len() > 3).collect();
        let rows = all.iter().map(|(_, it)| it.sampled_rows).max()?;
        let all: Vec<_> = all.into_iter().map(|(name, it)| (name, &it.quantiles[..])).collect();
        let low = all.iter().map(|(_, quantiles)| quantiles[1]).reduce(f64::min)?;
        let high = all.iter().map(|(_, quantiles)| quantiles[quantiles.len() - 2]).reduce(f64::max)?;
        let is_whole =
            all.iter().all(|(_, quantiles)| quantiles[1..quantiles.len() - 1].iter().all(|it| it.fract() == 0.0));
        // Whole numbers get bins of a whole width, or some bins would be empty and others twice as high.
        let (range, bins) = match ((high - low + 1.0) / f64::from(bins)).ceil() {
            width if is_whole || low == high => {
                let bins = ((high - low + 1.0) / width).ceil();
                ((low - 0.5, low - 0.5 + bins * width), bins as u32)
            }
            // In a small sample, narrow bins would be empty by chance.
            _ => ((low, high), u64::from(bins).min(rows / 40).max(3) as u32),
        };
        let edge = |bin: u32| range.0 + (range.1 - range.0) * f64::from(bin) / f64::from(bins);
        let shares = |quantiles: &[f64]| {
            let below = |bin: u32| share_below(quantiles, if bin == bins { range.1.next_up() } else { edge(bin) });
            (0..bins).map(|bin| below(bin + 1) - below(bin)).collect()
        };
        (range.1 - range.0)
            .is_normal()
            .then(|| Self { series: all.iter().map(|(name, it)| (*name, shares(it))).collect(), range })
    }

    fn of_categories(feature: &FeatureProfile) -> Option<Self> {
        let names = category_names(feature);
        let shares = |it: &Distribution| names.iter().map(|name| share_of(it, name)).collect();
        (!names.is_empty())
            .then(|| Self { series: series(feature).map(|(name, it)| (name, shares(it))).collect(), range: (0.0, 0.0) })
    }

    fn highest(&self) -> f64 {
        self.series.iter().flat_map(|(_, shares)| shares).fold(f64::MIN_POSITIVE, |most, share| most.max(*share))
    }

    /// What is written is drawn as bars, and the others as lines of steps.
    fn draw(&self, area: Area) -> Markup {
        let path = |is_bars: bool, shares: &[f64]| {
            let (width, highest, mut path) = (1.0 / shares.len() as f64, self.highest(), String::new());
            for (index, share) in shares.iter().enumerate() {
                let (x, y) = (index as f64 * width, share / highest);
                let [left, right] = if is_bars { [x + 0.06 * width, x + 0.94 * width] } else { [x, x + width] };
                let _ = match is_bars {
                    true => write!(
                        path,
                        "M{} {} {} {}Z",
                        area.point(left, 0.0),
                        area.point(left, y),
                        area.point(right, y),
                        area.point(right, 0.0)
                    ),
                    false => write!(
                        path,
                        "{}{} {}",
                        if index == 0 { "M" } else { " " },
                        area.point(left, y),
                        area.point(right, y)
                    ),
                };
            }
            path
        };
        html! {
            @for (name, shares) in &self.series {
                path class={ (if *name == "written" { "bars " } else { "line " }) (name) } d=(path(*name == "written", shares)) {}
            }
        }
    }
}

/// The share of the values below `value`, if they are spread evenly between quantiles of equal steps.
pub(crate) fn share_below(quantiles: &[f64], value: f64) -> f64 {
    match quantiles.partition_point(|quantile| *quantile < value) {
        0 => 0.0,
        next if next == quantiles.len() => 1.0,
        next => {
            let within = (value - quantiles[next - 1]) / (quantiles[next] - quantiles[next - 1]);
            (next as f64 - 1.0 + within.min(1.0)) / (quantiles.len() - 1) as f64
        }
    }
}

/// The frequent values of all series, those of the training set first.
fn category_names(feature: &FeatureProfile) -> Vec<&str> {
    let mut names: Vec<&str> = Vec::new();
    for value in
        [&feature.training, &feature.written, &feature.served].into_iter().flatten().flat_map(|it| &it.frequent_values)
    {
        if !names.contains(&value.value.as_str()) {
            names.push(&value.value);
        }
    }
    names
}

fn share_of(distribution: &Distribution, name: &str) -> f64 {
    distribution.frequent_values.iter().find(|value| value.value == name).map_or(0.0, |value| value.share)
}

/// A histogram for a row of a table.
pub(crate) fn small_histogram(feature: &FeatureProfile) -> Markup {
    let feature = &written_then_and_now(feature);
    let numbers = Histograms::of_numbers(series(feature), 16);
    let Some(histograms) = numbers.or_else(|| Histograms::of_categories(feature)) else { return html! {} };
    html! { svg.small width="122" height="28" role="img" aria-label={ "Histogram of " (feature.name) } { (histograms.draw(SMALL)) } }
}

/// A profile whose only series are the written values, and the puts behind the training set.
pub(crate) fn written_then_and_now(feature: &FeatureProfile) -> FeatureProfile {
    FeatureProfile { served: None, training: feature.written_for_training.clone(), ..feature.clone() }
}

/// The distributions of a feature: a histogram of numbers, or a table of frequent texts. `None` if neither is known.
pub(crate) fn distribution(feature: &FeatureProfile) -> Option<Markup> {
    let Some(histograms) = Histograms::of_numbers(series(feature), 24) else { return categories(feature) };
    let ((low, high), highest) = (histograms.range, histograms.highest());
    Some(html! {
        svg.chart viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label={ "Histogram of " (feature.name) } {
            (axes([low, f64::midpoint(low, high), high].map(number), [0.0, highest / 2.0, highest].map(percent)))
            (histograms.draw(PLOT))
        }
        p.legend { @for (name, _) in &histograms.series { span class=(name) { (name) } } }
        p.muted { "The shares are estimated from 41 quantiles, without the outer 2.5 % at each end." }
    })
}

fn categories(feature: &FeatureProfile) -> Option<Markup> {
    let (names, highest) = (category_names(feature), Histograms::of_categories(feature)?.highest());
    let header: Vec<&str> = ["Value"].into_iter().chain(series(feature).map(|(name, _)| name)).collect();
    let rows = html! {
        @for value in names {
            tr {
                th scope="row" { @if value.is_empty() { "(empty)" } @else { (shortened(value)) } }
                @for (name, distribution) in series(feature) {
                    @let share = share_of(distribution, value);
                    td {
                        @if share > 0.0 { @if distribution.is_estimate { "≈ " } (percent(share)) } @else { span.muted { "rare or none" } }
                        svg width="100" height="5" aria-hidden="true" { rect class={ "bars " (name) } width=(format!("{:.1}", 100.0 * share / highest)) height="5" {} }
                    }
                }
            }
        }
    };
    Some(table("Frequent values", &header, rows))
}

/// Grid lines, with labels for the start, the middle and the end of each axis.
fn axes(x_labels: [String; 3], y_labels: [String; 3]) -> Markup {
    html! {
        @for (place, label) in [0.0, 0.5, 1.0].into_iter().zip(y_labels) {
            path.grid d={ "M" (PLOT.point(0.0, place)) " " (PLOT.point(1.0, place)) } {}
            text x=(PLOT.left - 6.0) y=(PLOT.top + (1.0 - place) * PLOT.height + 4.0) text-anchor="end" { (label) }
        }
        @for ((place, anchor), label) in [(0.0, "start"), (0.5, "middle"), (1.0, "end")].into_iter().zip(x_labels) {
            text x=(PLOT.left + place * PLOT.width) y=(HEIGHT - 8.0) text-anchor=(anchor) { (label) }
        }
    }
}

/// Points of a timeline with three values each, of which the outer two make a band.
struct Curve {
    points: Vec<(i64, [f64; 3])>,
    period_us: i64,
}

impl Curve {
    fn new(points: &[TimelinePoint], period_us: i64, values: impl Fn(&TimelinePoint) -> Option<[f64; 3]>) -> Self {
        let known = points.iter().filter_map(|point| Some((point.start_us, values(point)?)));
        Self { points: known.filter(|(_, values)| values.iter().all(|value| value.is_finite())).collect(), period_us }
    }

    /// `reference` is drawn as a line across. The scale includes `origin`, if there is one.
    fn draw(
        &self,
        name: &str,
        label: fn(f64) -> String,
        origin: Option<f64>,
        reference: Option<f64>,
    ) -> Option<Markup> {
        let (first, last) = (self.points.first()?.0, self.points.last()?.0);
        let values = self.points.iter().flat_map(|(_, values)| *values).chain(origin).chain(reference);
        let (low, high) = values.fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)));
        let high = if high > low { high } else { low + 1.0 };
        let x = |time_us: i64| if last > first { (time_us - first) as f64 / (last - first) as f64 } else { 0.5 };
        let y = |value: f64| (value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0);
        let (mut band, mut line) = (String::new(), String::new());
        // A period without events interrupts the curve.
        for run in self.points.chunk_by(|one, next| next.0 - one.0 <= self.period_us) {
            let along = |index: usize| {
                let ends = move |(time_us, values): &(i64, [f64; 3])| {
                    let margins: &[f64] = if run.len() == 1 { &[-0.008, 0.008] } else { &[0.0] };
                    margins.iter().map(|margin| PLOT.point(x(*time_us) + margin, y(values[index]))).collect::<Vec<_>>()
                };
                run.iter().flat_map(ends)
            };
            let _ = write!(band, "M{}Z", along(0).chain(along(2).rev()).collect::<Vec<_>>().join(" "));
            let _ = write!(line, "M{}", along(1).collect::<Vec<_>>().join(" "));
        }
        let date = |time_us: i64| {
            time(time_us)
                .replace('T', " ")
                .get(if self.period_us < 86_400_000_000 { 5..16 } else { 0..10 })
                .unwrap_or_default()
                .to_owned()
        };
        let dates = if last > first {
            [date(first), date(first.midpoint(last)), date(last)]
        } else {
            [String::new(), date(first), String::new()]
        };
        Some(html! {
            svg.chart viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" aria-label=(name) {
                (axes(dates, [low, f64::midpoint(low, high), high].map(label)))
                path.band.written d=(band) {}
                @if let Some(value) = reference { path.line.training d={ "M" (PLOT.point(0.0, y(value))) " " (PLOT.point(1.0, y(value))) } {} }
                path.line.written d=(line) {}
            }
        })
    }
}

/// The values, the share of nulls and the number of puts of a feature over event time, each with its title.
pub(crate) fn over_time(
    points: &[TimelinePoint],
    period_us: i64,
    ordinal: usize,
    training: Option<&Distribution>,
) -> Vec<(&'static str, Markup)> {
    let of = |point: &TimelinePoint| point.values.get(4 * ordinal..4 * ordinal + 4).map(<[f64]>::to_vec);
    let values = Curve::new(points, period_us, |point| of(point).map(|values| [values[1], values[2], values[3]]));
    let nulls = Curve::new(points, period_us, |point| of(point).map(|values| [values[0]; 3]));
    let puts = Curve::new(points, period_us, |point| Some([point.puts as f64; 3]));
    let (median, null_share) =
        (training.and_then(|it| it.quantiles.get(MEDIAN).copied()), training.map(|it| it.null_share));
    type Label = fn(f64) -> String;
    let charts: [(_, _, Label, _, _); 3] = [
        ("Median, and 5% to 95%", values, number, None, median),
        ("Nulls", nulls, percent, Some(0.0), null_share),
        ("Puts", puts, number, Some(0.0), None),
    ];
    let draw = |(title, curve, label, origin, reference): (_, Curve, _, _, _)| {
        Some((title, curve.draw(title, label, origin, reference)?))
    };
    charts.into_iter().filter_map(draw).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(quantiles: impl Iterator<Item = f64>) -> Vec<f64> {
        let distribution =
            Distribution { sampled_rows: 10_000, quantiles: quantiles.collect(), ..Distribution::default() };
        let mut histograms = Histograms::of_numbers([("written", &distribution)].into_iter(), 4).expect("numbers");
        histograms.series.remove(0).1.into_iter().map(|share| (share * 100.0).round()).collect()
    }

    #[test]
    fn a_histogram_has_the_shares_of_the_quantiles() {
        assert_eq!(histogram((0..=40).map(|step| if step == 40 { 1e300 } else { f64::from(step) + 0.25 })), [24.0; 4]);
        assert_eq!(histogram((0..=40).map(|step| f64::from(u8::from(step > 30)))), [76.0, 24.0]);
        assert_eq!(histogram([7.5; 41].into_iter()), [100.0]);
    }
}
