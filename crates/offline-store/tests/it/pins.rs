//! Pins that race with a vacuum.

use std::sync::Arc;
use std::time::Duration;

use granary_offline_store::{AsOf, Error, OptimizeScope};
use granary_test_object_store::{ALWAYS, Fault, FaultyStore, Request};

use crate::support::{append, group, simple, stream, warehouse};

#[tokio::test]
async fn a_version_cannot_be_pinned_after_a_vacuum_has_read_the_pins() {
    let (store, group) = (FaultyStore::default(), group());
    let mut table = warehouse(Arc::new(store.clone())).await.table(&group).await.expect("a table");
    for sequence in 1..=2 {
        append(&mut table, sequence - 1, vec![simple(&group, stream(1), sequence, "a", 8)]).await.expect("a commit");
    }
    table.refresh().await.expect("newest");
    let (before, plan) = (table.version(), table.plan_optimize(OptimizeScope::SmallFiles).expect("a plan"));
    table.optimize(&plan, &|_| true).await.expect("rewritten");

    // The vacuum stops just before it deletes the files.
    let plan = table.plan_vacuum(Some(Duration::ZERO)).await.expect("a plan");
    store.inject(Fault::LoseRequest, |request, _| request == Request::Delete, ALWAYS);
    table.vacuum(plan).await.expect_err("deletions fail");
    store.heal();
    table.as_of(AsOf::Version(before)).await.expect("the files are still there");
    assert!(matches!(table.pin("late", &[before]).await, Err(Error::VersionLostFile { .. })));
    table.pin("newest", &[table.version()]).await.expect("it has none of these files");
}
