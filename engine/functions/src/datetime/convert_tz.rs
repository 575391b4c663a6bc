//! `CONVERT_TZ`.

use arrow::array::ArrayRef;
use datafusion::common::Result;

use super::pattern::{Leniency, Pattern};
use super::zone::{Zones, out_of_range};
use crate::call::{Call, Function};
use crate::properties::Properties;
use crate::rows::{TEXT, takes};

pub(crate) const FUNCTIONS: &[Function] = &[Function {
    name: "convert_tz",
    aliases: &[],
    family: "time",
    signature: "convert_tz(text, from_zone, to_zone)",
    doc: "Converts a local time such as '2024-02-29 13:04:05' from one zone to another; NULL for other text. An \
             unknown zone is an error.",
    properties: Properties::PARTIAL,
    types: |types| takes(types, &[TEXT, TEXT, TEXT], 0, TEXT),
    eval: convert_tz,
}];

/// Resolves the common ones of Java's abbreviations.
fn full_name(zone: &str) -> &str {
    match zone {
        "PST" => "America/Los_Angeles",
        "CST" => "America/Chicago",
        "CTT" => "Asia/Shanghai",
        "JST" => "Asia/Tokyo",
        "IST" => "Asia/Kolkata",
        "ECT" => "Europe/Paris",
        "AET" => "Australia/Sydney",
        other => other,
    }
}

fn convert_tz(call: &Call<'_>) -> Result<ArrayRef> {
    let pattern = Pattern::java("yyyy-MM-dd HH:mm:ss")?;
    let names = [call.text(1)?, call.text(2)?];
    let mut sources = Zones::default();
    let mut targets = Zones::default();

    call.map_to_text(&mut |row, out| {
        let [from, to] = names.map(|name| full_name(name.get(row.index).unwrap_or_default()));
        let (from, to) = (sources.get(from)?, targets.get(to)?);
        let Some(local_us) = pattern.read_with(row.text(0).trim(), Leniency::Prefix) else { return Ok(false) };
        pattern.write(from.last_instant_us(local_us).and_then(|instant| to.clock_us(instant)).ok_or_else(out_of_range)?, out);
        Ok(true)
    })
}
