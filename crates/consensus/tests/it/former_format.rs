//! A replica's directory as an earlier version left it is taken over: it had a Raft log of its own, and the file with
//! the recovery point was called `log.note`.

use std::path::Path;
use std::sync::Arc;

use granary_consensus::{Group, GroupSpec, LogBackend, SharedLog};
use granary_runtime::Runtime;
use granary_types::{ClusterId, ReplicaId, ShardId};

use crate::cluster::{TIMEOUT, copy_dir, settings};
use crate::list_machine::ListMachine;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_the_version_with_log_note_opens() {
    let dir = copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/former-replica"));
    let log = SharedLog::open(&dir.path().join("shared"), &settings()).unwrap();
    // Without its recovery point this log would be refused.
    log.import(ShardId(1), ReplicaId(11), &dir.path().join("log"), &settings()).unwrap();

    let spec =
        GroupSpec { cluster: ClusterId(0xc1), group: ShardId(1), replica: ReplicaId(11), dir: dir.path().to_owned() };
    let machine = Arc::new(ListMachine::default());
    let (log, runtime) = (LogBackend::Shared(log), Runtime::system());
    let group = Group::start_with_log(log, spec, settings(), machine.clone(), Arc::default(), runtime).await.unwrap();
    assert!(group.synced_log_position() > 466, "the position that other replicas remember does not go back");
    let index = tokio::time::timeout(TIMEOUT, async {
        group.leadership().wait_for(|now| now.leads).await.unwrap();
        group.read_index().await.unwrap()
    });
    group.wait_applied(index.await.expect("the only member leads"), TIMEOUT).await.unwrap();
    assert_eq!(machine.commands(), ["first", "second"]);
    group.shutdown().await;
    assert!(dir.path().join("log.recovery-point").exists());
    assert!(!dir.path().join("log.note").exists(), "the file was renamed, not copied");
}
