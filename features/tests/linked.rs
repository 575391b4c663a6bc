//! Has no tests. Cargo compiles a crate that only build scripts use differently from one that a program links too, and with it
//! everything above. `.ci/test-crate` selects this program, so that the crates which some program of the workspace links count as
//! linked in every build.
