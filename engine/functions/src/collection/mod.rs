//! Functions of arrays, maps and bitmaps.

pub(crate) mod array;
pub(crate) mod bitmap;
pub(crate) mod element;
pub(crate) mod flink;
pub(crate) mod gather;
pub(crate) mod map;
pub(crate) mod whole;
