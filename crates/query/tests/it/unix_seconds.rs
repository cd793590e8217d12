//! Doubles of Unix seconds as event times and cut-offs.

use granary_types::EventTime;
use proptest::prelude::*;

fn doubles() -> impl Strategy<Value = f64> {
    let decimal = |(whole, fraction, digits): (i64, u32, usize)| {
        format!("{whole}.{}", &format!("{fraction:09}")[..digits]).parse().expect("a decimal")
    };
    let whole = prop_oneof![-2_i64..2, -20_000_000_000_i64..20_000_000_000];
    prop_oneof![4 => (whole, 0_u32..1_000_000_000, 0_usize..=9).prop_map(decimal), 1 => prop::num::f64::ANY]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn double_must_be_read_like_its_shortest_text(seconds in doubles()) {
        prop_assert_eq!(EventTime::from_seconds(seconds), EventTime::parse_seconds(&format!("{seconds:e}")).ok());
    }
}
