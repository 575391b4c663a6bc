//! Sends pipelines and reads their replies. A connection must be dropped after an error, as replies may be outstanding.

use std::io::{self, Read, Write};

use redis::{Parser, Value};
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::lookup::ANSWER_BYTES_MAX;

use super::{Attempt, Commands, Fault};

pub(super) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// Limits the replies to a pipeline, and keeps the error that the parser would flatten.
struct Input {
    stream: Box<dyn Stream>,
    received_bytes: usize,
    fault: Option<Fault>,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fault = Some(match self.stream.read(buffer) {
            Ok(0) => Fault::closed(),
            Ok(length) if self.received_bytes + length <= ANSWER_BYTES_MAX => {
                self.received_bytes += length;
                return Ok(length);
            }
            Ok(_) => {
                let message = format!("Redis returned more than {} MiB for one batch of keys", ANSWER_BYTES_MAX >> 20);
                Diagnostic::new(Code::LookupTooLarge, message)
                    .hint("store smaller values, or select fewer fields of a hash")
                    .into()
            }
            Err(error) => error.into(),
        });

        Err(io::ErrorKind::Other.into())
    }
}

pub(crate) struct Connection {
    input: Input,
    parser: Parser,
}

impl Connection {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self { input: Input { stream, received_bytes: 0, fault: None }, parser: Parser::new() }
    }

    /// Returns a reply for each command, which may be an error.
    pub(crate) fn pipeline(&mut self, commands: &Commands) -> Attempt<Vec<Value>> {
        self.send(commands)?;
        (0..commands.count).map(|_| self.receive()).collect()
    }

    /// Like [`Self::pipeline`], but fails with the first error. In a transaction only that one names the cause.
    pub(crate) fn execute(&mut self, commands: &Commands) -> Attempt<Vec<Value>> {
        self.send(commands)?;
        (0..commands.count).map(|_| checked(self.receive()?)).collect()
    }

    pub(crate) fn call(&mut self, arguments: &[&str]) -> Attempt<Value> {
        checked(self.reply_to(arguments)?)
    }

    /// Like [`Self::call`]; `None` if the server doesn't know or allow the command.
    pub(crate) fn call_optional(&mut self, arguments: &[&str]) -> Attempt<Option<Value>> {
        match self.reply_to(arguments)? {
            Value::ServerError(error)
                if error.code() == "NOPERM" || error.details().is_some_and(|why| why.starts_with("unknown")) =>
            {
                Ok(None)
            }
            reply => checked(reply).map(Some),
        }
    }

    fn reply_to(&mut self, arguments: &[&str]) -> Attempt<Value> {
        let mut commands = Commands::default();
        commands.push(arguments);
        self.send(&commands)?;
        self.receive()
    }

    fn send(&mut self, commands: &Commands) -> Attempt<()> {
        self.input.received_bytes = 0;
        self.input.stream.write_all(&commands.bytes)?;
        Ok(self.input.stream.flush()?)
    }

    fn receive(&mut self) -> Attempt<Value> {
        self.parser.parse_value(&mut self.input).map_err(|_| self.input.fault.take().unwrap_or_else(Fault::protocol))
    }
}

pub(crate) fn checked(reply: Value) -> Attempt<Value> {
    match reply {
        Value::ServerError(error) => Err(error.into()),
        reply => Ok(reply),
    }
}

pub(crate) fn array(reply: Value) -> Attempt<Vec<Value>> {
    if let Value::Array(items) = checked(reply)? { Ok(items) } else { Err(Fault::protocol()) }
}

pub(crate) fn text(reply: &Value) -> Option<&str> {
    if let Value::BulkString(bytes) = reply { std::str::from_utf8(bytes).ok() } else { None }
}
