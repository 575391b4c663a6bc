//! The public Rust items of each release. The test is that this file compiles.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "generated")]

mod first {
    include!("../../1/items.rs");
}

mod second {
    include!("../../2/items.rs");
}

mod third {
    include!("../../3/items.rs");
}

mod fourth {
    include!("../../4/items.rs");
}

#[test]
fn public_items_of_a_release_are_there() {
    assert!(include_str!("../../1/items.rs").lines().count() > 1000);
    assert!(include_str!("../../2/items.rs").lines().count() > 2000);
    assert!(include_str!("../../3/items.rs").lines().count() > 3000);
    assert!(include_str!("../../4/items.rs").lines().count() > 4000);
}
