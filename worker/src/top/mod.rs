//! `tiderace top`: the jobs that `tiderace run` runs on this machine, live.

mod keys;
mod page;
mod sample;
mod socket;

use std::io;
use std::time::Duration;

use tiderace_engine::error::{Code, Diagnostic};
use unicode_width::UnicodeWidthStr;

use crate::args::TopArgs;
use crate::exit::Exit;
use crate::output::console::Console;

pub(crate) use sample::Sample;
pub(crate) use socket::{Socket, ask_to_stop, is_listening, withdraw_stop};

/// The time between two samples, over which rates are taken.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// Moves to the top of the screen and clears it.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Shows jobs until they end or `q` is pressed; once, if stdout is not a terminal.
pub(crate) fn run(console: &Console, arguments: &TopArgs) -> Exit {
    show(console, arguments).unwrap_or_else(|error| console.refuse_alone(cannot_list(&error)))
}

/// This user's running jobs.
pub(crate) fn running() -> Result<Vec<Sample>, Diagnostic> {
    socket::folder().and_then(|folder| socket::ask_all(&folder)).map_err(|error| cannot_list(&error))
}

/// "orders (process 12), clicks (process 15)"
pub(crate) fn names<'a>(jobs: impl IntoIterator<Item = &'a Sample>) -> String {
    jobs.into_iter().map(|one| format!("{} (process {})", one.job, one.process)).collect::<Vec<_>>().join(", ")
}

fn cannot_list(error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::InvalidConfig, format!("cannot list running jobs: {error}"))
        .hint("set XDG_RUNTIME_DIR to a private directory, both here and for `tiderace run`")
}

fn show(console: &Console, arguments: &TopArgs) -> io::Result<Exit> {
    let folder = socket::folder()?;
    let is_wanted = |one: &&Sample| arguments.job.as_ref().is_none_or(|job| one.is_named(job));
    let mut before = socket::ask_all(&folder)?;
    if !before.iter().any(|one| is_wanted(&one)) {
        return Ok(console.refuse_alone(not_running(arguments.job.as_deref(), &before)));
    }

    let is_live = !arguments.once && console.is_stdout_terminal;
    let keys = is_live.then(keys::Keys::open).flatten();
    loop {
        match &keys {
            Some(keys) if keys.quits_within(INTERVAL) => return Ok(Exit::Success),
            Some(_) => {}
            None => std::thread::sleep(INTERVAL),
        }

        let now = socket::ask_all(&folder)?;
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0);
        let width = size.map_or(usize::MAX, |size| size.ws_col.into());
        let page = |now: &Sample| page::render(now, before.iter().find(|then| then.process == now.process).unwrap_or(now), width);
        let pages = now.iter().filter(is_wanted).map(page).collect::<Vec<_>>().join("\n");
        if pages.is_empty() {
            console.info("the job has ended or is suspended");
            return Ok(Exit::Success);
        }

        if !is_live {
            return Ok(console.rows(&pages));
        }

        match console.rows(&format!("{CLEAR}{}", fit_to_screen(&pages))) {
            Exit::Success => before = now,
            exit => return Ok(exit),
        }
    }
}

fn not_running(wanted: Option<&str>, running: &[Sample]) -> Diagnostic {
    let name = wanted.map(|job| format!(" '{job}'")).unwrap_or_default();
    let error = Diagnostic::new(Code::InvalidConfig, format!("you have no running job{name} on this machine"));
    if running.is_empty() {
        error.hint("start one with `tiderace run JOB`; for jobs in a cluster, use `kubectl tiderace top`")
    } else {
        error.hint(format!("running jobs: {}", names(running)))
    }
}

/// Keeps the lines that fit the terminal; more would scroll the first ones away.
fn fit_to_screen(text: &str) -> String {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 2 && size.ws_col > 0);
    let Some(size) = size else { return text.to_owned() };

    let mut shown = String::new();
    let mut rows = 2;
    for line in text.lines() {
        rows += line.width().div_ceil(size.ws_col.into()).max(1);
        if rows > size.ws_row.into() {
            return shown + "… use --once to print everything\n";
        }
        shown.extend([line, "\n"]);
    }

    shown
}
