//! Tests of the recording of spans.

use super::*;

#[derive(Debug, Default)]
struct Collected(Mutex<Vec<(Vec<SpanData>, usize)>>);

impl TraceSink for Collected {
    fn finish(&self, trace: &FinishedTrace<'_>) {
        self.0.lock().push(trace.spans());
    }
}

fn begin(sink: &Arc<Collected>) -> Trace {
    Trace::begin(Arc::<Collected>::clone(sink), Origin::default()).named("test", "put")
}

#[test]
fn each_request_has_the_spans_of_its_batch_up_to_its_own_end() {
    let sink = Arc::default();
    let (impatient, patient) = (begin(&sink), begin(&sink));
    let mut waiting = [&impatient, &patient].map(|trace| CURRENT.sync_scope(trace.context(), || span("queue")));
    let call = CURRENT.sync_scope(batch(waiting.iter_mut()), || span("call"));
    drop(impatient);
    CURRENT.sync_scope(call.context(), || remote_spans(&[("commit", u64::MAX)]));
    drop(call);
    drop(patient);

    let traces = sink.0.lock();
    let [first, second] = [&traces[0].0, &traces[1].0]
        .map(|spans| spans.iter().map(|span| (&*span.name, span.parent, span.error)).collect::<Vec<_>>());
    assert_eq!(first, [("queue", None, None), ("call", None, Some("unfinished"))]);
    assert_eq!(second, [("queue", None, None), ("call", None, None), ("commit", Some(1), None)]);
}

#[test]
fn spans_beyond_the_limits_are_only_counted() {
    let sink = Arc::default();
    let trace = begin(&sink);
    for _ in 0..100 {
        let mut waiting = [CURRENT.sync_scope(trace.context(), || span("queue"))];
        CURRENT.sync_scope(batch(waiting.iter_mut()), || (0..10).for_each(|_| drop(span("call"))));
    }
    drop(trace);
    let (spans, dropped) = sink.0.lock().remove(0);
    assert_eq!((spans.len(), spans.len() + dropped), (ALL_SPANS_MAX, 100 + 10 * SPANS_MAX));
}

#[test]
fn only_a_valid_traceparent_is_used() {
    let parse = |header: String| TraceParent::parse(header.as_bytes());
    let ids = format!("{:032x}-{:016x}", 0xab, 0xcd);
    let expected = TraceParent { trace_id: 0xab, span_id: 0xcd, is_sampled: true };
    assert_eq!(parse(format!("00-{ids}-03")), Some(expected));
    assert_eq!(parse(format!("01-{ids}-02-more")), Some(TraceParent { is_sampled: false, ..expected }));
    for (version, flags) in [("ff", "01"), ("00", "01-more"), ("00", "1"), ("00", "+1")] {
        assert_eq!(parse(format!("{version}-{ids}-{flags}")), None, "{version} {flags}");
    }
    for ids in [ids.to_uppercase(), ids.replace("ab", "00"), ids.replace("cd", "00"), String::new()] {
        assert_eq!(parse(format!("00-{ids}-01")), None, "{ids}");
    }
}
