//! What the processes of a pod keep in its working directory.

pub(crate) mod end_mark;
pub mod exceptions;
pub(crate) mod fence;
pub(crate) mod folders;
pub(crate) mod owner;
pub(crate) mod work_directory;
