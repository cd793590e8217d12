//! Trino's SQL over the tables of feature groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use granary_auth::Caller;
use granary_query::ListedTable;
use granary_query::trino::{TrinoQuery, UserTable, UserTables};
use granary_types::{Error, ErrorKind};

use crate::fixture::{Fixture, put};

#[derive(Debug)]
struct NoTables;

#[tonic::async_trait]
impl UserTables for NoTables {
    async fn check_unambiguous(&self, _: &str, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn table(&self, _: &str, _: &str) -> Result<Option<UserTable>, Error> {
        Ok(None)
    }

    async fn listed(&self) -> Result<Vec<ListedTable>, Error> {
        Ok(Vec::new())
    }

    async fn forbidden(&self) -> Result<BTreeSet<(String, String)>, Error> {
        Ok(BTreeSet::new())
    }
}

/// The first row of a query's result.
pub(crate) async fn first_row(fixture: &Fixture, sql: &str) -> Result<Vec<String>, Error> {
    let service = fixture.service.for_caller(Caller::trusted());
    let permit = service.acquire_permit().await?;
    let (sql, database) = (sql.to_owned(), "sagemaker_featurestore".to_owned());
    let query = TrinoQuery { sql, database, tables: Arc::new(NoTables) };
    let mut rows = service.trino(permit, query).await?;
    while let Some(batch) = rows.next().await? {
        if batch.num_rows() > 0 {
            let text = |column| arrow::util::display::array_value_to_string(column, 0).expect("a text");
            return Ok(batch.columns().iter().map(|column| text(column)).collect());
        }
    }
    Ok(Vec::new())
}

#[tokio::test]
async fn columns_of_files_must_be_cast_and_compared() {
    let mut fixture = Fixture::new().await;
    let event = |id, age| put(&[("id", id), ("age", age), ("event_time", "2026-01-03T00:00:00Z")]);
    fixture.append("customers", vec![event("a", "20"), event("b", "41")]).await;
    let since = "(from_iso8601_timestamp(event_time) - timestamp '2026-01-01 00:00:00')";
    let mut wrong = Vec::new();
    for (select, expected) in [
        ("max(age) a, max(CAST(age AS integer)) b FROM T".to_owned(), vec!["41", "41"]),
        ("max(age), max(CAST(age AS integer)) FROM T".to_owned(), vec!["41", "41"]),
        ("sum(CAST(age AS double)), sum(CAST(age AS bigint)) FROM T".to_owned(), vec!["61.0", "61"]),
        ("count(DISTINCT age), count(DISTINCT CAST(age AS bigint)) FROM T".to_owned(), vec!["2", "2"]),
        ("sum(age) OVER () a, sum(CAST(age AS double)) OVER () b FROM T".to_owned(), vec!["61", "61.0"]),
        (format!("count(*) FROM T WHERE {since} IN (interval '1' day, interval '2' day)"), vec!["2"]),
        (format!("count(*) FROM T WHERE {since} NOT IN (interval '1' day, interval '2' day)"), vec!["0"]),
        (format!("count(*) FROM T WHERE CASE {since} WHEN interval '48' hour THEN true ELSE false END"), vec!["2"]),
        ("count(*) FROM T WHERE id = 'a' AND age = 20".to_owned(), vec!["1"]),
    ] {
        let sql = format!("SELECT {}", select.replace("FROM T", "FROM customers_1700000000"));
        match first_row(&fixture, &sql).await {
            Ok(row) if row == expected => {}
            other => wrong.push(format!("{sql}: {other:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for (condition, types) in
        [("id = 5", "'=' cannot be applied to varchar, bigint"), ("id <> 1", "'<>'"), ("id > 1.5", "'>'")]
    {
        let refused = first_row(&fixture, &format!("SELECT age FROM customers_1700000000 WHERE {condition}")).await;
        let refused = refused.expect_err(condition);
        assert_eq!(refused.kind, ErrorKind::Invalid, "{refused}");
        assert!(refused.to_string().contains(types), "{refused}");
    }
}
