//! What the options mean for edits of a job.

use std::collections::BTreeMap;

use crate::connect::{EditRules, OptionEffect};

/// The startup options are used only without a position.
pub const RULES: EditRules =
    EditRules::new(&[(OptionEffect::Location, &["topic", "topic-pattern"]), (OptionEffect::None, &["scan.startup.*"])])
        .keeping_position_if(keeps_offsets);

/// A position is by topic, so an unbounded table keeps it if some of its topics may stay.
fn keeps_offsets(options: [&BTreeMap<String, String>; 2], retracts: bool) -> Option<&'static str> {
    let values = |key: &str| options.map(|options| options.get(key));
    let is_unbounded = values("scan.bounded.mode").iter().flatten().all(|mode| mode.eq_ignore_ascii_case("unbounded"));
    let may_overlap = match values("topic") {
        [Some(old), Some(new)] => old.split(';').any(|old| new.split(';').any(|new| new.trim() == old.trim())),
        // Changes from topics that replace the old ones would not match the rows that were read.
        _ => !retracts,
    };

    (is_unbounded && may_overlap).then_some(
        "its topics have changed: those that it has read before keep their offsets, and others are read from their start",
    )
}
