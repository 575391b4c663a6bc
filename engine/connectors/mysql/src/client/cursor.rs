//! Reads the fields of a packet. Each method returns `None` if the packet is too short.

#[derive(Clone, Copy)]
pub struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    pub fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// A little-endian number of up to 8 bytes.
    pub fn little(&mut self, count: usize) -> Option<u64> {
        Some(self.take(count)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    pub fn signed(&mut self, count: usize) -> Option<i64> {
        let unused = 64 - 8 * count;
        Some((self.little(count)? << unused) as i64 >> unused)
    }

    pub fn big(&mut self, count: usize) -> Option<u64> {
        Some(self.take(count)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A length-encoded integer.
    pub fn packed(&mut self) -> Option<usize> {
        let number = match self.byte()? {
            small @ ..=250 => small.into(),
            252 => self.little(2)?,
            253 => self.little(3)?,
            254 => self.little(8)?,
            _ => return None,
        };
        number.try_into().ok()
    }

    /// Bytes after their length-encoded count.
    pub fn counted(&mut self) -> Option<&'a [u8]> {
        self.packed().and_then(|count| self.take(count))
    }

    /// Bytes after a count of `width` bytes.
    pub fn prefixed(&mut self, width: usize) -> Option<&'a [u8]> {
        self.little(width).and_then(|count| self.take(count as usize))
    }

    pub fn until_nul(&mut self) -> Option<&'a [u8]> {
        let text = self.take(self.0.iter().position(|byte| *byte == 0)?)?;
        self.byte().map(|_| text)
    }

    /// A value of a query's row, or NULL.
    pub fn cell(&mut self) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&251) { self.byte().map(|_| None) } else { self.counted().map(Some) }
    }
}
