//! The messages of `pgoutput` for whole transactions, which come in the order of their commits.

use smallvec::SmallVec;

use crate::fault::{Fault, PgResult};
use crate::message::{Body, Cell};

/// From 1970 to 2000, where PostgreSQL's clock begins.
const EPOCH_US: i64 = 946_684_800_000_000;

/// The values of a row; `None`: a long one that an update didn't change, and which wasn't sent.
pub type Tuple<'a> = SmallVec<Option<Cell<'a>>, 32>;

#[derive(Clone, Copy)]
pub struct Transaction {
    pub commit_lsn: u64,
    pub committed_us: i64,
    pub xid: u32,
}

pub struct Change<'a> {
    pub table: u32,
    pub old: Option<Tuple<'a>>,
    pub new: Option<Tuple<'a>>,
    /// There was an old row, but at most its key was sent.
    pub lacks_old: bool,
}

pub enum Message<'a> {
    /// All commits before `lsn` were sent.
    KeepAlive {
        lsn: u64,
        wants_answer: bool,
    },
    Begin(Transaction),
    Commit {
        end_lsn: u64,
    },
    /// The names and types of the values in a table's changes from here on.
    Relation {
        table: u32,
        columns: Vec<(&'a str, (u32, i32))>,
        /// The columns that its old rows have; `None`: all.
        identity: Option<Vec<&'a str>>,
    },
    Change(Change<'a>),
    Truncate(Vec<u32>),
    /// Origins and names of types.
    Other,
}

impl<'a> Message<'a> {
    /// Parses a `CopyData` message.
    pub fn read(mut body: Body<'a>) -> PgResult<Self> {
        let tag = body.u8()?;
        let lsn = body.u64()?;
        let _end_or_time = body.u64()?;
        if tag == b'k' {
            return Ok(Self::KeepAlive { lsn, wants_answer: body.u8()? != 0 });
        }

        let _sent = body.u64()?;
        Ok(match body.u8()? {
            b'B' => Self::Begin(Transaction {
                commit_lsn: body.u64()?,
                committed_us: (body.u64()? as i64).saturating_add(EPOCH_US),
                xid: body.u32()?,
            }),
            b'C' => {
                let _flags = body.u8()?;
                let _commit_lsn = body.u64()?;
                Self::Commit { end_lsn: body.u64()? }
            }
            b'R' => {
                let table = body.u32()?;
                let _schema = body.name()?;
                let _name = body.name()?;
                let identity = body.u8()?;
                let mut keys = Vec::new();
                let columns = (0..body.u16()?).map(|_| {
                    let flags = body.u8()?;
                    let name = body.name()?;
                    keys.extend((flags & 1 != 0).then_some(name));
                    Ok((name, (body.u32()?, body.u32()? as i32)))
                });

                let columns = columns.collect::<PgResult<_>>()?;
                Self::Relation { table, columns, identity: (identity != b'f').then_some(keys) }
            }
            kind @ (b'I' | b'U' | b'D') => {
                let mut change = Change { table: body.u32()?, old: None, new: None, lacks_old: kind != b'I' };
                while !body.0.is_empty() {
                    let tuple = match body.u8()? {
                        b'N' => &mut change.new,
                        part @ (b'K' | b'O') => {
                            change.lacks_old = part == b'K';
                            &mut change.old
                        }
                        _ => return Err(Fault::protocol()),
                    };
                    read_tuple(&mut body, tuple.insert(Tuple::new()))?;
                }

                Self::Change(change)
            }
            b'T' => {
                let count = body.u32()?;
                let _flags = body.u8()?;
                Self::Truncate((0..count).map(|_| body.u32()).collect::<PgResult<_>>()?)
            }
            b'O' | b'Y' => Self::Other,
            _ => return Err(Fault::protocol()),
        })
    }
}

/// Fills it in place, as a tuple is large.
fn read_tuple<'a>(body: &mut Body<'a>, tuple: &mut Tuple<'a>) -> PgResult<()> {
    for _ in 0..body.u16()? {
        tuple.push(match body.u8()? {
            b'n' => Some(None),
            b'u' => None,
            b't' => Some(body.cell()?),
            _ => return Err(Fault::protocol()),
        });
    }

    Ok(())
}

/// A standby status update. The slot moves to `flushed`, unless that is 0.
pub fn status(received: u64, flushed: u64, wants_answer: bool) -> Vec<u8> {
    let now_us = std::time::UNIX_EPOCH.elapsed().map_or(0, |since| (since.as_micros() as u64).saturating_sub(EPOCH_US as u64));
    let numbers = [received, flushed, flushed, now_us].into_iter().flat_map(u64::to_be_bytes);
    std::iter::once(b'r').chain(numbers).chain([u8::from(wants_answer)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_messages_are_errors() {
        let messages: [&[u8]; 3] =
            [b"U\0\0\0\x01O\0\x02t\0\0\0\x01anN\0\x02un", b"R\0\0\0\x01s\0t\0f\0\x01\0c\0typemods", b"T\0\0\0\x01\0that"];
        for message in messages.map(|message| [&[b'w'; 25], message].concat()) {
            assert!(Message::read(Body(&message)).is_ok() && Message::read(Body(&message[..message.len() - 1])).is_err());
            for (at, byte) in (0..message.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let mut damaged = message.clone();
                damaged[at] = byte;
                let _no_panic = (Message::read(Body(&damaged)), Message::read(Body(&damaged[..=at])));
            }
        }
    }
}
