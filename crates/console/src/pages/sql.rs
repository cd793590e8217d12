//! The page for SQL. The query is in its URL, so that it can be shared.

use std::io::Cursor;

use arrow::array::{Array, RecordBatch};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use futures::TryStreamExt;
use granary_proto::v1::SqlRequest;
use granary_proto::v1::query_server::Query;
use granary_types::{Error, ErrorKind};
use maud::{Markup, html};

use crate::format::{counted, shortened};
use crate::layout::{Page, Section, muted, sql_url, table};
use crate::{Visit, of_status};

/// The most rows and cells of a result that are shown.
const ROWS_MAX: usize = 500;
const CELLS_MAX: usize = 50_000;

/// The first rows of a result, as texts.
#[derive(Debug, Default)]
pub(super) struct Rows {
    columns: Vec<String>,
    pub(super) cells: Vec<Vec<Option<String>>>,
    has_more: bool,
}

pub(crate) async fn show(visit: &Visit) -> Result<Page, Error> {
    let (sql, began_us) = (visit.parameter("q"), visit.now_us());
    let result = match sql.trim() {
        "" => {
            html! { p.muted { "Each feature group is a table of its history. " a href=(sql_url("SHOW TABLES")) { "List the tables" } } }
        }
        // Otherwise any site could keep the query service busy in the visitor's name.
        _ if visit.is_cross_site => {
            html! { p { "In case this link comes from another site, read the query, and then run it." } }
        }
        _ => match run(visit, sql, ROWS_MAX).await {
            Ok(rows) => result(&rows, visit.now_us() - began_us),
            Err(error) => html! { section.bad role="alert" { h2 { "The query has failed" } pre { (error) } } },
        },
    };
    let body = html! {
        h1 { "SQL" }
        form {
            label.wide { "Query" textarea name="q" rows="6" required spellcheck="false" placeholder="SELECT * FROM users LIMIT 10" { (sql) } }
            button { "Run" }
        }
        (result)
    };
    Ok(Page::new(Section::Sql, "SQL", body))
}

fn result(rows: &Rows, elapsed_us: i64) -> Markup {
    let header: Vec<&str> = rows.columns.iter().map(String::as_str).collect();
    let body = html! { @for cells in &rows.cells { tr { @for cell in cells { td { @match cell { Some(text) => (text), None => (muted("null")) } } } } } };
    html! {
        section.rows {
            h2 { @if rows.has_more { "The first " } (counted(rows.cells.len(), "row")) }
            p.muted { (elapsed_us / 1_000) " ms. To share the query, send the address of this page." }
            (table("Result", &header, body))
        }
    }
}

/// Runs a query, and cancels it when it has more than `rows_max` rows.
pub(super) async fn run(visit: &Visit, sql: &str, rows_max: usize) -> Result<Rows, Error> {
    let response = visit.console.query.sql(visit.request(SqlRequest { sql: sql.to_owned(), no_wait: false })).await;
    let (mut messages, mut rows) = (response.map_err(of_status)?.into_inner(), Rows::default());
    while !rows.has_more
        && let Some(message) = messages.try_next().await.map_err(of_status)?
    {
        let add = || {
            let batches = StreamReader::try_new(Cursor::new(message.ipc), None)?;
            rows.columns = batches.schema().fields().iter().map(|field| field.name().clone()).collect();
            batches.into_iter().try_for_each(|batch| rows.add(&batch?, rows_max))
        };
        add().map_err(|error: ArrowError| Error::new(ErrorKind::Internal, format!("show the result: {error}")))?;
    }
    Ok(rows)
}

impl Rows {
    fn add(&mut self, batch: &RecordBatch, rows_max: usize) -> Result<(), ArrowError> {
        let room = rows_max.min(CELLS_MAX / batch.num_columns().max(1)).saturating_sub(self.cells.len());
        self.has_more |= batch.num_rows() > room;
        let options = FormatOptions::default().with_null("null");
        let columns = batch
            .columns()
            .iter()
            .map(|column| Ok((column.logical_nulls(), ArrayFormatter::try_new(column, &options)?)));
        let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
        for row in 0..batch.num_rows().min(room) {
            let cells = columns.iter().map(|(nulls, texts)| {
                nulls.as_ref().is_none_or(|it| it.is_valid(row)).then(|| shortened(&texts.value(row).to_string()))
            });
            self.cells.push(cells.collect());
        }
        Ok(())
    }
}
