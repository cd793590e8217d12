//! Parses and prints features with their types, such as `age:Integral`.

use std::str::FromStr;

use granary_proto::convert::{type_from_wire, type_to_wire};
use granary_proto::v1::Feature;
use granary_types::FeatureType;
use granary_types::feature_type::{self, parse_type_name};

/// A feature and its type.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FeatureArg(pub(crate) Feature);

impl FromStr for FeatureArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, kind) = text.split_once(':').ok_or("expected NAME:TYPE, such as age:Integral")?;
        let (kind, collection) = parse_type_name(kind).ok_or_else(|| {
            let scalars = FeatureType::ALL.map(FeatureType::name).join(", ");
            format!("{kind:?} is not a type: {scalars}, List<T>, Set<T>, Vector<N> or Vector<T,N>")
        })?;
        Ok(Self(Feature { name: name.to_owned(), ..type_to_wire(kind, collection) }))
    }
}

/// The text of a feature's type that [`FeatureArg`] parses.
pub(crate) fn type_name(feature: &Feature) -> String {
    let name = |(kind, collection)| feature_type::type_name(kind, collection);
    type_from_wire(feature).map_or_else(|| "unknown".to_owned(), name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_type_can_be_parsed() {
        for kind in
            FeatureType::ALL.map(FeatureType::name).into_iter().chain(["List<String>", "Set<Integral>", "Vector<128>"])
        {
            let parsed: FeatureArg = format!("x:{kind}").parse().expect(kind);
            assert_eq!((parsed.0.name.as_str(), type_name(&parsed.0).as_str()), ("x", kind));
        }
        for text in ["x", "x:", "x:string"] {
            assert!(text.parse::<FeatureArg>().is_err(), "{text:?} was accepted");
        }
    }
}
