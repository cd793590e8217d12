//! A table with as much of a result as fits the terminal. The lines below the table say what is left out.

use std::num::NonZeroUsize;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use console::{Alignment, measure_text_width, pad_str, truncate_str};
use granary_offline_store::IS_DELETED;
use granary_types::feature_group::{RESERVED_FEATURE_NAMES, RESERVED_FEATURE_PREFIX};

use super::counted;
use super::terminal::{Screen, escape_cell};

/// The least and the most rows that are shown by default, whatever the height of the terminal.
const ROWS_MIN: usize = 5;
const ROWS_MAX: usize = 40;
/// The lines for the statement, the header, the borders, the notes and the next prompt.
const OTHER_LINES: usize = 10;
/// Columns are left out before a text is cut to less than this width.
const TEXT_WIDTH_MIN: usize = 20;
/// The width of a column's two spaces and its right border.
const FRAME: usize = 3;
const ELLIPSIS: &str = "…";

/// The first rows of a result, and the number of all rows. The memory does not grow with the result.
#[derive(Debug)]
pub(crate) struct Preview {
    width: usize,
    rows_max: usize,
    rows: usize,
    columns: Vec<Column>,
    hidden_system_columns: usize,
}

#[derive(Debug, Clone)]
struct Column {
    /// The name, and then the values.
    cells: Vec<String>,
    kind: DataType,
}

impl Preview {
    /// Without `rows_max`, the height of the screen limits the rows.
    pub(crate) fn new(screen: Screen, rows_max: Option<NonZeroUsize>) -> Self {
        let fitting = screen.height.saturating_sub(OTHER_LINES).clamp(ROWS_MIN, ROWS_MAX);
        let rows_max = rows_max.map_or(fitting, NonZeroUsize::get);
        Self { width: screen.width, rows_max, rows: 0, columns: Vec::new(), hidden_system_columns: 0 }
    }

    /// Adds rows. All batches must have the same columns.
    pub(crate) fn add(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        if self.columns.is_empty() {
            for field in batch.schema_ref().fields() {
                self.columns.push(Column { cells: vec![escape_cell(field.name())], kind: field.data_type().clone() });
            }
        }
        let taken = batch.num_rows().min(self.rows_max.saturating_sub(self.rows));
        let options = FormatOptions::new().with_null("NULL");
        for (column, values) in self.columns.iter_mut().zip(batch.columns()) {
            let formatter = ArrayFormatter::try_new(values, &options)?;
            column.cells.extend((0..taken).map(|row| escape_cell(&formatter.value(row).to_string())));
        }
        self.rows += batch.num_rows();
        Ok(())
    }

    /// Hides the system columns that are not a word of `wanted`, such as a statement, after the last batch.
    /// `is_deleted` stays if a shown row is a delete, which would otherwise look like a put without values.
    pub(crate) fn hide_system_columns(&mut self, wanted: &str) {
        let words = || wanted.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let is_kept = |column: &Column| {
            let name = column.cells[0].as_str();
            !(RESERVED_FEATURE_NAMES.contains(&name) || name.starts_with(RESERVED_FEATURE_PREFIX))
                || words().any(|word| word.eq_ignore_ascii_case(name))
                || (name == IS_DELETED && column.cells.iter().any(|cell| cell == "true"))
        };
        if self.columns.iter().any(is_kept) {
            self.hidden_system_columns = self.columns.extract_if(.., |column| !is_kept(column)).count();
        }
    }

    /// Formats the table and the counts. If anything is left out, `advice` is the last line.
    pub(crate) fn render(mut self, advice: &str) -> String {
        let (columns, rows_shown) = (self.columns.len(), self.rows.min(self.rows_max));
        let columns_shown = self.leave_out_middle_columns();
        let widths = self.widths();
        let border = |left: char, middle: &str, right: char| {
            let parts: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
            format!("{left}{}{right}", parts.join(middle))
        };
        let row = |at: usize| {
            let cells: Vec<_> =
                self.columns.iter().zip(&widths).map(|(column, &width)| column.cell(at, width)).collect();
            format!("│ {} │", cells.join(" │ "))
        };
        let mut lines = vec![border('┌', "┬", '┐'), row(0), border('├', "┼", '┤')];
        lines.extend((1..=rows_shown).map(row));
        lines.push(border('└', "┴", '┘'));

        let mut omitted = String::new();
        if rows_shown < self.rows {
            omitted += &format!(" ({rows_shown} shown)");
        }
        if columns_shown < columns {
            omitted += &format!(", {columns} columns ({columns_shown} shown)");
        }
        if self.hidden_system_columns > 0 {
            omitted += &format!(", {} hidden", counted(self.hidden_system_columns, "system column"));
        }
        lines.push(counted(self.rows, "row") + &omitted);
        if !omitted.is_empty() || self.columns.iter().zip(&widths).any(|(column, &width)| width < column.width()) {
            lines.push(advice.to_owned());
        }
        lines.join("\n")
    }

    /// Replaces the columns that do not fit by an ellipsis, and returns the number of the other columns. Keys tend to
    /// be the first columns and joined or computed values the last columns, so both ends stay.
    fn leave_out_middle_columns(&mut self) -> usize {
        let needed: Vec<_> = self.columns.iter().map(|column| column.width_min() + FRAME).collect();
        if needed.len() <= 1 || needed.iter().sum::<usize>() < self.width {
            return needed.len();
        }
        let gap = Column { cells: vec![ELLIPSIS.to_owned(); self.columns[0].cells.len()], kind: DataType::Utf8 };
        let (mut start, mut end, mut used) = (1, needed.len(), needed[0] + gap.width() + FRAME);
        // Not all columns fit, so `start` never reaches `end`.
        loop {
            let turns = if start > needed.len() - end { [end - 1, start] } else { [start, end - 1] };
            let Some(next) = turns.into_iter().find(|&at| used + needed[at] < self.width) else { break };
            used += needed[next];
            (start, end) = if next == start { (start + 1, end) } else { (start, end - 1) };
        }
        self.columns.splice(start..end, [gap]);
        self.columns.len() - 1
    }

    /// Gives each column its least width, and the rest of the screen to the columns that are cut, the narrowest first.
    fn widths(&self) -> Vec<usize> {
        let room = self.width.saturating_sub(1 + FRAME * self.columns.len());
        let widest = room.saturating_sub(self.columns.len().saturating_sub(1)).max(1);
        let wanted: Vec<_> = self.columns.iter().map(Column::width).collect();
        let mut widths: Vec<_> = self.columns.iter().map(|column| column.width_min().min(widest)).collect();
        for _ in widths.iter().sum::<usize>()..room {
            let cut = widths.iter_mut().zip(&wanted).filter(|(width, wanted)| **width < **wanted);
            let Some((width, _)) = cut.min() else { break };
            *width += 1;
        }
        widths
    }
}

impl Column {
    fn width(&self) -> usize {
        self.cells.iter().map(|cell| measure_text_width(cell)).fold(1, usize::max)
    }

    /// Numbers and times are not cut, because a part would be misread.
    fn width_min(&self) -> usize {
        let whole = if self.kind.is_primitive() { &self.cells[1..] } else { &[] };
        whole.iter().map(String::len).fold(self.width().min(TEXT_WIDTH_MIN), usize::max)
    }

    fn cell(&self, at: usize, width: usize) -> String {
        let alignment = if self.kind.is_numeric() { Alignment::Right } else { Alignment::Left };
        pad_str(&truncate_str(&self.cells[at], width, ELLIPSIS), width, alignment, None).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, BooleanArray, Float64Array, Int64Array, StringArray};

    use super::*;

    fn text(value: &str) -> ArrayRef {
        Arc::new(StringArray::from(vec![value]))
    }

    fn preview<const N: usize>(width: usize, columns: [(&str, ArrayRef); N]) -> Preview {
        let mut preview = Preview::new(Screen { width, height: 24 }, None);
        preview.add(&RecordBatch::try_from_iter(columns).expect("a batch")).expect("formatted");
        preview
    }

    #[test]
    fn the_first_rows_are_shown_and_all_rows_are_counted() {
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![Some(7), None]));
        let texts: ArrayRef = Arc::new(StringArray::from(vec!["a\nb", ""]));
        let batch = RecordBatch::try_from_iter([("n", numbers), ("t", texts)]).expect("a batch");
        let mut preview = Preview::new(Screen { width: 80, height: 24 }, NonZeroUsize::new(3));
        (0..3).for_each(|_| preview.add(&batch).expect("formatted"));
        let expected = r"
┌──────┬──────┐
│    n │ t    │
├──────┼──────┤
│    7 │ a\nb │
│ NULL │      │
│    7 │ a\nb │
└──────┴──────┘
6 rows (3 shown)
advice";
        assert_eq!(preview.render("advice"), expected.trim_start());
    }

    #[test]
    fn a_table_fits_every_width_and_no_number_is_cut() {
        let number = "-1.2345678901234567e300";
        for width in 9..200 {
            let float: ArrayRef = Arc::new(Float64Array::from(vec![number.parse::<f64>().expect("a number")]));
            let (wide, long) = (text(&"東京".repeat(15)), text(&"x".repeat(70)));
            let shown = preview(width, [("a", wide), ("b", long), ("c", float), ("d", text("end"))]).render("advice");
            let widths: Vec<_> = shown.lines().take(5).map(measure_text_width).collect();
            assert!(widths.iter().all(|&line| line == widths[0] && line <= width), "{width}\n{shown}");
            assert_eq!(shown.contains("-1."), shown.contains(number), "{shown}");
            assert_eq!(shown.contains("end"), width >= 34, "{width}\n{shown}");
            assert_eq!(shown.contains("4 columns ("), width < 79, "{width}\n{shown}");
            assert_eq!(shown.ends_with("advice"), width < 169, "{width}\n{shown}");
        }
    }

    #[test]
    fn system_columns_are_hidden_unless_they_are_named_or_mark_a_delete() {
        let names = |sql: &str, is_deleted: bool| {
            let flag: ArrayRef = Arc::new(BooleanArray::from(vec![is_deleted]));
            let columns =
                [("id", text("")), ("write_time", text("")), (IS_DELETED, flag), ("granary_stream", text(""))];
            let mut preview = preview(80, columns);
            preview.hide_system_columns(sql);
            preview.columns.iter().map(|column| column.cells[0].clone()).collect::<Vec<_>>()
        };
        assert_eq!(names("SELECT * FROM last_write_time", false), ["id"]);
        assert_eq!(names("SELECT * FROM t", true), ["id", IS_DELETED]);
        assert_eq!(names("SELECT * FROM t ORDER BY t.WRITE_TIME", false), ["id", "write_time"]);
    }
}
