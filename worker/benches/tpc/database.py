"""A TPC database in DuckDB: its queries, the changelog of each table, and the rows that remain after it."""

import re
from dataclasses import dataclass
from importlib import resources
from pathlib import Path
from typing import Any

import duckdb

Row = tuple[Any, ...]

# Smaller tables don't change: without one of their rows, many results would be empty.
CHANGING_ROWS_MIN = 30


@dataclass(frozen=True)
class Table:
    name: str
    types: dict[str, str]
    key: list[str]
    rows: int
    changes: int

    def read_by(self, query: str) -> list[str]:
        """The columns that a query names. Both benchmarks give each table's columns a prefix of their own."""
        words = set(re.findall(r"\w+", query.lower()))
        return [column for column in self.types if column in words]

    def declared_for(self, query: str) -> list[str]:
        wanted = self.key + self.read_by(query)
        return [column for column in self.types if column in wanted]

    def statement(self, query: str, folder: Path, options: str = "") -> str:
        columns = ", ".join(f"{name} {self.types[name].replace('VARCHAR', 'STRING')}" for name in self.declared_for(query))
        return (
            f"CREATE TABLE {self.name} ({columns}, PRIMARY KEY ({', '.join(self.key)}) NOT ENFORCED)\n"
            f"WITH ('connector' = 'filesystem', 'path' = '{folder / self.name}.json', 'format' = 'debezium-json'{options})"
        )


class Database:
    def __init__(self, benchmark: str) -> None:
        self.connection = duckdb.connect(config={"autoinstall_known_extensions": False})
        extensions = resources.files(f"duckdb_extension_{benchmark}") / "extensions" / f"v{duckdb.__version__}"
        self.connection.load_extension(str(extensions / f"{benchmark}.duckdb_extension"))
        self.rows("SET enable_progress_bar = false; SET integer_division = true; SET default_null_order = 'postgres'")
        self.queries: dict[int, str] = {number: text for number, text in self.rows(f"FROM {benchmark}_queries()")}
        self.tables: list[Table] = []

    def rows(self, sql: str) -> list[Row]:
        return list(self.connection.execute(sql).fetchall())

    def number(self, sql: str) -> int:
        return int(self.rows(sql)[0][0])

    def query(self, number: int) -> str:
        """The query, with ties at its LIMIT broken by its columns, so that it has one right result."""
        text = self.queries[number].strip().rstrip(";").strip()
        positions = "".join(f", {at + 1}" for at in range(len(self.rows(f"DESCRIBE {text}"))))
        return re.sub(r"(?is)(ORDER\s+BY.*\S)(\s+LIMIT\s+\d+)$", rf"\1{positions}\2", text)

    def tables_of(self, query: str) -> list[Table]:
        return [table for table in self.tables if table.read_by(query) and re.search(rf"(?i)\b{table.name}\b", query)]

    def change(self, name: str, key: list[str], percent: int, together: str | None = None) -> None:
        """Makes a changelog of a generated table, and leaves its final rows in the table.

        After the load, `percent` of the rows are inserted, as many deleted, and three times as many updated: these were loaded
        with another row's values. Rows with the same value of the column `together` have the same fate.
        """
        types = {row[0]: row[1] for row in self.rows(f"DESCRIBE {name}")}
        if self.number(f"SELECT count(*) FROM {name}") < CHANGING_ROWS_MIN:
            percent = 0
        keys = ", ".join(key)
        lot = f"hash({together or keys}) % 100"
        old = ", ".join(f"{column} := {'new' if column in key else 'other'}.{column}" for column in types)
        self.rows(f"""
            CREATE TABLE {name}_log AS
            WITH drawn AS (
                SELECT t AS new, lead(t, 1, t) OVER (ORDER BY hash({keys})) AS other, rowid AS line,
                    md5(concat({together or keys})) AS moment,
                    CASE WHEN {lot} < {percent} THEN 'd' WHEN {lot} < {2 * percent} THEN 'c'
                        WHEN {lot} < {5 * percent} THEN 'u' ELSE 'r' END AS fate
                FROM {name} t),
            versions AS (SELECT *, if(fate = 'u', struct_pack({old}), new) AS old FROM drawn)
            SELECT NULL AS before, old AS after, 'r' AS op, NULL AS moment, line FROM versions WHERE fate <> 'c'
            UNION ALL SELECT if(fate = 'c', NULL, old), if(fate = 'd', NULL, new), fate, moment, line FROM versions WHERE fate <> 'r';
            DELETE FROM {name} WHERE {lot} < {percent}""")
        rows, changes = (self.number(f"SELECT count(*) FROM {table}") for table in (name, f"{name}_log"))
        self.tables.append(Table(name, types, key, rows, changes))

    def write(self, table: Table, columns: list[str], folder: Path) -> None:
        """Writes these columns of the table's changelog as Debezium's JSON."""

        def image(side: str) -> str:
            return f"if({side} IS NULL, NULL, struct_pack({', '.join(f'{name} := {side}.{name}' for name in columns)})) AS {side}"

        folder.mkdir(parents=True, exist_ok=True)
        self.rows(f"""COPY (SELECT {image("before")}, {image("after")}, op FROM {table.name}_log ORDER BY moment NULLS FIRST, line)
            TO '{folder / table.name}.json'""")

    def bytes_read_by(self, query: str) -> int:
        """The size of the query's columns in all final rows: a text's length, 4 for an INTEGER or DATE, and 8 for the rest."""
        total = 0
        for table in self.tables_of(query):
            for column in table.read_by(query):
                size = {"VARCHAR": f"strlen({column})", "INTEGER": "4", "DATE": "4"}.get(table.types[column], "8")
                total += self.number(f"SELECT sum({size}) FROM {table.name}")
        return total
