//! Reads a job: a manifest or bare SQL, from a file or stdin, and remembers the location of its SQL.

pub mod pod_folders;
mod several;

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use tiderace_crds::v1alpha1::{ConfigMapKey, Cores, Manifest, MemorySize, ServingSpec};
use tiderace_crds::{ManifestError, include, validation};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Span};
use tiderace_engine::format::encoding::{text_of, with_plain_line_ends};

use self::pod_folders::PodFolders;
pub use self::several::{JobText, Jobs};

/// The largest job file that is read.
pub const JOB_BYTES_MAX: u64 = 16 << 20;

/// A text that messages may quote, and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceText {
    /// The path as the user gave it; `<stdin>`.
    pub name: String,
    /// The whole text.
    pub text: String,
}

/// A job as written in its file.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobFile {
    /// The file.
    pub source: SourceText,
    /// Its name: the manifest's, or the file's.
    pub name: String,
    /// The statements, the included ones first.
    pub sql: String,
    /// The name of each included text, and its range in `sql`.
    included: Vec<(String, Range<usize>)>,
    /// Where the job's own statements begin in `sql`.
    own_start: usize,
    /// How their lines map to `source`.
    lines: SqlLines,
    /// The file with the statements, if separate from the manifest.
    statements: Option<SourceText>,
    /// The names of `spec.sql.secretRefs`.
    pub secret_names: Vec<String>,
    /// The manifest's settings; empty for bare SQL.
    pub config: BTreeMap<String, String>,
    /// The manifest's cores.
    pub cores: Option<Cores>,
    /// The manifest's memory.
    pub memory: Option<MemorySize>,
    /// The number of state partitions.
    pub max_parallelism: u32,
    /// The manifest's number of workers; 1 for bare SQL.
    pub replicas: usize,
    /// `storage.copies`, which may exceed the number of workers; 1 for bare SQL.
    pub copies: usize,
    /// False if `storage.checkpoints` turns them off.
    pub allows_checkpoints: bool,
    /// Whether `storage.checkpoints` is set.
    pub chooses_checkpoints: bool,
    /// The pod's folders, if the job has a manifest.
    pub folders: Option<PodFolders>,
    /// The manifest's `serving`.
    pub serving: Option<ServingSpec>,
    /// Why the operator would refuse the manifest.
    pub operator_refusal: Option<String>,
}

#[derive(Clone, Debug)]
enum SqlLines {
    /// The SQL is the file.
    Whole,
    /// Where each line of the SQL starts, in the SQL and in the file.
    Block { in_sql: Vec<usize>, in_file: Vec<usize> },
    /// The SQL doesn't appear verbatim in the file.
    Apart,
    /// The SQL is a file of its own.
    Other,
}

/// A job file that can't be used: what is wrong, and the text that the spans refer to.
#[derive(Clone, Debug)]
pub struct Unusable {
    /// The errors; their spans refer to `source`.
    pub diagnostics: Diagnostics,
    /// The file, as far as it was read.
    pub source: SourceText,
}

impl JobFile {
    /// Reads `path`; `-` is stdin, where a text that looks like a manifest is parsed as one. A folder holds `job.yaml`, and
    /// `job.sql` with the statements if the manifest takes them from a ConfigMap.
    pub fn read(path: &Path) -> Result<Self, Unusable> {
        JobText::read(path)?.job()
    }

    fn read_folder(path: &Path) -> Result<Self, Unusable> {
        let (source, _) = read_text(&path.join(MANIFEST_FILE))?;
        let sql = path.join(SQL_FILE);
        let sql = if sql.exists() { Some(read_text(&sql)?.0) } else { None };
        Self::parse(source, sql, Some(path))
    }

    fn of_sql_file(path: &Path, source: &SourceText) -> Self {
        let is_stdin = path == Path::new("-");
        let stem = path.file_stem().and_then(|s| s.to_str()).filter(|_| !is_stdin).unwrap_or("job");
        Self { source: source.clone(), ..Self::of_sql(stem, &source.text, MAX_PARALLELISM_DEFAULT) }
    }

    /// A job of bare SQL.
    pub fn of_sql(name: &str, sql: &str, max_parallelism: u32) -> Self {
        Self {
            name: name.to_owned(),
            sql: sql.to_owned(),
            source: SourceText { name: name.to_owned(), text: sql.to_owned() },
            statements: None,
            included: Vec::new(),
            own_start: 0,
            secret_names: Vec::new(),
            lines: SqlLines::Whole,
            config: BTreeMap::new(),
            cores: None,
            memory: None,
            max_parallelism,
            replicas: 1,
            copies: 1,
            allows_checkpoints: true,
            chooses_checkpoints: false,
            folders: None,
            serving: None,
            operator_refusal: None,
        }
    }

    /// Reads a manifest from its text.
    pub fn from_manifest(source: SourceText) -> Result<Self, Unusable> {
        Self::from_manifest_and_sql(source, None)
    }

    /// Reads a manifest from its text; `statements` are those of the ConfigMap that it names.
    pub fn from_manifest_and_sql(source: SourceText, statements: Option<SourceText>) -> Result<Self, Unusable> {
        Self::parse(source, statements, None)
    }

    /// Included files are looked for near `folder`.
    fn parse(source: SourceText, statements: Option<SourceText>, folder: Option<&Path>) -> Result<Self, Unusable> {
        let manifest = Manifest::parse(&source.text).map_err(|error| invalid_manifest(&source, error))?;
        Self::of_manifest(manifest, source, statements, folder)
    }

    fn of_manifest(
        manifest: Manifest,
        source: SourceText,
        statements: Option<SourceText>,
        folder: Option<&Path>,
    ) -> Result<Self, Unusable> {
        let refuse = |diagnostics: Vec<Diagnostic>| Unusable { diagnostics: Diagnostics(diagnostics), source: source.clone() };
        let in_file = manifest.job.spec.sql.config_map_key_ref.as_ref().zip(manifest.statements);
        let statements = statements.or(in_file.map(|(at, text)| SourceText { name: format!("{}/{}", at.name, at.key), text }));

        let place = word_at(&source.text, manifest.sql_position.offset(&source.text));
        let is_joined = |text: &str| include::split(text).1 > 0;
        let (sql, lines, statements) = match (manifest.sql, statements) {
            // The operator has read the includes already.
            (_, Some(SourceText { text, .. })) | (Some(tiderace_crds::SqlText { text, .. }), _) if is_joined(&text) => {
                (text, SqlLines::Apart, None)
            }
            (Some(sql), _) => {
                let in_sql = std::iter::once(0).chain(sql.text.match_indices('\n').map(|(at, _)| at + 1)).collect();
                (sql.text, sql.line_offsets.map_or(SqlLines::Apart, |in_file| SqlLines::Block { in_sql, in_file }), None)
            }
            (None, Some(statements)) => (statements.text.clone(), SqlLines::Other, Some(statements)),
            (None, None) => {
                return Err(refuse(vec![
                    Diagnostic::new(
                        Code::InvalidManifest,
                        "spec.sql.configMapKeyRef refers to a ConfigMap, which cannot be read outside a cluster",
                    )
                    .at(place)
                    .hint("add the ConfigMap to the manifest's file, or put the statements into spec.sql.inline"),
                ]));
            }
        };

        let spec = manifest.job.spec;
        let mut names = Vec::new();
        let mut texts = Vec::new();
        for (at, text) in spec.sql_include.iter().zip(manifest.included).filter(|_| !is_joined(&sql)) {
            let found = match text {
                Some(text) => SourceText { name: format!("{}/{}", at.name, at.key), text },
                None => read_text(&included_file(at, folder).map_err(|error| refuse(vec![error.at(place)]))?)?.0,
            };
            names.push(found.name);
            texts.push((at, found.text));
        }

        let sql = include::join(texts, &sql);
        let mut names = names.into_iter();
        let (included, own_start) = include::split(&sql);
        let included =
            included.into_iter().map(|(name, range)| (names.next().unwrap_or_else(|| name.to_owned()), range)).collect();
        let folders = Some(PodFolders::of(&spec));
        let allows_checkpoints = spec.allows_checkpoints();

        let chooses_checkpoints = spec.storage.as_ref().is_some_and(|storage| storage.checkpoints.is_some());
        let copies = spec.copies() as usize;
        let operator_refusal = validation::invalid(&spec);
        let resources = spec.resources.unwrap_or_default();

        Ok(Self {
            folders,
            serving: spec.serving,
            operator_refusal,
            name: manifest.job.metadata.name.unwrap_or_default(),
            lines,
            included,
            own_start,
            sql,
            statements,
            secret_names: spec.sql.secret_refs.into_keys().collect(),
            source,
            config: spec.config,
            cores: resources.cpu,
            memory: resources.memory,
            max_parallelism: spec.max_parallelism,
            replicas: (spec.replicas as usize).max(1),
            copies,
            allows_checkpoints,
            chooses_checkpoints,
        })
    }

    /// Whether its manifest gives each worker a persistent volume for checkpoints.
    pub fn has_checkpoint_volume(&self) -> bool {
        self.allows_checkpoints && self.folders.as_ref().is_some_and(PodFolders::has_storage)
    }

    /// The text that messages about the SQL quote: the file, or the SQL alone when it doesn't appear verbatim in the file.
    #[must_use]
    pub fn quoted(&self) -> SourceText {
        match self.lines {
            SqlLines::Whole | SqlLines::Block { .. } => self.source.clone(),
            SqlLines::Other => self.statements.clone().unwrap_or_else(|| self.source.clone()),
            SqlLines::Apart => {
                SourceText { name: format!("{}, spec.sql.inline", self.source.name), text: self.sql[self.own_start..].to_owned() }
            }
        }
    }

    /// The name and the range of the included text that has this offset of the SQL.
    pub fn included_at(&self, offset: usize) -> Option<&(String, Range<usize>)> {
        self.included.iter().rfind(|(_, range)| (range.start..self.own_start).contains(&offset))
    }

    /// Line and column of an offset in the job's own SQL or in an included text, both from 1; columns count characters.
    #[must_use]
    pub fn line_and_column(&self, offset: usize) -> (u32, u32) {
        let start = self.included_at(offset).map_or(self.own_start, |(_, range)| range.start);
        let before = self.sql.get(start..offset.max(start)).unwrap_or(&self.sql);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        (u32::try_from(line).unwrap_or(u32::MAX), u32::try_from(column).unwrap_or(u32::MAX))
    }

    /// Maps a span of the SQL to a range in [`Self::quoted`].
    #[must_use]
    pub fn locate(&self, span: Span) -> Range<usize> {
        let (start, end) = (self.offset(span.start), self.offset(span.end));
        start..end.max(start)
    }

    fn offset(&self, at: usize) -> usize {
        let at = at.min(self.sql.len()).saturating_sub(self.own_start);
        let SqlLines::Block { in_sql, in_file } = &self.lines else { return at };
        let line = in_sql.partition_point(|start| *start <= at) - 1;
        let end = self.source.text.len();
        in_file.get(line).map_or(end, |start| (start + at - in_sql[line]).min(end))
    }
}

const MAX_PARALLELISM_DEFAULT: u32 = 256;
const MANIFEST_FILE: &str = "job.yaml";
const SQL_FILE: &str = "job.sql";

fn invalid_manifest(source: &SourceText, error: ManifestError) -> Unusable {
    let diagnostics = error.problems.into_iter().map(|problem| {
        let mut one = Diagnostic::new(Code::InvalidManifest, problem.message);
        one.hint = problem.hint;
        one.at(problem.place.map(|place| word_at(&source.text, place.offset(&source.text))))
    });
    Unusable { diagnostics: Diagnostics(diagnostics.collect()), source: source.clone() }
}

/// The file that stands for a ConfigMap's key outside a cluster.
fn included_file(ConfigMapKey { name, key }: &ConfigMapKey, folder: Option<&Path>) -> Result<std::path::PathBuf, Diagnostic> {
    let paths = [format!("{name}/{key}"), format!("../{name}/{key}"), key.clone()];
    paths.iter().filter_map(|path| Some(folder?.join(path))).find(|path| path.is_file()).ok_or_else(|| {
        Diagnostic::new(Code::FileUnreadable, format!("cannot find key {key} of ConfigMap {name}, which spec.sql.include names"))
            .hint(format!("add the ConfigMap to the manifest's file, or create one of these beside it: {}", paths.join(", ")))
    })
}

/// The text of `path`, and whether it is a manifest.
pub fn read_text(path: &Path) -> Result<(SourceText, bool), Unusable> {
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "<stdin>".to_owned() } else { path.display().to_string() };
    let bytes = if is_stdin { limited(std::io::stdin().lock()) } else { std::fs::File::open(path).and_then(limited) };
    let unreadable = |reason: String, hint: &str| Unusable {
        diagnostics: Diagnostic::new(Code::FileUnreadable, format!("cannot read {name}: {reason}")).hint(hint).into(),
        source: SourceText { name: name.clone(), text: String::new() },
    };
    let bytes =
        bytes.map_err(|error| unreadable(error.to_string(), "give the path of a .sql or .yaml file, or '-' for stdin"))?;
    if bytes.len() as u64 > JOB_BYTES_MAX {
        return Err(unreadable(
            format!("it is larger than {JOB_BYTES_MAX} bytes"),
            "check that the path is that of a job, not of its data",
        ));
    }

    // Editors and shells on Windows write UTF-16, or a byte order mark.
    let text = text_of(bytes).map_err(|no_text| unreadable(format!("it {}", no_text.what), &no_text.hint))?;
    let text = with_plain_line_ends(text);
    let is_manifest = match path.extension().and_then(|e| e.to_str()) {
        Some(e) if e.eq_ignore_ascii_case("yaml") || e.eq_ignore_ascii_case("yml") => true,
        Some(e) if e.eq_ignore_ascii_case("sql") => false,
        _ => looks_like_manifest(&text) || text.trim_start().starts_with('{'),
    };
    Ok((SourceText { name, text }, is_manifest))
}

fn limited(file: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(JOB_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a line begins with `apiVersion:` or `kind:`, which no SQL statement does.
fn looks_like_manifest(text: &str) -> bool {
    text.lines().any(|line| line.starts_with("apiVersion:") || line.starts_with("kind:"))
}

/// The word that begins at `start`, to underline it.
fn word_at(text: &str, start: usize) -> Span {
    let rest = &text[start.min(text.len())..];
    let end = rest.find(|c: char| c.is_whitespace() || ":,{}[]".contains(c)).unwrap_or(rest.len());
    let end = if end == 0 { rest.chars().next().filter(|c| *c != '\n').map_or(0, char::len_utf8) } else { end };
    Span { start, end: start + end }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const YAML: &str = "\
apiVersion: tiderace.dev/v1alpha1
kind: StreamingJob
metadata: {name: orders}
spec:
  sql:
    inline: |
      SELECT 'ä'
      FROM missing;
  resources: {cpu: 4, memory: 2Gi}
  config: {engine.tick: 50ms}
";

    fn manifest(yaml: &str) -> Result<JobFile, Unusable> {
        JobFile::from_manifest(SourceText { name: "job.yaml".to_owned(), text: yaml.to_owned() })
    }

    #[test]
    fn a_place_in_inline_sql_is_a_place_in_the_yaml() {
        let job = manifest(YAML).unwrap();
        assert_eq!((job.name.as_str(), job.cores.unwrap().count()), ("orders", 4));

        for word in ["'ä'", "missing", "FROM", "SELECT"] {
            let start = job.sql.find(word).unwrap();
            let found = job.locate(Span { start, end: start + word.len() });
            assert_eq!(&job.quoted().text[found], word);
        }

        let end = job.sql.len();
        assert!(job.locate(Span { start: end, end }).start <= YAML.len());
    }

    #[test]
    fn folded_sql_is_quoted_by_itself() {
        let job = manifest(&YAML.replace("inline: |", "inline: >")).unwrap();
        assert_eq!(job.quoted().name, "job.yaml, spec.sql.inline");
        let start = job.sql.find("missing").unwrap();
        assert_eq!(&job.quoted().text[job.locate(Span { start, end: start + 7 })], "missing");
    }

    #[test]
    fn a_config_map_is_refused_with_a_hint() {
        let yaml = YAML.replace("inline: |\n      SELECT 'ä'\n      FROM missing;", "configMapKeyRef: {name: a, key: b}");
        let refused = manifest(&yaml).unwrap_err().diagnostics.0;
        assert_eq!(refused[0].code, Code::InvalidManifest);
        assert!(refused[0].hint.as_ref().unwrap().contains("spec.sql.inline"));
    }

    #[test]
    fn a_wrong_field_is_underlined() {
        let yaml = YAML.replace("  resources:", "  replicaz: 3\n  resources:");
        let refused = manifest(&yaml).unwrap_err();
        let span = refused.diagnostics.0[0].span.unwrap();
        assert_eq!(&refused.source.text[span.start..span.end], "replicaz");
    }

    #[test]
    fn files_are_told_apart_by_name_then_by_content() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &[u8]| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            JobFile::read(&path)
        };

        assert_eq!(write("a.sql", b"SELECT 1").unwrap().name, "a");
        assert_eq!(write("a.yaml", YAML.as_bytes()).unwrap().name, "orders");
        assert_eq!(write("plain", YAML.as_bytes()).unwrap().name, "orders");
        assert_eq!(write("plain", b"SELECT 1").unwrap().sql, "SELECT 1");

        let latin = write("bad.sql", b"SELECT 1,\n'Z\xFCrich'").unwrap_err().diagnostics.0.remove(0);
        assert_eq!(latin.code, Code::FileUnreadable);
        assert!(latin.message.contains("in line 2") && latin.hint.unwrap().contains("windows-1252"), "{}", latin.message);

        let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        assert_eq!(write("a.sql", &wide("\u{feff}SELECT 'ü'")).unwrap().sql, "SELECT 'ü'");
        assert_eq!(write("plain", &wide(YAML)).unwrap().name, "orders");
        assert_eq!(write("a.sql", b"SELECT 1 -- one\rFROM t").unwrap().sql, "SELECT 1 -- one\nFROM t");
        assert_eq!(JobFile::read(&folder.path().join("none.sql")).unwrap_err().diagnostics.0[0].code, Code::FileUnreadable);
        assert_eq!(JobFile::read(folder.path()).unwrap_err().diagnostics.0[0].code, Code::FileUnreadable);
    }
}
