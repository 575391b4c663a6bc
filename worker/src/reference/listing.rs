//! `tiderace connectors` and `tiderace functions`: the tables that the code itself uses, for people, machines and the reference.

use serde_json::{Value, json};
use tiderace_engine::connect::lookup::LOOKUP_OPTIONS;
use tiderace_engine::connect::table_options::{TABLE_OPTIONS, WATERMARK_OPTIONS, all_options};
use tiderace_engine::connect::{ConnectorSpec, Connectors, OptionSpec, OptionType};
use tiderace_engine::format::{self, FormatSpec};
use tiderace_engine::functions;
use tiderace_engine::operators::aggregate::{AggregateFunction, statistic};
use tiderace_engine::plan::SETTINGS;

use crate::args::ListFormat;
use crate::output::text_table::TextTable;

fn connectors() -> Vec<ConnectorSpec> {
    crate::job::connectors::all().specs().copied().collect()
}

/// The formats of files and of records, by name.
fn formats() -> Vec<FormatSpec> {
    let mut all = format::formats().to_vec();
    all.extend(crate::job::connectors::all().formats().map(|of| of.spec).filter(|spec| format::format(spec.name).is_none()));
    all.sort_by_key(|spec| spec.name);
    all
}

/// The options that a format shares with others: only file formats have any.
fn common_options(spec: &FormatSpec) -> &'static [OptionSpec] {
    if format::format(spec.name).is_some() { format::COMMON_OPTIONS } else { &[] }
}

/// Lists all connectors, or describes the one called `name`; `Err` lists the valid names.
pub fn connectors_text(name: Option<&str>, format: ListFormat) -> Result<String, String> {
    let Some(name) = name else {
        return Ok(match format {
            ListFormat::Text => all_text(),
            ListFormat::Json => pretty(&connectors().iter().map(spec_json).collect()),
            ListFormat::Markdown => connectors().iter().map(spec_markdown).collect::<Vec<_>>().join("\n"),
        });
    };

    if let Some(spec) = formats().iter().find(|spec| spec.name.eq_ignore_ascii_case(name)) {
        return Ok(match format {
            ListFormat::Text => format_text(spec),
            ListFormat::Json => pretty(&format_json(spec)),
            ListFormat::Markdown => format_markdown(spec),
        });
    }

    let spec = crate::job::connectors::all().specs().find(|spec| spec.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
        let names: Vec<_> = connectors().iter().map(|spec| spec.name).collect();
        let formats: Vec<_> = formats().iter().map(|spec| spec.name).collect();
        Connectors::how_to_get(name)
            .unwrap_or_else(|| format!("available connectors: {}; available formats: {}", names.join(", "), formats.join(", ")))
    })?;

    Ok(match format {
        ListFormat::Text => spec_text(spec),
        ListFormat::Json => pretty(&spec_json(spec)),
        ListFormat::Markdown => spec_markdown(spec),
    })
}

fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

fn all_text() -> String {
    let mut table = TextTable::new(["connector", "roles", "description"]);
    for spec in &connectors() {
        table.row([spec.name, roles(spec), spec.doc]);
    }

    let mut of_formats = TextTable::new(["format", "changes", "description"]);
    for spec in &formats() {
        of_formats.row([spec.name, change_kinds(spec), spec.doc]);
    }

    format!("{}\n{}\nRun `tiderace connectors NAME` to see the options of one.\n", table.plain(), of_formats.plain())
}

fn roles(spec: &ConnectorSpec) -> &'static str {
    match (spec.source.is_some(), spec.sink.is_some()) {
        (true, true) => "source, sink",
        (true, false) => "source",
        (false, true) => "sink",
        (false, false) => "–",
    }
}

fn change_kinds(spec: &FormatSpec) -> &'static str {
    if spec.is_append_only { "inserts only" } else { "inserts and retractions" }
}

fn format_text(spec: &FormatSpec) -> String {
    let options = options_text(spec.options) + &options_text(common_options(spec));
    format!("format {} ({})\n{}\n\n{options}", spec.name, change_kinds(spec), spec.doc)
}

fn format_json(spec: &FormatSpec) -> Value {
    let options: Vec<_> = spec.options.iter().chain(common_options(spec)).map(option_json).collect();
    json!({"format": spec.name, "doc": spec.doc, "append_only": spec.is_append_only, "options": options})
}

fn format_markdown(spec: &FormatSpec) -> String {
    let options: Vec<_> = spec.options.iter().chain(common_options(spec)).copied().collect();
    let doc = spec.doc.trim_end_matches('.');
    format!("## Format `{}`\n\n{doc} ({}).\n{}", spec.name, change_kinds(spec), options_markdown(&options))
}

/// Connectors, then formats, for the reference.
#[must_use]
pub fn everything_markdown() -> String {
    let every = format!(
        "## Every table\n\nThese options apply to every connector.\n{}\nThese apply to source tables with a WATERMARK.\n{}\nThese apply to the table of a lookup join.\n{}",
        options_markdown(TABLE_OPTIONS),
        options_markdown(WATERMARK_OPTIONS),
        options_markdown(LOOKUP_OPTIONS)
    );

    let connectors = connectors();
    let formats = formats();
    let sections = connectors.iter().map(spec_markdown).chain(formats.iter().map(format_markdown));
    std::iter::once(every).chain(sections).collect::<Vec<_>>().join("\n")
}

/// The keys of `SET`, `--set` and `config`, for the reference.
#[must_use]
pub fn settings_markdown() -> String {
    format!(
        "`SET 'key' = 'value'` in SQL overrides `--set key=value`, which overrides `config` in the manifest.\n{}",
        options_markdown(SETTINGS)
    )
}

/// A function as it is listed.
struct Listed {
    family: String,
    name: String,
    signature: String,
    aliases: Vec<String>,
    doc: String,
}

/// Every function, by family, then by name.
fn all_functions() -> Vec<Listed> {
    let scalar = functions::list().into_iter().map(|f| Listed {
        family: f.family,
        name: f.name,
        signature: f.signature,
        aliases: f.aliases,
        doc: without_links(&f.doc),
    });

    let basic = AggregateFunction::NAMES.iter().map(|(function, names)| (*names, function.usage().0, function.usage().1));
    let aggregate = basic.chain(statistic::REFERENCE.iter().copied()).map(|(names, signature, doc)| Listed {
        family: "aggregate".to_owned(),
        name: names[0].to_owned(),
        signature: signature.to_owned(),
        aliases: names[1..].iter().map(|n| (*n).to_owned()).collect(),
        doc: doc.to_owned(),
    });

    let mut all: Vec<_> = scalar.chain(aggregate).collect();
    all.sort_by(|a, b| (&a.family, &a.name).cmp(&(&b.family, &b.name)));
    all
}

/// Replaces `[text](page)` with `text`, since the pages belong to another project.
fn without_links(doc: &str) -> String {
    let mut out = String::new();
    let mut rest = doc;
    while let Some((before, link)) = rest.split_once("](") {
        let (Some(open), Some(close)) = (before.rfind('['), link.find(')')) else { break };
        out += &before[..open];
        out += &before[open + 1..];
        rest = &link[close + 1..];
    }

    out + rest
}

/// All functions.
#[must_use]
pub fn functions_text(format: ListFormat) -> String {
    let all = all_functions();
    match format {
        ListFormat::Text => {
            let mut table = TextTable::new(["family", "function", "aliases", "description"]).for_terminal();
            for f in &all {
                table.row([f.family.as_str(), &f.signature, &f.aliases.join(", "), &f.doc]);
            }
            table.plain()
        }
        ListFormat::Json => pretty(
            &all.iter()
                .map(
                    |f| json!({"name": f.name, "family": f.family, "signature": f.signature, "aliases": f.aliases, "doc": f.doc}),
                )
                .collect(),
        ),
        ListFormat::Markdown => {
            let mut out = String::new();
            let mut family = "";
            for f in &all {
                if f.family != family {
                    family = &f.family;
                    out += &format!(
                        "{}## {family}\n\n| function | aliases | |\n|---|---|---|\n",
                        if out.is_empty() { "" } else { "\n" }
                    );
                }
                out += &format!("| `{}` | {} | {} |\n", cell(&f.signature), cell(&f.aliases.join(", ")), cell(&f.doc));
            }

            out
        }
    }
}

fn kind_name(kind: OptionType) -> String {
    match kind {
        OptionType::Text => "text".to_owned(),
        OptionType::Bool => "true, false".to_owned(),
        OptionType::Integer => "integer".to_owned(),
        OptionType::Number => "number".to_owned(),
        OptionType::Duration => "duration".to_owned(),
        OptionType::Bytes => "size".to_owned(),
        OptionType::Choice(words) => words.join(", "),
    }
}

fn default_name(option: &OptionSpec) -> &'static str {
    match (option.required, option.default) {
        (true, _) => "required",
        (false, default) => default.unwrap_or("–"),
    }
}

fn spec_text(spec: &ConnectorSpec) -> String {
    let mut out = format!("{} ({})\n{}\n", spec.name, roles(spec), spec.doc);
    if spec.takes_format {
        out += "Requires a 'format'.\n";
    }

    out += "\n";
    out += &options_text(spec.options);
    out += &format!("\nOptions of every table:\n{}", options_text(TABLE_OPTIONS));

    if spec.source.is_some() {
        out += &format!("\nOptions of tables with a WATERMARK:\n{}", options_text(WATERMARK_OPTIONS));
        out += &format!("\nOptions of lookup tables:\n{}", options_text(LOOKUP_OPTIONS));
    }

    if spec.takes_partitions {
        out += "\nSupports PARTITIONED BY.\n";
    }

    if !spec.metadata.is_empty() {
        let mut table = TextTable::new(["METADATA FROM", "type"]);
        for (key, sql_type) in spec.metadata {
            table.row([format!("'{key}'"), (*sql_type).to_owned()]);
        }
        out += &format!("\n{}", table.plain());
    }

    out
}

fn options_text(options: &[OptionSpec]) -> String {
    let mut out = String::new();
    for option in options {
        out +=
            &format!("  '{}'  {}, default: {}\n      {}\n", option.key, kind_name(option.kind), default_name(option), option.doc);
    }
    out
}

fn option_json(option: &OptionSpec) -> Value {
    json!({
        "key": option.key, "type": kind_name(option.kind), "default": option.default, "required": option.required, "doc": option.doc,
    })
}

fn spec_json(spec: &ConnectorSpec) -> Value {
    let metadata = |(key, sql_type): &(&str, &str)| json!({"key": key, "type": sql_type});
    json!({
        "name": spec.name,
        "doc": spec.doc,
        "source": spec.source.is_some(),
        "sink": spec.sink.is_some(),
        "takes_format": spec.takes_format,
        "takes_partitions": spec.takes_partitions,
        "options": all_options(spec, None).map(|option| option_json(&option)).collect::<Vec<_>>(),
        "metadata": spec.metadata.iter().map(metadata).collect::<Vec<_>>(),
    })
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

fn options_markdown(options: &[OptionSpec]) -> String {
    if options.is_empty() {
        return String::new();
    }

    let mut out = "\n| option | type | default | |\n|---|---|---|---|\n".to_owned();
    for option in options {
        let kind = kind_name(option.kind);
        let default = default_name(option);
        out += &format!("| `{}` | {} | {} | {} |\n", option.key, cell(&kind), cell(default), cell(option.doc));
    }

    out
}

fn spec_markdown(spec: &ConnectorSpec) -> String {
    let mut out = format!("## `{}`\n\n{} ({}).\n", spec.name, spec.doc.trim_end_matches('.'), roles(spec));
    if spec.takes_format {
        out += "Requires a `'format'`, which adds its own options.\n";
    }
    out += &options_markdown(spec.options);

    if !spec.metadata.is_empty() {
        out += "\n| `METADATA FROM` | type |\n|---|---|\n";
        for (key, sql_type) in spec.metadata {
            out += &format!("| `'{key}'` | `{sql_type}` |\n");
        }
    }

    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn every_connector_is_listed_in_every_form() {
        let text = connectors_text(None, ListFormat::Text).unwrap();
        let markdown = connectors_text(None, ListFormat::Markdown).unwrap();
        let page = everything_markdown();
        let json: Value = serde_json::from_str(&connectors_text(None, ListFormat::Json).unwrap()).unwrap();
        assert_eq!(json.as_array().unwrap().len(), connectors().len());

        for spec in &connectors() {
            assert!(text.contains(spec.name) && markdown.contains(&format!("## `{}`", spec.name)), "{}", spec.name);
            let one = connectors_text(Some(spec.name), ListFormat::Text).unwrap();
            for option in all_options(spec, None) {
                assert!(one.contains(&format!("'{}'", option.key)) && page.contains(option.key), "{}", option.key);
            }
        }
    }

    #[test]
    fn links_to_other_projects_become_text() {
        assert_eq!(without_links("As [there](a.md#b), or [1] (x)."), "As there, or [1] (x).");
        assert_eq!(without_links("a](b"), "a](b");
    }

    #[test]
    fn an_unknown_connector_names_those_there_are() {
        assert!(connectors_text(Some("kafkaa"), ListFormat::Text).unwrap_err().contains("filesystem"));
    }
}
