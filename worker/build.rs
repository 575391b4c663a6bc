//! Puts the pages of `docs/errors/` into a table for `tiderace error`, and sets linker flags that shrink the binary.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() {
    write_error_pages();
    // Identical functions are stored once, and relocations are packed.
    for flag in ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"] {
        if variable("PROFILE") == "release" && variable("HOST") == variable("TARGET") && links_and_runs(flag) {
            println!("cargo::rustc-link-arg-bins={flag}");
        }
    }
}

fn variable(name: &str) -> String {
    env::var(name).expect("cargo sets it")
}

/// Whether this machine's linker and C library support `flag`.
fn links_and_runs(flag: &str) -> bool {
    let program = Path::new(&variable("OUT_DIR")).join("probe");
    let source = program.with_extension("rs");
    let succeeds = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg(format!("-Clink-arg={flag}")).arg(&source).arg("-o").arg(&program);
    fs::write(&source, "fn main() {}").is_ok() && succeeds(&mut rustc) && succeeds(&mut Command::new(&program))
}

fn write_error_pages() {
    let folder = Path::new(&variable("CARGO_MANIFEST_DIR")).join("../docs/errors");
    println!("cargo::rerun-if-changed={}", folder.display());

    let mut pages: Vec<(u16, String)> = fs::read_dir(&folder)
        .expect("docs/errors is part of the checkout")
        .filter_map(|entry| {
            let path = entry.ok()?.path();
            let number = path.file_name()?.to_str()?.strip_prefix("TR-")?.strip_suffix(".md")?.parse().ok()?;
            println!("cargo::rerun-if-changed={}", path.display());
            Some((number, fs::read_to_string(&path).expect("a page is UTF-8 text")))
        })
        .collect();
    pages.sort();

    let rows: String = pages.iter().map(|(number, text)| format!("    ({number}, {text:?}),\n")).collect();
    let table = format!("/// Number of the code and text of the page, ascending.\nconst PAGES: &[(u16, &str)] = &[\n{rows}];\n");
    let out = Path::new(&variable("OUT_DIR")).join("error_pages.rs");
    fs::write(out, table).expect("cargo's output folder is writable");
}
