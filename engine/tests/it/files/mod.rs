//! Jobs that read or write files.

mod checkpoint_folders;
mod decoder_filter;
mod inferred;
mod partitioned_bids;
mod watched_folder;
