//! A seeded model of the protocol.
