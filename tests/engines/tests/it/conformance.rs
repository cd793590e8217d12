//! sled passes the conformance suite.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use granary_store::{Engine, conformance};
use granary_store_sled::OpenState;
use granary_test_engines::engine;

use crate::support::tempdir;

#[test]
fn sled_conforms() {
    let parent = tempdir();
    let count = AtomicU32::new(0);
    let dir = |number: u32| parent.path().join(format!("engine-{number}"));
    let opened = |dir: &Path, state: &OpenState| -> Arc<dyn Engine> {
        let opened = engine::open(dir).expect("opens");
        assert_eq!(&opened.state, state);
        opened.engine
    };
    conformance::run(&|| opened(&dir(count.fetch_add(1, Ordering::Relaxed) + 1), &OpenState::New), &|engine| {
        engine.close().expect("closes");
        opened(&dir(count.load(Ordering::Relaxed)), &OpenState::CleanShutdown)
    });
}
