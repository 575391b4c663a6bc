//! Sources, sinks and formats: their traits, and the built-in ones.
