//! Has no code. Cargo resolves features over the selected crates only, so a build of the worker alone would compile Arrow and all
//! above it a second time. This crate's manifest turns on what a build of the whole workspace does.
#![doc(hidden)]
