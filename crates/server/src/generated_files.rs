//! The test that a generated file of the repository is current. The tests of `granary-cli` include this file too.

use std::path::Path;

/// Compares `file` with what `generate` makes of the file's text. Writes the file instead if `GRANARY_UPDATE` is set.
pub(crate) fn check(file: &str, generate: fn(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    let written = std::fs::read_to_string(&path).expect(file);
    if std::env::var_os("GRANARY_UPDATE").is_some() {
        return std::fs::write(path, generate(&written)).expect(file);
    }
    assert!(written == generate(&written), "update {file}: GRANARY_UPDATE=1 cargo test --workspace generated");
}
