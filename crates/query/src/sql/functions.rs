//! The operators of both dialects, whose rules differ from DataFusion's.
//!
//! * [`arithmetic`]: operators fail on overflow and support intervals.
//! * [`intervals`]: multiplication, division and texts of intervals.

pub(crate) mod arithmetic;
pub(crate) mod intervals;
