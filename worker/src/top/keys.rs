//! Reads single keys from the terminal.

use std::io;
use std::time::{Duration, Instant};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

const CTRL_C: u8 = 3;

/// The terminal without line buffering; its previous mode is restored on drop.
pub struct Keys(Termios);

impl Keys {
    /// `None` if stdin is not a terminal.
    pub fn open() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut mode = before.clone();
        // Ctrl-C arrives as a key, since its signal would end the process before the mode is restored.
        mode.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);

        // A read returns after a tenth of a second at most.
        mode.special_codes[SpecialCodeIndex::VMIN] = 0;
        mode.special_codes[SpecialCodeIndex::VTIME] = 1;
        tcsetattr(io::stdin(), OptionalActions::Now, &mode).ok()?;
        Some(Self(before))
    }

    /// Waits up to `time` for `q` or Ctrl-C.
    pub fn quits_within(&self, time: Duration) -> bool {
        let start = Instant::now();
        let mut key = [0_u8];
        while start.elapsed() < time {
            if rustix::io::read(io::stdin(), &mut key) == Ok(1) && matches!(key, [b'q' | b'Q' | CTRL_C]) {
                return true;
            }
        }
        false
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        let _terminal_is_gone = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
