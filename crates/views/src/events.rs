//! Turns rows of a source into the events of a view. The forwarder, the repair and training sets all do that here.

use granary_expressions::{Engine, Evaluated, Program, variables_of};
use granary_row::RowView;
use granary_row::columns::Column;
use granary_types::composite_key::join_parts;
use granary_types::computed::{Variable, WindowView};
use granary_types::{Error, Feature, NumberText, RecordIdentifier, Scalar};
use granary_windows::Layout;

/// Evaluates the keys and the arguments of a view for encoded rows.
#[derive(Debug)]
pub struct ViewProgram {
    program: Box<dyn Program>,
    inputs: Vec<Feature>,
}

impl ViewProgram {
    /// # Errors
    /// As [`Engine::compile`].
    pub fn compile(engine: &dyn Engine, view: &WindowView) -> Result<Self, Error> {
        let expressions: Vec<_> = view.expressions().cloned().collect();
        let inputs = variables_of(&expressions).iter().map(Variable::as_feature).collect();
        Ok(Self { program: engine.compile(&expressions)?, inputs })
    }

    /// # Errors
    /// `Corrupt` for bytes that are no row of the source.
    pub fn evaluate<'a>(&self, rows: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<Evaluated, Error> {
        let count = rows.len();
        let mut columns: Vec<_> = self.inputs.iter().map(|feature| Column::new(feature, count)).collect();
        for row in rows {
            let row = RowView::open(row)?;
            for column in &mut columns {
                match row.value(column.feature) {
                    Some(value) if column.push(value) => {}
                    Some(_) => {
                        return Err(
                            granary_row::Error::Corrupt("a value does not have its feature's type".to_owned()).into()
                        );
                    }
                    None => column.push_none(),
                }
            }
        }
        self.program.evaluate(columns, count)
    }
}

/// The keys and the arguments of some rows.
#[derive(Debug)]
pub struct EventColumns<'a> {
    layout: &'a Layout,
    keys: Vec<Vec<Option<Scalar<'a>>>>,
    arguments: Vec<Vec<Option<Scalar<'a>>>>,
}

impl<'a> EventColumns<'a> {
    /// `evaluated` has the results of [`WindowView::expressions`].
    pub fn new(view: &WindowView, layout: &'a Layout, evaluated: &'a Evaluated) -> Self {
        let mut keys: Vec<Vec<_>> = evaluated.columns.iter().map(|column| column.scalars().collect()).collect();
        Self { layout, arguments: keys.split_off(view.keys.len()), keys }
    }

    /// Appends the record identifier of a row's entity to `out`. Returns `false` and appends nothing if a key is null
    /// or empty, or if the identifier is too long.
    #[inline]
    pub fn append_entity(&self, row: usize, out: &mut String) -> bool {
        let key = |column: &Vec<Option<Scalar<'a>>>| column[row].filter(|key| !matches!(key, Scalar::String("")));
        let mut append =
            |entity: &str| RecordIdentifier::check(entity.as_bytes()).map(|()| out.push_str(entity)).is_ok();
        match &self.keys[..] {
            [only] => key(only).is_some_and(|key| append(key.text_in(&mut NumberText::default()))),
            parts => {
                let texts: Option<Vec<_>> = parts.iter().map(|part| key(part).map(Scalar::text)).collect();
                texts.is_some_and(|texts| append(&join_parts(texts)))
            }
        }
    }

    /// Appends the [values](granary_windows::Event::values) of a row's event to `out`.
    #[inline]
    pub fn append_values(&self, row: usize, out: &mut Vec<u8>) {
        self.layout.encode_values(|argument| self.arguments[argument][row], out);
    }
}
