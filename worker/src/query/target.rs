//! The destination of a result: stdout, or a file that appears only once it is complete.

use std::fs::{File, Permissions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use flate2::write::GzEncoder;
use tempfile::NamedTempFile;
use tiderace_engine::connect::s3;
use tiderace_engine::error::{Code, Diagnostic, Result};

use super::pager::Pager;

/// A place to write to.
#[derive(Debug)]
pub enum Target {
    /// The standard output.
    Stdout(BufWriter<io::Stdout>),
    /// An existing device or pipe.
    Device(File, PathBuf),
    /// A terminal's pager.
    Pager(Pager),
    /// Another target, compressed.
    Gzip(Box<GzEncoder<Self>>),
    /// A temporary file that is renamed at the end.
    File {
        /// The temporary file.
        new: BufWriter<NamedTempFile>,
        /// The final path.
        path: PathBuf,
        /// Whether an existing file may be overwritten.
        replaces: bool,
    },
}

fn failed(path: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::SinkUnavailable, format!("cannot write '{}': {error}", path.display()))
}

fn exists(path: &Path) -> Diagnostic {
    Diagnostic::new(Code::InvalidConfig, format!("'{}' already exists", path.display()))
        .hint("choose another name, or replace it with --overwrite")
}

/// Whether a file's name asks for compression.
pub fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz"))
}

impl Target {
    /// Opens `path`, or stdout.
    pub fn open(path: Option<&Path>, replaces: bool) -> Result<Self> {
        let Some(path) = path.filter(|path| *path != Path::new("-")) else {
            return Ok(Self::Stdout(BufWriter::with_capacity(64 * 1024, io::stdout())));
        };

        if path.to_str().is_some_and(s3::is_url) {
            return Err(Diagnostic::new(Code::InvalidConfig, "the output of a query must be a local file")
                .hint("to write to a bucket, run a job that inserts into a 'filesystem' table"));
        }

        match std::fs::metadata(path) {
            Ok(there) if there.is_dir() => {
                return Err(Diagnostic::new(Code::InvalidConfig, format!("'{}' is a directory", path.display()))
                    .hint("pass the path of a file"));
            }
            Ok(there) if there.is_file() && !replaces => return Err(exists(path)),
            Ok(there) if !there.is_file() => {
                let device = File::options().write(true).open(path).map_err(|error| failed(path, &error))?;
                return Ok(Self::Device(device, path.to_owned()));
            }
            _ => {}
        }

        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut builder = tempfile::Builder::new();

        // Like any new file, subject to the umask.
        let new = builder.prefix(".tiderace-").permissions(Permissions::from_mode(0o666)).tempfile_in(folder);
        let new = BufWriter::with_capacity(256 * 1024, new.map_err(|error| failed(path, &error))?);
        let file = Self::File { new, path: path.to_owned(), replaces };
        Ok(if is_gzip(path) { Self::Gzip(Box::new(GzEncoder::new(file, flate2::Compression::default()))) } else { file })
    }

    /// The terminal, through a pager if the result is longer than `height` lines.
    pub fn pager(height: usize) -> Self {
        Self::Pager(Pager::new(height))
    }

    /// Gives a file its final name. Without this call, the file is deleted.
    pub fn finish(self) -> Result<()> {
        match self {
            Self::Stdout(mut out) => match out.flush() {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(Path::new("stdout"), &error)),
                _ => Ok(()),
            },
            Self::Device(..) => Ok(()),
            Self::Gzip(encoder) => {
                let path = encoder.get_ref().name().to_owned();
                GzEncoder::finish(*encoder).map_err(|error| failed(&path, &error))?.finish()
            }
            Self::Pager(pager) => match pager.finish() {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(Path::new("stdout"), &error)),
                _ => Ok(()),
            },
            Self::File { new, path, replaces } => {
                let new = new.into_inner().map_err(|error| failed(&path, error.error()))?;
                if replaces {
                    new.persist(&path).map_err(|error| failed(&path, &error.error))?;
                } else {
                    new.persist_noclobber(&path).map_err(|error| match error.error.kind() {
                        io::ErrorKind::AlreadyExists => exists(&path),
                        _ => failed(&path, &error.error),
                    })?;
                }
                Ok(())
            }
        }
    }

    /// The target's name in messages.
    pub fn name(&self) -> &Path {
        match self {
            Self::Stdout(_) | Self::Pager(_) => Path::new("stdout"),
            Self::Gzip(encoder) => encoder.get_ref().name(),
            Self::Device(_, path) | Self::File { path, .. } => path,
        }
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Stdout(out) => out.write(bytes),
            Self::Device(device, _) => device.write(bytes),
            Self::Pager(pager) => pager.write(bytes),
            Self::Gzip(encoder) => encoder.write(bytes),
            Self::File { new, .. } => new.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Stdout(out) => out.flush(),
            Self::Device(device, _) => device.flush(),
            Self::Pager(pager) => pager.flush(),
            Self::Gzip(encoder) => encoder.flush(),
            Self::File { new, .. } => new.flush(),
        }
    }
}
