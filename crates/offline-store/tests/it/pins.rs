//! Pins that race with a vacuum.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use granary_offline_store::{AsOf, Error, RewriteScope};
use object_store::memory::InMemory;

use crate::faulty_store::{Faults, FaultyStore};
use crate::support::{append, group, simple, stream, warehouse};

#[tokio::test]
async fn a_version_cannot_be_pinned_after_a_vacuum_has_read_the_pins() {
    let (faults, group) = (Arc::new(Faults::default()), group());
    let store = FaultyStore { inner: Arc::new(InMemory::new()), faults: Arc::clone(&faults) };
    let mut table = warehouse(Arc::new(store)).await.table(&group).await.expect("a table");
    for sequence in 1..=2 {
        append(&mut table, sequence - 1, vec![simple(&group, stream(1), sequence, "a", 8)]).await.expect("a commit");
    }
    table.refresh().await.expect("newest");
    let (before, plan) = (table.version(), table.plan_rewrite(RewriteScope::SmallFiles).expect("a plan"));
    table.rewrite(&plan, &|_| true).await.expect("rewritten");

    // The vacuum stops just before it deletes the files.
    let plan = table.plan_vacuum(Some(Duration::ZERO)).await.expect("a plan");
    faults.fail_deletes.store(true, Ordering::SeqCst);
    table.vacuum(plan).await.expect_err("deletions fail");
    faults.fail_deletes.store(false, Ordering::SeqCst);
    table.as_of(AsOf::Version(before)).await.expect("the files are still there");
    assert!(matches!(table.pin("late", &[before]).await, Err(Error::VersionLostFile { .. })));
    table.pin("newest", &[table.version()]).await.expect("it has none of these files");
}
