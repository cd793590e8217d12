//! The header `traceparent` of W3C Trace Context.

/// The span of a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The id of the caller's trace.
    pub trace_id: u128,
    /// The id of the caller's span.
    pub span_id: u64,
    /// Whether the caller exports its trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses the header. `None` for an invalid header, which the standard says to ignore.
    pub fn parse(header: &[u8]) -> Option<Self> {
        let mut fields = header.split(|byte| *byte == b'-');
        let mut next = |digits: usize| fields.next().filter(|field| field.len() == digits).and_then(hexadecimal);
        let (version, trace_id, span_id, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        // Later versions may append fields.
        let is_valid = version != 0xff && (version > 0 || fields.next().is_none()) && trace_id != 0 && span_id != 0;
        is_valid.then_some(Self { trace_id, span_id: span_id as u64, is_sampled: flags & 1 == 1 })
    }
}

fn hexadecimal(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0_u128, |number, digit| match digit {
        b'0'..=b'9' => Some((number << 4) | u128::from(digit - b'0')),
        b'a'..=b'f' => Some((number << 4) | u128::from(digit - b'a' + 10)),
        _ => None,
    })
}
