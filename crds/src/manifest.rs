//! Parses a manifest file into a validated [`StreamingJob`], keeping the positions that error messages need.

use std::sync::LazyLock;

use kube_core::ObjectMeta;
use kube_core::cel::Validator;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use crate::manifest_file::ManifestFile;
use crate::problem::{ManifestError, Place, Problem, Problems};
use crate::resources::{Cores, CpuAmount, MemorySize};
use crate::streaming_job::StreamingJob;
use crate::yaml::{Entry, Node};
use crate::{definition, schema};

/// Size limit of a manifest; an API server accepts objects of up to 1.5 MiB.
pub const MANIFEST_BYTES_MAX: usize = 3 * 512 * 1024;

const API_VERSION: &str = "tiderace.dev/v1alpha1";
pub(crate) const KIND: &str = "StreamingJob";

/// One job from a file. It has passed the schema and every CEL rule.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Manifest {
    /// The job.
    pub job: StreamingJob,
    /// `spec.sql.inline` and its position, if it is given.
    pub sql: Option<SqlText>,
    /// The position of `spec.sql`.
    pub sql_position: Place,
    /// For each entry of `spec.sql.include`, its text, if the file has that ConfigMap too.
    pub included: Vec<Option<String>>,
    /// The text that `spec.sql.configMapKeyRef` names, if the file has that ConfigMap too.
    #[doc(hidden)]
    pub statements: Option<String>,
    /// Whether `spec.replicas` is given.
    #[doc(hidden)]
    pub has_replicas: bool,
}

/// Inline SQL and its position in the manifest.
#[derive(Clone, Debug, PartialEq)]
pub struct SqlText {
    /// The statements.
    pub text: String,
    /// For each line of `text`: the offset of its first byte in the manifest. `None` when the YAML form (folded, escaped) leaves no
    /// line of `text` as it is.
    pub line_offsets: Option<Vec<usize>>,
}

impl Manifest {
    /// Parses a file of one or more YAML documents. Exactly one must be a `StreamingJob`; the others are ignored.
    pub fn parse(yaml: &str) -> Result<Self, ManifestError> {
        if yaml.len() > MANIFEST_BYTES_MAX {
            let message = format!("the manifest has {} bytes, but the limit is {MANIFEST_BYTES_MAX}", yaml.len());
            return Err(Problem { message, hint: None, place: None }.into());
        }

        ManifestFile::parse(yaml)?.only_job()
    }

    /// Validates one of the jobs of `file`.
    pub(crate) fn of(file: &ManifestFile<'_>, node: &Node) -> Result<Self, ManifestError> {
        let yaml = file.yaml;
        let mut problems = Problems::new(yaml);
        check_version(node, &mut problems);
        check_metadata(node, &mut problems);

        let definition = definition_schema()?;
        schema::check("", node, definition, &mut problems);
        check_type::<Cores>(node, "spec.resources.cpu", &mut problems);
        check_type::<CpuAmount>(node, "spec.resources.cpuRequest", &mut problems);
        check_type::<MemorySize>(node, "spec.resources.memory", &mut problems);
        check_type::<MemorySize>(node, "spec.resources.ephemeralStorage", &mut problems);
        check_type::<MemorySize>(node, "spec.storage.size", &mut problems);
        if !problems.found.is_empty() {
            return Err(with_whitespace_hints(yaml, problems.found));
        }

        let json = node.to_json();
        // Validate the document rather than the parsed job: a rule may compare two forms that are parsed into one.
        if let Err(errors) = Validator::new().validate(definition, &without_nulls(json.clone()), None) {
            for error in errors.into_vec() {
                // Our messages begin with the field that they are about, relative to the object that has the rule.
                let field = format!("{}.{}", error.field_path, error.message.split(' ').next().unwrap_or_default());
                problems.add(nearest(node, &field).span.start, error.message, None);
            }
            return Err(ManifestError { problems: problems.found });
        }

        let job: StreamingJob = serde_json::from_value(json).map_err(|error| Problem {
            message: error.to_string(),
            hint: None,
            place: Some(problems.position(node.span.start)),
        })?;

        let sql_node = nearest(node, "spec.sql");
        let sql = sql_node.entry("inline").and_then(|inline| {
            let text = inline.value.string()?.to_owned();
            let line_offsets = line_offsets(yaml, inline, &text);
            Some(SqlText { text, line_offsets })
        });

        let included = job.spec.sql_include.iter().map(|at| file.text_for(node, at)).collect();
        let statements = job.spec.sql.config_map_key_ref.as_ref().and_then(|at| file.text_for(node, at));
        let has_replicas = nearest(node, "spec").get("replicas").is_some_and(|replicas| !replicas.is_null());
        Ok(Self { job, sql, included, statements, has_replicas, sql_position: problems.position(sql_node.span.start) })
    }
}

/// The error for a file whose `documents` have these `objects`, but no job.
pub(crate) fn no_job(documents: &[Node], objects: &[&Node]) -> Problem {
    let kinds: Vec<_> = objects.iter().filter_map(|object| object.get("kind")?.text()).collect();
    let message = if documents.iter().all(Node::is_null) {
        "the file is empty".to_owned()
    } else if kinds.is_empty() {
        format!("expected a {KIND}, but no document in the file has a kind")
    } else {
        format!("expected a {KIND}, found {}", kinds.join(", "))
    };

    Problem { message, hint: Some(format!("a job begins with\napiVersion: {API_VERSION}\nkind: {KIND}")), place: None }
}

/// Sorts the errors, and points out invalid whitespace near them.
fn with_whitespace_hints(yaml: &str, mut problems: Vec<Problem>) -> ManifestError {
    problems.sort_by_key(|problem| problem.place);
    for problem in &mut problems {
        // A name that contains such a space looks correct.
        let quotes_one = problem.message.contains(|c: char| c.is_whitespace() && !c.is_ascii());
        if problem.hint.is_none() || quotes_one {
            problem.hint = problem.place.and_then(|place| invalid_whitespace(yaml, place.line)).or(problem.hint.take());
        }
    }

    ManifestError { problems }
}

/// Removes null fields, which count as absent.
fn without_nulls(value: Json) -> Json {
    match value {
        Json::Object(map) => {
            map.into_iter().filter(|(_, inner)| !inner.is_null()).map(|(key, inner)| (key, without_nulls(inner))).collect()
        }
        Json::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

/// A hint about a line near `line` with whitespace that YAML does not accept: a tab in its indentation, or a no-break space.
pub(crate) fn invalid_whitespace(yaml: &str, line: usize) -> Option<String> {
    let mut near = yaml.lines().enumerate().skip(line.saturating_sub(2)).take(3);
    near.find_map(|(at, text)| {
        let what = if text.trim_start_matches(' ').starts_with('\t') {
            "is indented with a tab"
        } else if text.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
            "has a no-break space"
        } else {
            return None;
        };
        Some(format!("line {} {what}: YAML accepts only ordinary spaces", at + 1))
    })
}

fn check_version(node: &Node, problems: &mut Problems<'_>) {
    for (key, expected) in [("apiVersion", API_VERSION), ("kind", KIND)] {
        match node.get(key) {
            Some(found) if found.text() != Some(expected) => {
                problems.add(found.span.start, format!("{key} must be {expected}"), None)
            }
            Some(_) => {}
            None => problems.add_missing(node.span.start, key),
        }
    }
}

/// The fields of Kubernetes' own `ObjectMeta`; their types are checked by it.
fn check_metadata(node: &Node, problems: &mut Problems<'_>) {
    const FIELDS: [&str; 15] = [
        "name",
        "generateName",
        "namespace",
        "labels",
        "annotations",
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "finalizers",
        "ownerReferences",
        "managedFields",
        "selfLink",
    ];

    let Some(metadata) = node.get("metadata") else { return problems.add_missing(node.span.start, "metadata") };
    let at = metadata.span.start;
    let Some(entries) = metadata.entries() else { return problems.add(at, "metadata must be a map".to_owned(), None) };

    for entry in entries.iter().filter(|entry| !FIELDS.contains(&entry.key.as_str())) {
        problems.add(entry.key_span.start, format!("unknown field metadata.{}", entry.key), None);
    }

    match metadata.get("name") {
        Some(name) if name.string().is_none() => problems.add(name.span.start, "metadata.name must be a string".to_owned(), None),
        Some(_) => {}
        None => problems.add_missing(at, "metadata.name"),
    }

    let reported = problems.found.len();
    for map in ["labels", "annotations"] {
        let entries = metadata.get(map).and_then(Node::entries).unwrap_or_default();
        for entry in entries.iter().filter(|entry| entry.value.string().is_none()) {
            problems.add(entry.key_span.start, format!("metadata.{map}.{} must be a string", entry.key), None);
        }
    }

    if problems.found.len() == reported
        && let Err(error) = serde_json::from_value::<ObjectMeta>(metadata.to_json())
    {
        problems.add(at, format!("metadata: {error}"), None);
    }
}

/// Checks a field by parsing it, which gives a better message than the schema's pattern would.
fn check_type<T: DeserializeOwned>(root: &Node, path: &str, problems: &mut Problems<'_>) {
    let Some(node) = path.split('.').try_fold(root, |node, key| node.get(key)) else { return };
    let place = Some(problems.position(node.span.start));
    if problems.found.iter().any(|problem| problem.place == place) || node.is_null() {
        return;
    }
    if let Err(error) = serde_json::from_value::<T>(node.to_json()) {
        problems.add(node.span.start, format!("{path} {error}"), None);
    }
}

/// Generated once, as that takes ten times as long as checking a manifest.
fn definition_schema() -> Result<&'static Json, ManifestError> {
    static DEFINITION: LazyLock<serde_json::Result<Json>> = LazyLock::new(|| serde_json::to_value(definition::streaming_job()));
    let definition = DEFINITION.as_ref().map_err(|error| Problem {
        message: format!("cannot serialize the CRD: {error}"),
        hint: None,
        place: None,
    })?;
    Ok(&definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"])
}

/// The node at `path` (`spec.sql.inline`), or its nearest ancestor that exists.
fn nearest<'a>(root: &'a Node, path: &str) -> &'a Node {
    let mut node = root;
    for key in path.split('.').filter(|key| !key.is_empty()) {
        match node.get(key) {
            Some(inner) => node = inner,
            None => break,
        }
    }
    node
}

/// For each line of `text`, the value of `entry`: the offset of that line in `yaml`.
fn line_offsets(yaml: &str, entry: &Entry, text: &str) -> Option<Vec<usize>> {
    let key = entry.key_span.start;
    let key_line = yaml[key..].lines().next()?;
    let is_literal = key_line.split_once(':').is_some_and(|(_, value)| value.trim_start().starts_with('|'));
    if is_literal {
        return literal_line_offsets(yaml, key + key_line.len(), text);
    }

    // A plain or quoted scalar on one line, without escapes, appears verbatim.
    let start = entry.value.span.start;
    let body = start + usize::from(yaml[start..].starts_with(['"', '\'']));
    (!text.contains('\n') && yaml[body..].starts_with(text)).then(|| vec![body])
}

/// A literal block (`|`) whose header ends at `header_end`: its lines appear verbatim, all with the same indentation. Checked
/// line by line, never guessed.
fn literal_line_offsets(yaml: &str, header_end: usize, text: &str) -> Option<Vec<usize>> {
    let mut at = header_end + yaml[header_end..].find('\n')? + 1;
    let first = text.split('\n').find(|line| !line.trim().is_empty())?;

    let mut indent = None;
    let mut offsets = Vec::new();
    for line in text.split('\n') {
        let end = at + yaml[at..].find('\n').unwrap_or(yaml.len() - at);
        let raw = yaml[at..end].trim_end_matches('\r');
        if !line.is_empty() && indent.is_none() && line == first {
            indent = Some(raw.len().checked_sub(line.len())?);
        }

        let skip = indent.unwrap_or(0).min(raw.len());
        if !line.is_empty() && raw.get(skip..) != Some(line) {
            return None;
        }

        offsets.push(at + skip);
        at = (end + 1).min(yaml.len());
    }

    Some(offsets)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    const GOOD: &str = "\
apiVersion: tiderace.dev/v1alpha1
kind: StreamingJob
metadata:
  name: orders
spec:
  sql:
    inline: |
      CREATE TABLE t (a INT);

        SELECT 'ä' FROM t;
  resources: {cpu: 2, memory: 1Gi}
  config:
    engine.tick: 50ms
";

    fn problems(yaml: &str) -> Vec<(usize, usize, String)> {
        let error = Manifest::parse(yaml).expect_err("should be refused");
        let at = |p: &Problem| p.place.map_or((0, 0), |place| (place.line, place.column));
        error.problems.iter().map(|p| (at(p).0, at(p).1, p.message.clone())).collect()
    }

    #[test]
    fn a_good_manifest_is_read() {
        let manifest = Manifest::parse(GOOD).unwrap();
        assert_eq!(manifest.job.metadata.name.as_deref(), Some("orders"));
        assert_eq!(manifest.job.spec.config["engine.tick"], "50ms");
        assert_eq!(manifest.job.spec.resources.as_ref().unwrap().cpu.unwrap().count(), 2);

        let sql = manifest.sql.unwrap();
        assert_eq!(sql.text, "CREATE TABLE t (a INT);\n\n  SELECT 'ä' FROM t;\n");

        let offsets = sql.line_offsets.unwrap();
        assert!(GOOD[offsets[0]..].starts_with("CREATE TABLE"));
        assert!(GOOD[offsets[2]..].starts_with("  SELECT"));
    }

    #[test]
    fn unknown_fields_are_refused_with_their_places_all_at_once() {
        let yaml = GOOD.replace("  resources:", "  replicaz: 3\n  resources:").replace("engine.tick: 50ms", "engine.tick: 50");
        assert_eq!(
            problems(&yaml),
            [
                (11, 3, "unknown field spec.replicaz".to_owned()),
                (14, 18, "spec.config.engine.tick must be a string, not a number".to_owned())
            ]
        );
    }

    #[test]
    fn every_other_error_has_a_position() {
        for (from, to, line, message) in [
            ("kind: StreamingJob", "kind: streamingjob", 2, "kind must be StreamingJob"),
            ("v1alpha1", "v1", 1, "apiVersion must be tiderace.dev/v1alpha1"),
            ("  name: orders", "  nam: orders", 4, "unknown field metadata.nam"),
            ("  name: orders", "  name: 7", 4, "metadata.name must be a string"),
            ("  name: orders", "  name: Orders", 4, "metadata.name must consist of"),
            ("cpu: 2", "cpu: 0", 11, "spec.resources.cpu must be at least 1"),
            ("cpu: 2", "cpu: 1.5", 11, "spec.resources.cpu must be an integer"),
            ("cpu: 2", "cpu: 500m", 11, "must be a whole number of cores"),
            ("cpu: 2", "cpu: 300", 11, "resources.cpu may not be more than maxParallelism"),
            ("memory: 1Gi", "memory: lots", 11, "must be an amount of memory"),
            ("  config:", "  maxParallelism: 40000\n  config:", 12, "spec.maxParallelism must be at most 32768"),
            ("  config:", "  storage: {size: 1Gi, copies: 6}\n  config:", 12, "spec.storage.copies must be at most 5"),
            ("  config:", "  storage: {size: 1Gi, copies: 0}\n  config:", 12, "spec.storage.copies must be at least 1"),
            (
                "    inline: |",
                "    configMapKeyRef: {name: a, key: b}\n    inline: |",
                7,
                "exactly one of inline and configMapKeyRef",
            ),
            ("    inline: |", "    text: |", 7, "unknown field spec.sql.text"),
            (
                "    inline: |",
                "    secrets: [{name: a, secret: s, key: k}]\n    secretRefs: {a: {name: s, key: other}}\n    inline: |",
                7,
                "a name that also appears in secretRefs",
            ),
            (
                "    inline: |",
                "    secrets:\n    - {name: a, secret: s, key: k}\n    - {name: a, secret: t, key: k}\n    inline: |",
                9,
                "has a duplicate name: a",
            ),
            (
                "  config:",
                "  serviceAccount: {name: a, annotations: {b: c}}\n  config:",
                12,
                "annotations apply only to the ServiceAccount that the operator creates",
            ),
        ] {
            let found = problems(&GOOD.replacen(from, to, 1));
            assert!(found.iter().any(|(at, _, m)| *at == line && m.contains(message)), "{to}: {found:?}");
        }
    }

    #[test]
    fn a_file_has_exactly_one_job() {
        let other = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}\n";
        assert!(Manifest::parse(&format!("{other}---\n{GOOD}---\n{other}")).is_ok());
        assert!(problems(&format!("{GOOD}---\n{GOOD}"))[0].2.contains("expected one StreamingJob, found 2"));
        assert!(problems(other)[0].2.contains("expected a StreamingJob, found ConfigMap"));
        assert!(problems("")[0].2.contains("the file is empty"));
        assert!(problems("a: [1,\n")[0].2.contains("invalid YAML"));
        assert!(problems(&format!("{GOOD}    engine.tick: 1s\n"))[0].2.contains("duplicate"));
    }

    #[test]
    fn a_list_and_empty_documents_are_passed_through() {
        let item: String = GOOD.lines().map(|line| format!("  {line}\n")).collect();
        for kind in ["apiVersion: v1\nkind: List", "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJobList"] {
            let list = format!("{kind}\nitems:\n- kind: ConfigMap\n-\n{item}");
            let job = Manifest::parse(&list).unwrap();
            assert_eq!(job.job.metadata.name.as_deref(), Some("orders"));
            assert!(list[job.sql.unwrap().line_offsets.unwrap()[0]..].starts_with("CREATE TABLE"));
        }

        for yaml in [format!("---\n{GOOD}---\n"), format!("{GOOD}...\n"), format!("# one\n---\n---\n{GOOD}---\n---\n")] {
            assert!(Manifest::parse(&yaml).is_ok(), "{yaml}");
        }

        let windows = GOOD.replace('\n', "\r\n");
        let sql = Manifest::parse(&windows).unwrap().sql.unwrap();
        assert_eq!(sql.text, Manifest::parse(GOOD).unwrap().sql.unwrap().text);
        assert!(windows[sql.line_offsets.unwrap()[2]..].starts_with("  SELECT"));
    }

    #[test]
    fn invalid_whitespace_is_named() {
        for (from, to, wanted) in [
            ("  config:", "\tconfig:", "line 12 is indented with a tab"),
            ("  config:", "\u{a0}\u{a0}config:", "line 12 has a no-break space"),
            ("kind: S", "kind:\u{a0}S", "line 2 has a no-break space"),
        ] {
            let error = Manifest::parse(&GOOD.replacen(from, to, 1)).unwrap_err();
            let hints: Vec<_> = error.problems.iter().filter_map(|problem| problem.hint.as_deref()).collect();
            assert!(hints.iter().any(|hint| hint.contains(wanted)), "{error:?}");
        }
    }

    #[test]
    fn a_manifest_that_is_too_large_is_refused_unread() {
        assert!(problems(&" ".repeat(MANIFEST_BYTES_MAX + 1))[0].2.contains("the limit is"));
        let long = GOOD.replace("CREATE TABLE t", &format!("-- {}", "x".repeat(524_288)));
        assert!(problems(&long)[0].2.contains("spec.sql.inline has"), "{:?}", problems(&long));
    }

    #[test]
    fn sql_on_one_line_is_found_and_folded_sql_is_not() {
        let block = GOOD.find("inline: |").unwrap()..GOOD.find("  resources").unwrap();
        for (form, is_found) in [
            ("inline: SELECT 1\n", true),
            ("inline: \"SELECT 1\"\n", true),
            ("inline: 'SELECT 1'\n", true),
            ("inline: \"SELECT\\n1\"\n", false),
            ("inline: >\n      SELECT\n      1\n", false),
            ("inline: |2-\n      SELECT 1\n", true),
        ] {
            let mut yaml = GOOD.to_owned();
            yaml.replace_range(block.clone(), form);
            let sql = Manifest::parse(&yaml).unwrap().sql.unwrap();
            assert_eq!(sql.line_offsets.is_some(), is_found, "{form}");
            if let Some(offsets) = sql.line_offsets {
                assert!(
                    yaml[offsets[0]..].starts_with("SELECT 1") || yaml[offsets[0]..].trim_start().starts_with("SELECT 1"),
                    "{form}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(yaml in "[ -~\\n]{0,200}") {
            let _ = Manifest::parse(&yaml);
        }

        #[test]
        fn each_line_of_a_block_maps_to_itself(lines in prop::collection::vec("[ -~ä]{0,20}", 1..8)) {
            let sql = format!("SELECT 1\n{}\n", lines.join("\n"));
            let block: String = sql.lines().map(|l| if l.is_empty() { "\n".to_owned() } else { format!("      {l}\n") }).collect();
            let start = GOOD.find("      CREATE").unwrap();
            let end = GOOD.find("  resources").unwrap();
            let yaml = format!("{}{block}{}", &GOOD[..start], &GOOD[end..]);

            let found = Manifest::parse(&yaml).unwrap().sql.unwrap();
            let offsets = found.line_offsets.unwrap();
            for (line, offset) in found.text.lines().zip(offsets) {
                prop_assert!(yaml[offset..].starts_with(line), "{line:?}");
            }
        }
    }
}
