//! What all rooms of the engine share: errors, batches, keys, time.
