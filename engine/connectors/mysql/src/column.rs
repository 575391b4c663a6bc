//! A column as the catalog has it.

use std::collections::HashMap;

use crate::client::{Attempt, Connection, identifier};
use crate::rows::Form;

#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct Column {
    pub name: String,
    pub kind: String,
    pub full_type: String,
    pub charset: String,
    pub collation: String,
    pub is_generated: bool,
}

impl Column {
    /// The columns of the table that `condition` selects in `information_schema`, by their names in lower case.
    pub fn of_table(connection: &mut Connection, condition: &str) -> Attempt<HashMap<String, Self>> {
        let fields = "column_name, data_type, concat(column_type, if(extra LIKE '%auto_increment%', ' auto_increment', '')), \
                      character_set_name, collation_name, generation_expression";
        let all = connection.rows(&format!("SELECT {fields} FROM information_schema.columns WHERE {condition}"))?;
        let column = |[name, kind, full_type, charset, collation, expression]: [String; 6]| {
            (name.to_lowercase(), Self { name, kind, full_type, charset, collation, is_generated: !expression.is_empty() })
        };
        Ok(all.into_iter().map(column).collect())
    }

    /// One of the numbers in its type's parentheses, or 0.
    pub fn size(&self, at: usize) -> usize {
        self.full_type.split(['(', ',', ')']).nth(1 + at).and_then(|number| number.parse().ok()).unwrap_or(0)
    }

    /// Whether it stores a number, and prints a text.
    pub fn has_labels(&self) -> bool {
        matches!(self.kind.as_str(), "enum" | "set")
    }

    pub fn form(&self) -> Option<Form> {
        match self.kind.as_str() {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "float" | "double" | "year" => {
                Some(Form::Number)
            }
            "date" | "datetime" => Some(Form::Local),
            "timestamp" => Some(Form::Instant),
            "bit" => Some(Form::Bits),
            "time" | "json" => Some(Form::UTF8),
            _ => Form::of_charset(&self.charset),
        }
    }

    /// The server would pad some numbers with zeros, and round others.
    pub fn expression(&self) -> String {
        match (self.kind.as_str(), identifier(&self.name)) {
            ("float" | "double", name) => format!("CAST({name} AS DOUBLE)"),
            (kind, name) if kind == "year" || self.form() == Some(Form::Number) && self.full_type.contains("zerofill") => {
                format!("{name} + 0")
            }
            (_, name) => name,
        }
    }
}
