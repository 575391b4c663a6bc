//! The values of LIST partitions. `REORGANIZE PARTITION` deletes the rows whose value it no longer lists, and doesn't log them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tiderace_connect::connect::TableChange::Truncated;

use super::Token::{self, Mark, Name, Text, Word};
use super::{Unlogged, clauses, tokens};
use crate::client::literal;

/// The values as SQL, by the partition's name in lower case.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartitionLists(BTreeMap<String, BTreeSet<String>>);

impl PartitionLists {
    /// From each partition's name and description in the catalog.
    pub fn new(partitions: &[[String; 2]]) -> Self {
        Self(partitions.iter().map(|[name, description]| (name.to_lowercase(), values(&tokens(description)))).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The lists after these changes of an `ALTER TABLE`, if it defines any. Fails unless each old value is clearly listed again.
    pub(super) fn after(&self, changes: &[Token]) -> Result<Option<Self>, Unlogged> {
        let defined = definitions(changes);
        if defined.is_empty() {
            return Ok(None);
        }

        let kept = BTreeSet::from_iter(defined.values().flatten());
        let mut lists = self.0.clone();
        for name in reorganized(changes) {
            if !lists.remove(&name).is_some_and(|old| old.iter().all(|value| kept.contains(value))) {
                let why = format!("may have lost rows: its partition '{name}' was reorganized without all of its values");
                return Err((Truncated, why));
            }
        }
        lists.extend(defined);
        Ok(Some(Self(lists)))
    }
}

/// The names in `REORGANIZE PARTITION a, b INTO`.
fn reorganized(changes: &[Token]) -> impl Iterator<Item = String> {
    let start = changes.windows(2).position(|words| words[0].is("reorganize") && words[1].is("partition"));
    let rest = start.map_or(&[][..], |at| &changes[at + 2..]);
    rest.iter().take_while(|token| !token.is("into")).filter_map(Token::name).map(str::to_lowercase)
}

/// Each `PARTITION name VALUES IN (…)`.
fn definitions(changes: &[Token]) -> BTreeMap<String, BTreeSet<String>> {
    let mut lists = BTreeMap::new();
    for at in 0..changes.len() {
        if let [partition, Word(name) | Name(name), first, second, Mark('('), rest @ ..] = &changes[at..]
            && partition.is("partition")
            && first.is("values")
            && second.is("in")
        {
            let mut depth = 1;
            let end = rest.iter().position(|token| {
                depth += i32::from(*token == Mark('(')) - i32::from(*token == Mark(')'));
                depth == 0
            });
            lists.insert(name.to_lowercase(), values(&rest[..end.unwrap_or(rest.len())]));
        }
    }

    lists
}

fn values(list: &[Token]) -> BTreeSet<String> {
    let text = |token: &Token| match token {
        // The character set of the text that follows.
        Word(word) if word.starts_with('_') => String::new(),
        Word(word) => word.to_lowercase(),
        Name(text) | Text(text) => literal(text),
        Mark(mark) => mark.to_string(),
    };
    clauses(list).map(|value| value.iter().map(text).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reorganization_must_list_all_old_values() {
        let described = [["a", "NULL,1,-2"], ["B", "3"], ["c", "(1,'x''y'),(2,NULL)"]];
        let lists = PartitionLists::new(&described.map(|partition| partition.map(str::to_owned)));
        for (change, is_harmless) in [
            ("a, `b` INTO (PARTITION a VALUES IN (3, null), PARTITION d VALUES IN (- 2, 1, 9))", true),
            (r#"c INTO (PARTITION c VALUES IN ((2, NULL), (1, "x'y")) ENGINE = InnoDB)"#, true),
            ("rest INTO (PARTITION p9 VALUES LESS THAN (9), PARTITION rest VALUES LESS THAN MAXVALUE)", true),
            ("a INTO (PARTITION a VALUES IN (NULL, 1, 2))", false),
            ("a, b INTO (PARTITION a VALUES IN (NULL, 1, -2))", false),
            ("c INTO (PARTITION c VALUES IN ((1, NULL), (2, 'x''y')))", false),
            ("unknown INTO (PARTITION d VALUES IN (4))", false),
        ] {
            let outcome = lists.after(&tokens(&format!("ALGORITHM = INPLACE, REORGANIZE PARTITION {change}")));
            assert_eq!(outcome.is_ok(), is_harmless, "{change}");
        }
    }
}
