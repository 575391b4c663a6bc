//! A pipeline of encoded commands. The outbox stores the same bytes, so that publishing only copies them.

use std::io::Write;

#[derive(Default)]
pub(crate) struct Commands {
    pub(crate) bytes: Vec<u8>,
    pub(crate) count: usize,
}

impl Commands {
    pub(crate) fn push<A: AsRef<[u8]>>(&mut self, arguments: &[A]) {
        let _infallible = write!(self.bytes, "*{}\r\n", arguments.len());
        for argument in arguments.iter().map(AsRef::as_ref) {
            let _infallible = write!(self.bytes, "${}\r\n", argument.len());
            self.bytes.extend_from_slice(argument);
            self.bytes.extend_from_slice(b"\r\n");
        }
        self.count += 1;
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }
}
