//! A commit of another program stops a table until it is taken back.

use deltalake_core::DeltaTable;
use deltalake_core::operations::create::CreateBuilder;
use granary_offline_store::{AsOf, Error, ImportSummary, RejectedFiles, Warehouse, lost_events};
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::external_files::{from_spark, import_files, put};
use crate::optimize::flush;
use crate::support::{append, group, memory_warehouse, query, sequences, simple, stream};

const ROWS: &str = "SELECT * FROM t ORDER BY id, granary_sequence, age";

async fn change(table: DeltaTable, how: &str) {
    let properties = [("delta.appendOnly".to_owned(), "true".to_owned())].into();
    match how {
        "delete" => drop(table.delete().with_predicate("granary_sequence = 3 OR id = 'x'").await.expect(how)),
        "update" => drop(table.update().with_update("age", "500").await.expect(how)),
        "optimize" => drop(table.optimize().await.expect(how)),
        "restore" => drop(table.restore().with_version_to_restore(1).await.expect(how)),
        _ => {
            let (table, _) = table.update().with_update("age", "500").await.expect(how);
            table.set_tbl_properties().with_properties(properties).await.expect(how);
        }
    }
}

async fn take_back(warehouse: &Warehouse) {
    let foreign = warehouse.foreign_commits(&group()).await.expect("a log").expect("foreign commits");
    foreign.take_back().await.expect("a commit");
    assert!(warehouse.foreign_commits(&group()).await.expect("a log").is_none());
}

#[tokio::test]
async fn nothing_is_read_or_written_until_the_table_is_as_granary_left_it() {
    for how in ["delete", "update", "optimize", "restore", "update, and forbid removals"] {
        let warehouse = memory_warehouse().await;
        let mut table = warehouse.table(&group()).await.expect("a table");
        flush(&mut table, 0).await;
        flush(&mut table, 2).await;
        put(&table, "a.parquet", from_spark(&["x", "y"])).await;
        import_files(&mut table, &mut RejectedFiles::default()).await;
        let (rows, before) = (query(&mut table, ROWS).await, table.clone());
        change(table.delta().clone(), how).await;

        let is_stop = |error: Error| matches!(error, Error::ForeignCommit { version: 4, .. });
        let row = || vec![simple(&group(), stream(1), 5, "a", 8)];
        assert!(append(&mut table, 4, row()).await.is_err_and(is_stop), "{how}");
        assert!(append(&mut table, 4, row()).await.is_err_and(is_stop), "{how}: a handle that has loaded it");
        assert!(table.refresh().await.is_err_and(is_stop), "{how}");
        assert!(warehouse.table(&group()).await.is_err_and(is_stop), "{how}");

        take_back(&warehouse).await;
        for mut table in [table.clone(), warehouse.table(&group()).await.expect("a table")] {
            assert_eq!(query(&mut table, ROWS).await, rows, "{how}");
            assert_eq!(table.import_stamps().expect("stamps"), before.import_stamps().expect("stamps"), "{how}");
            assert_eq!(table.fingerprint().await.expect("a log"), before.fingerprint().await.expect("a log"));
            let metadata = |it: &DeltaTable| it.snapshot().expect("loaded").metadata().clone();
            assert_eq!(metadata(table.delta()), metadata(before.delta()), "{how}");
            assert_eq!(import_files(&mut table, &mut RejectedFiles::default()).await, ImportSummary::default());
        }
        append(&mut table, 4, row()).await.expect("a commit");
        warehouse.check_witness(&group(), None).await.expect("an intact table");
        table.refresh().await.expect("the newest version");
        table.as_of(AsOf::Version(3)).await.expect("a version of Granary");
        assert!(matches!(table.as_of(AsOf::Version(4)).await, Err(Error::VersionReplaced { version: 4 })), "{how}");
    }
}

/// A writer without conditional puts can do that.
#[tokio::test]
async fn the_events_of_an_overwritten_commit_are_reported_as_lost() {
    let warehouse = memory_warehouse().await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    flush(&mut table, 0).await;
    flush(&mut table, 2).await;
    table.refresh().await.expect("the newest version");
    let commit = Path::from(format!("_delta_log/{:020}.json", 2));
    table.delta().object_store().put(&commit, r#"{"commitInfo":{"timestamp":1}}"#.into()).await.expect("a put");
    assert!(matches!(table.refresh().await, Err(Error::LogReplaced { .. })));
    assert!(matches!(warehouse.table(&group()).await, Err(Error::ForeignCommit { version: 2, .. })));

    take_back(&warehouse).await;
    let mut table = warehouse.table(&group()).await.expect("a table");
    let lost = lost_events(Some(&table), &[(stream(1), 4)]).await.expect("offsets");
    assert_eq!((lost[0].expected, lost[0].new, sequences(&mut table).await), (2, 4, vec![1, 2]));
}

#[tokio::test]
async fn a_table_that_another_program_has_created_is_not_used() {
    let warehouse = memory_warehouse().await;
    let delta = warehouse.table(&group()).await.expect("a table").delta().clone();
    delta.object_store().delete(&Path::from(format!("_delta_log/{:020}.json", 0))).await.expect("deleted");
    let columns: Vec<_> = delta.snapshot().expect("loaded").schema().fields().cloned().collect();
    CreateBuilder::new().with_log_store(delta.log_store()).with_columns(columns).await.expect("their table");
    let refusal = warehouse.table(&group()).await.expect_err("not Granary's");
    assert!(refusal.to_string().contains("move it away"), "{refusal}");
}
