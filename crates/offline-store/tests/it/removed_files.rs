//! Files that a commit removed stay in the directory until a vacuum. They are not imported again, even when the log has
//! forgotten them.

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use deltalake_core::checkpoints::create_checkpoint;
use granary_offline_store::{OfflineTable, RejectedFiles};

use crate::external_files::{from_spark, import_files, put};
use crate::support::{append, commit, group, memory_warehouse, query, set_property, simple, stream};

const RETENTION: &str = "delta.deletedFileRetentionDuration";

async fn count(table: &mut OfflineTable) -> i64 {
    query(table, "SELECT count(*) FROM t").await[0].column(0).as_primitive::<Int64Type>().value(0)
}

/// Compacts the table and writes a checkpoint, as `DeltaTable.optimize.compact` and `create_checkpoint` did under 0.1.0. Then the
/// log has forgotten the files that were compacted.
async fn compact_and_forget(table: &mut OfflineTable) {
    table.delta().clone().optimize().await.expect("compacted");
    commit(table, Vec::new()).await;
    create_checkpoint(table.delta(), None).await.expect("a checkpoint");
}

async fn with_files() -> (OfflineTable, RejectedFiles) {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    append(&mut table, 0, vec![simple(&group, stream(1), 1, "ours", 8)]).await.expect("a commit");
    let mut rejected = RejectedFiles::default();
    for path in ["a.parquet", "b.parquet"] {
        put(&table, path, from_spark(&["x", "y"])).await;
    }
    assert_eq!(import_files(&mut table, &mut rejected).await.files.len(), 2);
    assert_eq!(count(&mut table).await, 5);
    (table, rejected)
}

#[tokio::test]
async fn a_table_that_forgets_removed_files_at_once_imports_nothing() {
    let (mut table, mut rejected) = with_files().await;
    set_property(&mut table, RETENTION, Some("interval 0 seconds")).await;
    compact_and_forget(&mut table).await;
    put(&table, "new.parquet", from_spark(&["z"])).await;
    for rejected in [&mut rejected, &mut RejectedFiles::default()] {
        let summary = import_files(&mut table, rejected).await;
        assert!(summary.files.is_empty() && summary.suspended.is_some_and(|why| why.contains(RETENTION)));
        assert_eq!(count(&mut table).await, 5);
    }
    let report = table.import_report().await.expect("a report");
    assert!(report.suspended.is_some() && report.waiting_files >= 1, "{report:?}");

    // The commits still list the removed files, and the waiting file is new.
    set_property(&mut table, RETENTION, None).await;
    assert_eq!(import_files(&mut table, &mut rejected).await.files, ["new.parquet"]);
    assert_eq!(count(&mut table).await, 6);
    assert_eq!(table.import_report().await.expect("a report").suspended, None);
}

#[tokio::test]
async fn a_retention_that_was_short_for_a_while_duplicates_no_rows() {
    for keeps_state in [true, false] {
        let (mut table, mut rejected) = with_files().await;
        set_property(&mut table, RETENTION, Some("interval 0 seconds")).await;
        compact_and_forget(&mut table).await;
        table.refresh().await.expect("newest");
        set_property(&mut table, RETENTION, Some("interval 1 week")).await;
        if !keeps_state {
            rejected = RejectedFiles::default();
        }
        let summary = import_files(&mut table, &mut rejected).await;
        assert!(summary.files.is_empty() && summary.suspended.is_none(), "{summary:?}");
        assert_eq!(count(&mut table).await, 5);
    }
}
