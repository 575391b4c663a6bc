//! The console examples of the book and the README, run as a reader types them, and compared with the output that the page shows.
//!
//! Each page is a shell session in a folder of its own. `$ ` begins a command; the lines after it are its output, in which `…` stands for any text.
//! In a block without `$ ` each line is a command.
//! A block of SQL or YAML that begins with a comment like `-- orders.sql` is a file of that name. Examples of an error's page must end with that error.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::root;
use crate::serve::Pod;

/// Examples that need a cluster, a container engine or the operator: the command's prefix, and the test that covers it (a file
/// and a string in it). The output that a page shows must be that of a snapshot.
const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("make run", "worker/tests/it/main.rs", "fn the_example_counts_every_bid_of_the_golden_events"),
    ("make test", ".ci/run", "make test"),
    ("make demo-k8s", "e2e/src/scenarios/life.rs", "fn example_writes_rows"),
    ("helm install tiderace", "e2e/src/install.rs", "charts/tiderace-crds"),
    ("helm test tiderace", "e2e/src/scenarios/helm.rs", "&[\"test\", install::RELEASE"),
    ("docker build -f images/Dockerfile", "e2e/src/images.rs", "fn the_dockerfile_names_only_what_is_there"),
    ("kubectl apply -f job.yaml", "e2e/src/scenarios/life.rs", "fn example_writes_rows"),
    ("kubectl wait --for=condition=Ready", "e2e/src/scenarios/life.rs", "\"--for=condition=Ready\""),
    ("kubectl get sj", "e2e/src/scenarios/life.rs", "\"get\", \"sj\""),
    ("kubectl logs -f -l tiderace.dev/job", "e2e/src/scenarios/life.rs", "fn example_writes_rows"),
    ("kubectl exec", "e2e/src/scenarios/neighbours.rs", "&[\"inspect\", \"device\""),
    (
        "kubectl tiderace status",
        "operator/src/plugin/snapshots/tiderace_operator__plugin__tests__status-in-trouble.snap",
        "Failed",
    ),
    ("tiderace test", "worker/tests/it/job_tests.rs", "fn a_first_file_is_written_and_passes"),
    ("cargo add ", "engine/tests/it/embed.rs", "#[test]"),
    ("make package", "Makefile", "packages/try \"$(CARGO_TARGET_DIR)/debug\""),
    ("sudo apt install ~/.cache/tiderace/target/packages", "Makefile", "packages/try \"$(CARGO_TARGET_DIR)/debug\""),
    ("tiderace run /usr/share/doc/tiderace/examples", "Makefile", "packages/try \"$(CARGO_TARGET_DIR)/debug\""),
    ("install -D -m 0644 deploy/seccomp", "e2e/src/scenarios/neighbours.rs", "deploy/seccomp"),
    ("curl --cacert ca.crt --cert tls.crt --key tls.key -H 'tiderace-deploy-epoch", "node/src/api/tests.rs", "TR-7014"),
    ("curl --cacert ca.crt --cert tls.crt --key tls.key -H 'tiderace-operator-token", "node/src/api/tests.rs", "TR-7016"),
    ("curl --cacert ca.crt --cert tls.crt --key tls.key -d", "node/src/api/tests.rs", "TR-7015"),
];

/// Programs that examples may run here, in a folder of their own. For others add a line to [`ELSEWHERE`].
const PROGRAMS: &[&str] = &["cat", "cp", "curl", "export", "kill", "mkdir", "openssl", "psql", "sed", "tiderace", "truncate"];

/// Pages whose examples need the feature `full`, and are not run without it.
const NEED_FULL: &[&str] = &["guide/catalogs.md", "guide/database-to-lake.md"];

/// The job that pages call `job.sql` and `job.yaml` without showing it.
const JOB: &str = "CREATE TABLE t (id BIGINT, k STRING) WITH (connector = 'datagen', 'number-of-rows' = '20');
CREATE MATERIALIZED VIEW totals AS SELECT k, count(*) AS n FROM t GROUP BY k;
";

#[derive(Debug, PartialEq)]
enum Step {
    File { name: String, text: String },
    Run { line: usize, command: String, shown: String },
}

/// The files and commands of a page, in order.
fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((_, line)) = lines.next() {
        let Some(language) = line.strip_prefix("```") else { continue };
        let block: Vec<_> = lines.by_ref().take_while(|(_, line)| !line.starts_with("```")).collect();
        match language {
            "console" => commands(&block, &mut steps),
            "sql" | "yaml" => {
                let first = block.first().map_or("", |(_, line)| *line);
                let name = first.strip_prefix("-- ").or_else(|| first.strip_prefix("# ")).unwrap_or_default();
                if name.ends_with(&format!(".{language}")) && !name.contains(' ') {
                    let text = block.iter().map(|(_, line)| format!("{line}\n")).collect();
                    steps.push(Step::File { name: name.to_owned(), text });
                }
            }
            _ => {}
        }
    }

    steps
}

fn commands(block: &[(usize, &str)], steps: &mut Vec<Step>) {
    let has_output = block.iter().any(|(_, line)| line.starts_with("$ "));
    let mut lines = block.iter().peekable();
    while let Some((at, line)) = lines.next() {
        let mut command = line.strip_prefix("$ ").unwrap_or(line).to_owned();
        let end = line.split_once("<<'").and_then(|(_, rest)| rest.split('\'').next());
        while command.ends_with('\\') || end.is_some_and(|end| !command.ends_with(&format!("\n{end}"))) {
            let (_, next) = lines.next().unwrap_or_else(|| panic!("line {}: the command doesn't end", at + 1));
            command = format!("{command}\n{next}");
        }

        let mut shown = String::new();
        while let Some((_, output)) = lines.next_if(|(_, line)| has_output && !line.starts_with("$ ")) {
            shown += output;
            shown.push('\n');
        }
        steps.push(Step::Run { line: at + 1, command, shown });
    }
}

/// Whether `text` is what a page shows. `…` stands for any text, also over several lines.
fn fits(shown: &str, text: &str) -> bool {
    let clean = |text: &str| text.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    let shown = clean(shown);
    let text = clean(text);

    let pieces: Vec<&str> = shown.split('…').map(|piece| piece.trim_matches('\n')).collect();
    let mut rest = text.as_str();
    for (i, piece) in pieces.iter().enumerate() {
        let found = match i {
            0 => rest.starts_with(piece).then_some(0),
            _ if i + 1 == pieces.len() && !piece.is_empty() => rest.ends_with(piece).then(|| rest.len() - piece.len()),
            _ => rest.find(piece),
        };
        let Some(at) = found else { return false };
        rest = &rest[at + piece.len()..];
    }

    rest.is_empty() || pieces.len() > 1
}

/// A port below the ephemeral ones, so that no other socket is assigned it before the example binds it.
fn free_port() -> u16 {
    static PAGES: AtomicU32 = AtomicU32::new(0);
    let next = || 26_000 + ((std::process::id() * 200 + PAGES.fetch_add(1, Ordering::Relaxed)) % 4000) as u16;
    std::iter::repeat_with(next).take(4000).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

/// Runs a page's commands and returns the failures.
fn run(page: &Path) -> Vec<String> {
    if !cfg!(feature = "full") && NEED_FULL.iter().any(|name| page.ends_with(name)) {
        return Vec::new();
    }

    let text = std::fs::read_to_string(page).unwrap();
    let of_error = page.file_stem().and_then(|name| name.to_str()).filter(|name| name.starts_with("TR-"));
    let mut wrong = Vec::new();
    let own = own_steps(&text, &mut wrong);
    if !own.iter().any(|step| matches!(step, Step::Run { .. })) {
        return wrong;
    }

    // Everything that the commands may touch is in this folder, and the ports are its own.
    let pod = Pod::new(JOB, &[]);
    let folder = pod.path("");
    for (name, text) in [
        ("job.sql", JOB.to_owned()),
        (
            "job.yaml",
            format!(
                "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {{name: job}}\nspec:\n  sql:\n    inline: |\n      {}",
                JOB.replace('\n', "\n      ")
            ),
        ),
    ] {
        std::fs::write(folder.join(name), text).unwrap();
    }

    // The README queries a file of the checkout.
    let events = "engine/tests/data/golden/events.jsonl.gz";
    std::fs::create_dir_all(folder.join(events).parent().unwrap()).unwrap();
    std::os::unix::fs::symlink(root().join(events), folder.join(events)).unwrap();
    std::fs::create_dir_all(folder.join(".shell/bin")).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_tiderace"), folder.join(".shell/bin/tiderace")).unwrap();

    let http_port = free_port().to_string();
    let sql_port = free_port().to_string();

    let mut script = String::new();
    for (i, step) in own.iter().enumerate() {
        match step {
            Step::File { name, text } => {
                std::fs::write(folder.join(format!(".shell/{i}")), text).unwrap();
                script += &format!("cp \"$SHELL_FOLDER/{i}\" '{name}'\n");
            }
            Step::Run { command, .. } => {
                let command = command.replace("8080", &http_port).replace("5433", &sql_port);
                script += &format!(
                    "{{\n{command}\n}} >\"$SHELL_FOLDER/{i}.out\" 2>&1 </dev/null\necho $? >\"$SHELL_FOLDER/{i}.exit\"\n"
                );
            }
        }
    }

    let path = format!("{}:{}", folder.join(".shell/bin").display(), std::env::var("PATH").unwrap());
    let status = Command::new("timeout")
        .args(["120", "bash", "-c", &script])
        .current_dir(&folder)
        .env("PATH", path)
        .env("HOME", &folder)
        .env("SHELL_FOLDER", folder.join(".shell"))
        .env("TIDERACE_JOB_DIRECTORY", folder.join("job"))
        .env("TIDERACE_TLS_DIRECTORY", folder.join("tls"))
        .env("TIDERACE_SECRETS_DIRECTORY", folder.join("secrets"))
        .env("TIDERACE_WORK_DIRECTORY", folder.join("work"))
        .env("TIDERACE_TERMINATION_LOG", folder.join("termination"))
        .env("TIDERACE_LISTEN_ADDRESS", "127.0.0.1")
        .env("TIDERACE_ADMIN_PORT", "0")
        .env("TIDERACE_HEALTH_PORT", "0")
        .stdin(Stdio::null())
        .status()
        .unwrap();

    if status.code() == Some(124) {
        wrong.push("it takes more than two minutes".to_owned());
    }

    let last = own.iter().rposition(|step| matches!(step, Step::Run { .. }));
    for (i, step) in own.iter().enumerate() {
        let Step::Run { line, command, shown } = step else { continue };
        let read = |end: &str| std::fs::read_to_string(folder.join(format!(".shell/{i}.{end}"))).unwrap_or_default();
        let output = read("out");
        let exit = read("exit");
        let expected = of_error.filter(|_| last == Some(i)).or_else(|| shown.contains("TR-").then_some("TR-"));
        let is_as_expected = match expected {
            Some(code) => exit.trim() != "0" && output.contains(code),
            None => exit.trim() == "0",
        };
        if !is_as_expected || !(shown.is_empty() || fits(shown, &output)) {
            wrong.push(format!("line {line}: `{command}` ended with {}:\n{output}", exit.trim()));
        }
    }

    wrong
}

/// The steps of a page that are run here. For each of the others, checks that the test which is said to run it does.
fn own_steps(text: &str, wrong: &mut Vec<String>) -> Vec<Step> {
    let mut own = Vec::new();
    for step in steps(text) {
        let Step::Run { line, command, shown } = &step else {
            own.push(step);
            continue;
        };

        let Some((_, file, part)) = ELSEWHERE.iter().find(|(begin, ..)| command.starts_with(begin)) else {
            let program = command.split_whitespace().next().unwrap_or_default();
            let is_far = match program {
                "curl" => !command.contains(" http://127.0.0.1:"),
                "psql" => !command.contains("@127.0.0.1:5433/"),
                _ => false,
            };

            if PROGRAMS.contains(&program) && !is_far {
                own.push(step);
            } else {
                wrong.push(format!("line {line}: `{command}` isn't run here: name the test that does in ELSEWHERE"));
            }
            continue;
        };

        let test = std::fs::read_to_string(root().join(file)).unwrap_or_default();
        if !test.contains(part) {
            wrong.push(format!("line {line}: no test of `{command}`: {file} lacks {part}"));
        }

        let snapshot = test.splitn(3, "---\n").nth(2).filter(|_| file.ends_with(".snap"));
        if snapshot.is_some_and(|snapshot| !fits(shown, snapshot)) {
            wrong.push(format!("line {line}: the output isn't that of {file}"));
        }
    }

    own
}

/// Runs all pages of a folder.
fn run_all(pages: impl IntoIterator<Item = PathBuf>) -> usize {
    let mut wrong = Vec::new();
    let mut count = 0;
    for page in pages.into_iter().filter(|page| page.extension().is_some_and(|end| end == "md")) {
        wrong.extend(run(&page).into_iter().map(|problem| format!("{}, {problem}", page.display())));
        count += 1;
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    count
}

fn pages_of(folder: &str) -> Vec<PathBuf> {
    std::fs::read_dir(root().join(folder)).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn examples_of_the_guide_do_what_they_show() {
    assert!(run_all(pages_of("docs/guide").into_iter().chain([root().join("README.md")])) > 15);
}

#[test]
fn examples_of_the_reference_do_what_they_show() {
    assert!(run_all(pages_of("docs/reference")) > 15);
}

/// The recipes that need servers quote examples, which other tests run against those servers.
#[test]
fn recipes_quote_their_examples() {
    for (recipe, example) in [("fraud-alerts.md", "fraud-alerts.sql"), ("database-to-lake.md", "mysql-to-iceberg.sql")] {
        let page = std::fs::read_to_string(root().join("docs/guide").join(recipe)).unwrap();
        let sql = std::fs::read_to_string(root().join("examples").join(example)).unwrap();

        // A block that begins with a comment is a file of its own.
        let blocks = page.split("```").filter_map(|block| block.strip_prefix("sql\n"));
        let quotes: Vec<_> = blocks.filter(|block| !block.starts_with("-- ")).collect();

        assert!(!quotes.is_empty(), "{recipe} quotes nothing");
        for quote in quotes {
            assert!(sql.contains(quote), "{recipe} quotes what {example} lacks:\n{quote}");
        }
    }
}

/// The guide teaches the usual case; exceptions and limits belong in `docs/reference`.
#[test]
fn the_guide_and_the_readme_stay_short() {
    let words = |page: &Path| std::fs::read_to_string(page).unwrap().split_whitespace().count();

    let mut total = 0;
    for page in pages_of("docs/guide").iter().filter(|page| page.extension().is_some_and(|end| end == "md")) {
        let count = words(page);
        assert!(count <= 1_200, "{} has {count} words: move details to the reference", page.display());
        total += count;
    }
    assert!(total <= 50_000, "the guide has {total} words");

    let count = words(&root().join("README.md"));
    assert!(count <= 800, "the README has {count} words");
}

#[test]
fn examples_of_errors_end_with_the_error() {
    assert!(run_all(pages_of("docs/errors")) > 60);
}

#[test]
fn a_page_is_read_as_files_commands_and_their_output() {
    let page = "```sql\n-- a.sql\nSELECT 1;\n```\n```sql\nSELECT 2;\n```\n```console\n$ cat > x <<'END'\n$ 1\nEND\n$ a \\\n  b\nout\n```\n";
    let run = |line, command: &str, shown: &str| Step::Run { line, command: command.into(), shown: shown.into() };
    let file = Step::File { name: "a.sql".into(), text: "-- a.sql\nSELECT 1;\n".into() };
    assert_eq!(steps(page), [file, run(9, "cat > x <<'END'\n$ 1\nEND", ""), run(12, "a \\\n  b", "out\n")]);
    assert!(fits("a\n…\nd 1…\n", "a\nb\nc\nd 12\n") && fits("a\n", "a  \n") && fits("…b", "a b"));
    assert!(!fits("a\n", "a\nb\n") && !fits("a\n…\nd\n", "a\nb\n") && !fits("a…b\n", "a b c\n"));
}
