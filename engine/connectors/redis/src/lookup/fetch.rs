//! Reads the values of a batch of keys in one pipeline.

use redis::Value;

use crate::client::{Attempt, Commands, Connection, Fault, array, checked, text};

/// What a key holds.
pub(super) enum Stored {
    Nothing,
    WrongType,
    /// The string, or the requested fields of the hash.
    Cells(Vec<Option<Vec<u8>>>),
}

fn is_wrong_type(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() == "WRONGTYPE")
}

fn cell(reply: Value) -> Attempt<Option<Vec<u8>>> {
    match checked(reply)? {
        Value::BulkString(bytes) => Ok(Some(bytes)),
        Value::Nil => Ok(None),
        _ => Err(Fault::protocol()),
    }
}

/// Uses GET, because MGET reports a key of another type as missing.
pub(super) fn strings(connection: &mut Connection, keys: &[Vec<u8>]) -> Attempt<Vec<Stored>> {
    let mut commands = Commands::default();
    for key in keys {
        commands.push::<&[u8]>(&[b"GET", key]);
    }

    let stored = |reply: Value| {
        if is_wrong_type(&reply) {
            return Ok(Stored::WrongType);
        }
        Ok(cell(reply)?.map_or(Stored::Nothing, |value| Stored::Cells(vec![Some(value)])))
    };
    connection.pipeline(&commands)?.into_iter().map(stored).collect()
}

/// HMGET alone can't tell a missing key from a hash that has none of the fields.
pub(super) fn hashes(connection: &mut Connection, keys: &[Vec<u8>], fields: &[&str]) -> Attempt<Vec<Stored>> {
    let mut commands = Commands::default();
    let mut get: Vec<&[u8]> = ["HMGET", ""].iter().chain(fields).map(|word| word.as_bytes()).collect();
    for key in keys {
        get[1] = key;
        commands.push(&get);
        commands.push::<&[u8]>(&[b"EXISTS", key]);
    }

    let mut replies = connection.pipeline(&commands)?.into_iter();
    let mut found = Vec::with_capacity(keys.len());
    let mut unclear = Vec::new();
    while let Some((reply, exists)) = replies.next().zip(replies.next()) {
        let stored = of_fields(reply, fields.len())?;
        if checked(exists)? != Value::Int(0) && matches!(stored, Stored::Nothing) {
            unclear.push(found.len());
        }
        found.push(stored);
    }

    // These may have been created between the two commands, so one command decides. MULTI would fail while memory is full.
    commands.clear();
    for at in &unclear {
        commands.push::<&[u8]>(&[b"HGETALL", &keys[*at]]);
    }

    for (at, reply) in unclear.into_iter().zip(connection.pipeline(&commands)?) {
        found[at] = of_whole_hash(reply, fields)?;
    }

    Ok(found)
}

fn of_fields(reply: Value, count: usize) -> Attempt<Stored> {
    if is_wrong_type(&reply) {
        return Ok(Stored::WrongType);
    }
    let cells = array(reply)?.into_iter().map(cell).collect::<Attempt<Vec<_>>>()?;
    if cells.len() != count {
        return Err(Fault::protocol());
    }
    Ok(if cells.iter().all(Option::is_none) { Stored::Nothing } else { Stored::Cells(cells) })
}

fn of_whole_hash(reply: Value, fields: &[&str]) -> Attempt<Stored> {
    if is_wrong_type(&reply) {
        return Ok(Stored::WrongType);
    }

    let items = array(reply)?;
    if items.is_empty() {
        return Ok(Stored::Nothing);
    }

    let pairs = fields.iter().map(|field| items.as_chunks::<2>().0.iter().find(|[name, _]| text(name) == Some(*field)));
    pairs.map(|pair| pair.map_or(Ok(None), |[_, value]| cell(value.clone()))).collect::<Attempt<_>>().map(Stored::Cells)
}
