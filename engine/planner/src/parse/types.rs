//! SQL types and the Arrow types that stand for them: see [`tiderace_base::types`].

pub use tiderace_base::types::*;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::datatypes::{DataType, Field, TimeUnit};

    use super::*;
    use crate::error::{Code, Result};

    fn column_type(sql: &str) -> Result<Field> {
        let script =
            crate::normalize::parse(&format!("CREATE TABLE t (c {sql}) WITH ('connector' = 'x')"), &Default::default()).unwrap();
        let crate::parse::ast::StatementKind::CreateTable(table) = &script.statements[0].kind else { unreachable!() };
        let crate::parse::ast::ColumnKind::Physical { data_type, not_null } = &table.columns[0].kind else { unreachable!() };
        table_field("c", data_type, *not_null)
    }

    #[test]
    fn each_spelling_has_its_type_and_comes_back_as_sql() {
        for (sql, shown) in [
            ("STRING", "STRING"),
            ("VARCHAR(2147483647)", "STRING"),
            ("CHAR(3)", "STRING"),
            ("TEXT", "STRING"),
            ("BYTES", "BYTES"),
            ("BYTEA", "BYTES"),
            ("VARBINARY(20)", "BYTES"),
            ("INT", "INT"),
            ("INTEGER", "INT"),
            ("INT8", "BIGINT"),
            ("TINYINT", "TINYINT"),
            ("SMALLINT", "SMALLINT"),
            ("BIGINT UNSIGNED", "BIGINT UNSIGNED"),
            ("FLOAT", "REAL"),
            ("DOUBLE", "DOUBLE"),
            ("DOUBLE PRECISION", "DOUBLE"),
            ("FLOAT8", "DOUBLE"),
            ("DECIMAL(23, 3)", "DECIMAL(23, 3)"),
            ("NUMERIC", "DECIMAL(38, 10)"),
            ("DECIMAL(5)", "DECIMAL(5, 0)"),
            ("DATE", "DATE"),
            ("TIME(3)", "TIME(3)"),
            ("TIMESTAMP", "TIMESTAMP"),
            ("TIMESTAMP(3)", "TIMESTAMP(3)"),
            ("TIMESTAMP(3) WITHOUT TIME ZONE", "TIMESTAMP(3)"),
            ("TIMESTAMP_LTZ(3)", "TIMESTAMP_LTZ(3)"),
            ("TIMESTAMP(9)", "TIMESTAMP"),
            ("TIMESTAMP(0)", "TIMESTAMP(0)"),
            ("ROW<at TIMESTAMP(3)>", "ROW<at TIMESTAMP(3)>"),
            ("TIMESTAMP WITH LOCAL TIME ZONE", "TIMESTAMP_LTZ"),
            ("TIMESTAMP(6) WITH TIME ZONE", "TIMESTAMP_LTZ"),
            ("TIMESTAMPTZ", "TIMESTAMP_LTZ"),
            ("INTERVAL", "INTERVAL"),
            ("JSON", "JSON"),
            ("JSONB", "JSON"),
            ("UUID", "UUID"),
            ("INT ARRAY", "?"),
            ("ARRAY<INT>", "ARRAY<INT>"),
            ("INT[]", "ARRAY<INT>"),
            (
                "ROW<a INT NOT NULL, `b c` MAP<STRING, ARRAY<ROW<x DOUBLE>>>>",
                "ROW<a INT NOT NULL, b c MAP<STRING, ARRAY<ROW<x DOUBLE>>>>",
            ),
        ] {
            if shown != "?" {
                assert_eq!(sql_name(&column_type(sql).unwrap()), shown, "{sql}");
            }
        }

        assert_eq!(*column_type("TIMESTAMP(3)").unwrap().data_type(), DataType::Timestamp(TimeUnit::Microsecond, None));
        assert_eq!(
            *column_type("TIMESTAMP_LTZ(3)").unwrap().data_type(),
            DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
        );
        assert!(!column_type("INT NOT NULL").unwrap().is_nullable());
    }

    #[test]
    fn what_is_no_type_is_refused() {
        for sql in [
            "STRNG",
            "DECIMAL(39, 2)",
            "DECIMAL(3, 4)",
            "TIMESTAMP(10)",
            "ARRAY<UUID>",
            "VARCHAR(0)",
            "ROW<a INT, a INT>",
            "TIMESTAMP_LTZ(10)",
        ] {
            let error = column_type(sql).unwrap_err();
            assert!(matches!(error.code, Code::UnknownType | Code::DuplicateName), "{sql}: {error}");
        }

        assert_eq!(column_type("STRNG").unwrap_err().hint.as_deref(), Some("did you mean STRING?"));
    }
}
