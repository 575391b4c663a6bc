//! Chooses the types of CSV columns from the cells of all sampled files. Unambiguous columns decide what `1.234` and `1,234` mean.

use super::given::Given;
use super::kind::Kind;
use super::texts::{NullWords, Texts};
use super::{Column, Inspection};

/// The maximum number of columns that get a note.
const NOTES_MAX: usize = 5;

/// Replaces each [`Kind::Cells`] with a type. Returns whether more rows could resolve an ambiguous column.
pub fn choose(table: &mut Inspection, path: &str, given: &Given) -> bool {
    let take = |column: &mut Column| match std::mem::replace(&mut column.kind, Kind::Text) {
        Kind::Cells(texts) => *texts,
        _ => Texts::default(),
    };
    let cells: Vec<Texts> = table.columns.iter_mut().map(take).collect();
    let nulls =
        if given.is_all_text || given.get("csv.null-literal").is_some() { NullWords::default() } else { null_word(&cells) };
    table.options.push(("csv.null-literal".to_owned(), nulls.single().unwrap_or_default().to_owned()));

    if nulls.single().is_some() {
        table.options.push(("csv.empty-string-as-null".to_owned(), "true".to_owned()));
    }

    if given.is_all_text {
        return false;
    }

    let delimiter = table.options.iter().find(|(key, _)| key == "csv.field-delimiter").map_or(",", |(_, value)| value.as_str());
    let uses = |mark: char| cells.iter().any(|texts| texts.decimal_mark() == Some(mark));
    let has_commas = uses(',');
    let has_points = uses('.');

    let mut notes = Vec::new();
    let mut is_ambiguous = false;
    for (Column { name, kind }, texts) in table.columns.iter_mut().zip(&cells) {
        if given.types.iter().any(|(other, _)| other == name) {
            continue;
        }

        *kind = texts.kind(nulls);
        let mut convert = |has_decimal_comma: bool, note: &str| {
            *kind = Kind::LocalNumber { has_decimal_comma };
            is_ambiguous = true;
            Some(note.to_owned())
        };

        let note = match texts.ambiguous_mark(nulls) {
            Some('.') if has_commas && !has_points => {
                convert(true, "with `.` between thousands, since other columns have decimal commas")
            }
            Some('.') if has_commas || (delimiter == ";" && !has_points) => Some(
                "with a decimal point; if `.` separates thousands there, read it with all_varchar = true and remove them"
                    .to_owned(),
            ),
            Some(',') if !has_points && (has_commas || (delimiter == ";" && !texts.may_be_lists())) => {
                convert(true, "with a decimal comma: 1,234 is 1.234")
            }
            Some(',') if !has_commas && !texts.may_be_lists() && (has_points || delimiter == ",") => {
                convert(false, "with `,` between thousands: 1,234 is 1234")
            }
            _ => texts.why_text(nulls).map(|reason| format!("as text because {reason}")),
        };

        is_ambiguous |= texts.has_ambiguous_dates();
        notes.extend(note.map(|note| (name.as_str(), note)));
    }

    table.notes.extend(notes.iter().take(NOTES_MAX).map(|(name, note)| format!("'{path}': `{name}` is read {note}")));
    if notes.len() > NOTES_MAX {
        let names: Vec<&str> = notes[NOTES_MAX..].iter().map(|(name, _)| *name).collect();
        table.notes.push(format!("'{path}': also check the types of {}", names.join(", ")));
    }

    is_ambiguous
}

/// The single NULL marker that occurs in otherwise typed columns and never as a real value.
fn null_word(columns: &[Texts]) -> NullWords {
    let is_text = |texts: &&Texts| (!texts.is_typed() && texts.kind(texts.null_words()) == Kind::Text) || texts.is_blank();
    let all = |wanted: bool| {
        let words = columns.iter().filter(|texts| is_text(texts) == wanted).map(Texts::null_words);
        words.fold(NullWords::default(), NullWords::and)
    };
    let words = all(false);
    if words.single().is_some() && !words.meets(all(true)) { words } else { NullWords::default() }
}
