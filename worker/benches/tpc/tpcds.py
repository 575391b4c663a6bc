"""Checks the final rows of the 99 TPC-DS queries, over tables that load and then change, against DuckDB."""

import sys

import job
from database import Database


def generate(scale: float) -> Database:
    database = Database("tpcds")
    database.rows(f"CALL dsdgen(sf = {scale}, keys = true)")
    # These tables don't shrink with the scale, and no sale refers to most of their rows.
    database.rows("""
        DELETE FROM date_dim WHERE d_year NOT BETWEEN 1997 AND 2003;
        DELETE FROM time_dim WHERE t_time_sk NOT IN (SELECT coalesce(#1, 0) FROM (SELECT ss_sold_time_sk FROM store_sales
            UNION SELECT ws_sold_time_sk FROM web_sales UNION SELECT cs_sold_time_sk FROM catalog_sales))""")
    keys = "SELECT table_name, constraint_column_names FROM duckdb_constraints() WHERE constraint_type = 'PRIMARY KEY'"
    for name, key in database.rows(keys):
        database.change(name, key, percent=0 if name in ("date_dim", "time_dim") else 2)
    return database


def main() -> int:
    options = job.parser(__doc__, queries=99, scale=0.01, cores=2).parse_intermixed_args()
    database, failed, empty = generate(options.scale), 0, 0
    with job.workspace(options) as folder:
        for number in options.queries:
            query, data = database.query(number), folder / f"q{number}"
            tables, expected = database.tables_of(query), database.rows(query)
            for table in tables:
                database.write(table, table.declared_for(query), data)
            sql = job.script(options, tables, data, query)
            data.with_suffix(".sql").write_text(sql)
            try:
                run = job.run(options, sql)
                job.check(run.output, expected)
                empty += not expected
                print(f"q{number}: ok, {len(expected)} rows, {run.cpu_seconds:.1f} CPU seconds")
            except job.Failure as failure:
                failed += 1
                print(f"q{number}: FAILED: {failure}")
    print(f"{len(options.queries) - failed} passed ({empty} with an empty result), {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
