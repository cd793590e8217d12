//! Rate limiting of the log: a warning that repeats is logged once a minute, with a count.
//!
//! While one replica is missing, Raft groups would otherwise log hundreds of equal warnings a minute.

use std::collections::HashMap;
use std::collections::hash_map::{DefaultHasher, Entry};
use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use granary_runtime::Runtime;
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const INTERVAL: Duration = Duration::from_secs(60);
/// The most different warnings that are remembered. If there are more, some repetitions are logged.
const WARNINGS_MAX: usize = 1_000;

/// Formats events with `F`, except warnings that are equal to one of the last minute.
pub(super) struct RepeatedWarnings<F> {
    format: F,
    runtime: Runtime,
    /// By the hash of their source location and fields.
    warnings: Mutex<HashMap<u64, Warning>>,
}

/// A warning that was logged.
struct Warning {
    logged_at: Instant,
    /// Equal ones since then.
    repeated: u64,
}

impl<F> RepeatedWarnings<F> {
    pub(super) fn new(format: F, runtime: Runtime) -> Self {
        Self { format, runtime, warnings: Mutex::default() }
    }

    /// How often this warning was left out since it was logged last; `None` if it must be left out, too.
    fn repetitions(&self, key: u64, now: Instant) -> Option<u64> {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.len() >= WARNINGS_MAX {
            warnings.retain(|_, warning| now < warning.logged_at + INTERVAL);
        }
        if warnings.len() >= WARNINGS_MAX {
            warnings.clear();
        }
        match warnings.entry(key) {
            Entry::Occupied(mut known) if now < known.get().logged_at + INTERVAL => {
                known.get_mut().repeated += 1;
                None
            }
            Entry::Occupied(mut known) => Some(known.insert(Warning { logged_at: now, repeated: 0 }).repeated),
            Entry::Vacant(new) => {
                new.insert(Warning { logged_at: now, repeated: 0 });
                Some(0)
            }
        }
    }
}

impl<S, N, F> FormatEvent<S, N> for RepeatedWarnings<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        if *event.metadata().level() != Level::WARN {
            return self.format.format_event(context, writer, event);
        }
        match self.repetitions(hash(event), self.runtime.instant()) {
            None => Ok(()),
            Some(0) => self.format.format_event(context, writer, event),
            Some(repeated) => {
                let mut line = String::new();
                self.format.format_event(context, Writer::new(&mut line), event)?;
                writer.write_str(&with_count(&line, repeated))
            }
        }
    }
}

/// Adds the count to a line of text, or to one JSON object.
fn with_count(line: &str, repeated: u64) -> String {
    let line = line.trim_end();
    match line.strip_suffix('}').filter(|_| line.starts_with('{')) {
        Some(fields) => format!("{fields},\"repeated\":{repeated}}}\n"),
        None => format!("{line} repeated={repeated}\n"),
    }
}

fn hash(event: &Event<'_>) -> u64 {
    let mut fields = FieldHasher(DefaultHasher::new());
    event.metadata().callsite().hash(&mut fields.0);
    event.record(&mut fields);
    fields.0.finish()
}

/// Hashes the fields of an event as they would be printed.
struct FieldHasher(DefaultHasher);

impl Write for FieldHasher {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

impl Visit for FieldHasher {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Hashing does not fail; a value whose own formatting fails is hashed as far as it goes.
        let _ = write!(self, "{}={value:?};", field.name());
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use tracing_subscriber::fmt::MakeWriter;

    use super::*;

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("no panic").extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl<'a> MakeWriter<'a> for Log {
        type Writer = Self;

        fn make_writer(&'a self) -> Self {
            self.clone()
        }
    }

    #[test]
    fn equal_warnings_must_be_logged_once() {
        let log = Log::default();
        let lines = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).without_time();
        let subscriber = lines.map_event_format(|format| RepeatedWarnings::new(format, Runtime::system())).finish();
        tracing::subscriber::with_default(subscriber, || {
            for group in [1, 1, 2, 1] {
                tracing::warn!(group, "replica is missing");
                tracing::info!("started");
            }
        });
        let text = String::from_utf8(log.0.lock().expect("no panic").clone()).expect("UTF-8");
        let lines: Vec<_> = text.lines().map(|line| line.rsplit_once(": ").expect("a target").1).collect();
        let (one, two) = ("replica is missing group=1", "replica is missing group=2");
        assert_eq!(lines, [one, "started", "started", two, "started", "started"]);
    }

    #[test]
    fn a_repeated_warning_must_be_logged_once_a_minute_with_its_count() {
        let (warnings, start) = (RepeatedWarnings::new((), Runtime::system()), Instant::now());
        let at = |seconds| warnings.repetitions(7, start + Duration::from_secs(seconds));
        assert_eq!([at(0), at(1), at(59), at(60), at(61), at(200)], [Some(0), None, None, Some(2), None, Some(1)]);
    }

    #[test]
    fn the_count_must_be_a_field_of_json_lines() {
        assert_eq!(with_count("{\"level\":\"WARN\"}\n", 3), "{\"level\":\"WARN\",\"repeated\":3}\n");
    }
}
