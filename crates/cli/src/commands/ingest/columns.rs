//! Packs the values of a feature, as the rules of files have converted them, into a column to send.

use granary_client::{PutColumn, RawValue, Texts, Values};
use granary_types::{Packed, Scalar};

/// `None` if the values are of several kinds, as when a text stands among lists.
pub(super) fn column_of(feature: &str, values: &[Option<RawValue>]) -> Option<PutColumn> {
    let packed = match values.iter().flatten().next() {
        None | Some(RawValue::Text(_)) => {
            Values::Texts(each(values, |it| if let RawValue::Text(text) = it { Some(text.as_str()) } else { None })?)
        }
        Some(RawValue::Integral(_)) => {
            Values::Integers(each(values, |it| if let RawValue::Integral(number) = it { Some(*number) } else { None })?)
        }
        Some(RawValue::Fractional(_)) => {
            Values::Doubles(each(
                values,
                |it| if let RawValue::Fractional(number) = it { Some(*number) } else { None },
            )?)
        }
        Some(first) => match packed(first).map(|first| (first.as_scalar(), first.as_floats())) {
            Some((Some(first), _)) => scalars(first, values)?,
            Some((None, Some(_))) => {
                let lists: Vec<&[[u8; 4]]> = each(values, |it| packed(it)?.as_floats())?;
                let floats = lists.iter().copied().flatten().copied().map(f32::from_le_bytes);
                Values::Lists(counts(&lists)?, Box::new(Values::Floats(floats.collect())))
            }
            _ => {
                let lists: Vec<Vec<String>> = each(values, element_texts)?;
                Values::Lists(counts(&lists)?, Box::new(lists.iter().flatten().collect::<Texts>().into()))
            }
        },
    };
    Some(PutColumn::new(feature, packed).present(values.iter().map(Option::is_some)))
}

/// Converts each value, and has a placeholder for each that is missing.
fn each<'a, T: Default, C: FromIterator<T>>(
    values: &'a [Option<RawValue>],
    convert: impl Fn(&'a RawValue) -> Option<T>,
) -> Option<C> {
    values.iter().map(|value| value.as_ref().map_or_else(|| Some(T::default()), &convert)).collect()
}

fn packed(value: &RawValue) -> Option<Packed<&[u8]>> {
    if let RawValue::Packed(packed) = value { Some(packed.view()) } else { None }
}

fn scalars(first: Scalar<'_>, values: &[Option<RawValue>]) -> Option<Values> {
    macro_rules! all {
        ($kind:ident) => {
            each(values, |it| if let Scalar::$kind(scalar) = packed(it)?.as_scalar()? { Some(scalar) } else { None })?
        };
    }
    Some(match first {
        Scalar::Boolean(_) => Values::Booleans(all!(Boolean)),
        Scalar::Timestamp(_) => Values::Timestamps(all!(Timestamp)),
        Scalar::Float32(_) => Values::Floats(all!(Float32)),
        Scalar::Bytes(_) => Values::Blobs(all!(Bytes)),
        _ => Values::Texts(each(values, |it| Some(packed(it)?.as_scalar()?.text()))?),
    })
}

/// As in a single put, the elements of a collection are texts unless they are floats of 32 bits.
fn element_texts(value: &RawValue) -> Option<Vec<String>> {
    if let RawValue::List(texts) = value {
        return Some(texts.clone());
    }
    Some(packed(value).filter(|packed| packed.is_collection())?.elements_as_put().map(Scalar::text).collect())
}

fn counts<T>(lists: &[impl AsRef<[T]>]) -> Option<Vec<u32>> {
    lists.iter().map(|list| list.as_ref().len().try_into().ok()).collect()
}

#[cfg(test)]
mod tests {
    use granary_row::Cells;
    use granary_types::FeatureType;

    use super::*;

    fn sent(value: RawValue) -> RawValue {
        let column = column_of("f", &[None, Some(value.clone()), None, Some(value)]).expect("one kind");
        assert_eq!([0, 1, 2, 3].map(|row| column.present.get(row)), [false, true, false, true]);
        Cells::new(column.values).expect("the lengths match").get(3).map_text(str::to_owned)
    }

    #[test]
    fn a_column_has_the_values_of_single_puts() {
        let scalars = [Scalar::Boolean(true), Scalar::Timestamp(7), Scalar::Float32(0.1), Scalar::Bytes(b"\xff")];
        let list = RawValue::List(vec!["1".to_owned(), "-2".to_owned()]);
        let others = ["é".into(), 7.into(), 0.5.into(), list.clone(), Packed::floats(&[0.1, 2.0]).into()];
        for value in scalars.map(RawValue::from).into_iter().chain(others) {
            assert_eq!(sent(value.clone()), value);
        }
        assert_eq!(sent(Packed::collection(FeatureType::Integral, [1, -2].map(Scalar::Integral)).into()), list);
        assert_eq!(column_of("f", &[Some(list), Some("no list".into())]), None);
    }
}
