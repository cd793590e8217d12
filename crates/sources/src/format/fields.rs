//! Finds some fields in a JSON object, also in nested objects, without copying or converting anything.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use granary_types::Error;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue as Json;

/// The JSON of each wanted field, by its index; `None` for a field that the object lacks.
pub(crate) type Slots<'a> = Vec<Option<Cow<'a, str>>>;

/// The wanted members of an object.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    members: HashMap<String, Fields, ahash::RandomState>,
    /// Set if this object is wanted as a whole.
    index: Option<usize>,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl Fields {
    /// `card.number` is the member `number` of the member `card`, or a member with a dot in its name.
    pub(crate) fn add(&mut self, path: &str, index: usize) {
        self.members.entry(path.to_owned()).or_default().index = Some(index);
        path.split('.').fold(self, |fields, name| fields.members.entry(name.to_owned()).or_default()).index =
            Some(index);
    }

    /// Fills the slots of the wanted fields.
    ///
    /// # Errors
    /// `Invalid` for other JSON than an object, for a wanted field that occurs twice, and with `is_strict` for any other field.
    pub(crate) fn find<'a>(&self, json: &'a str, is_strict: bool, slots: &mut Slots<'a>) -> Result<(), Error> {
        let (mut parser, mut refusal) = (serde_json::Deserializer::from_str(json), None);
        let parsed = parser
            .deserialize_map(Finder { fields: self, is_strict, slots, refusal: &mut refusal })
            .and_then(|()| parser.end());
        parsed.map_err(|error| {
            refusal.unwrap_or_else(|| Error::invalid(format!("expected a JSON object: {:.200}", error.to_string())))
        })
    }

    fn take<'a>(&self, name: &str, json: &'a str, slots: &mut Slots<'a>) -> Result<(), Error> {
        if self.index.is_some_and(|index| slots[index].replace(json.into()).is_some()) {
            return Err(Error::invalid(format!("the field {name:?} occurs twice")));
        }
        if self.members.is_empty() || json == "null" {
            return Ok(());
        }
        self.find(json, false, slots).map_err(|error| Error::invalid(format!("the field {name:?}: {error}")))
    }
}

struct Finder<'a, 'b> {
    fields: &'b Fields,
    is_strict: bool,
    slots: &'b mut Slots<'a>,
    refusal: &'b mut Option<Error>,
}

impl<'a> Visitor<'a> for Finder<'a, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((Name(name), json)) = map.next_entry::<Name<'a>, &'a Json>()? {
            *self.refusal = match self.fields.members.get(&*name) {
                Some(wanted) => wanted.take(&name, json.get(), self.slots).err(),
                None => self.is_strict.then(|| {
                    Error::invalid(format!(
                        "no feature takes the field \"{name:.100}\": add the feature, or end the source's statement with AS SELECT *"
                    ))
                }),
            };
            if self.refusal.is_some() {
                return Err(A::Error::custom("refused"));
            }
        }
        Ok(())
    }
}
