//! No code: see `.ci/workspace-hack`.
