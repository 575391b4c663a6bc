// Checks pgx against job.sql, also with the kinds of statements that Grafana sends through it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const path = `string_to_array(current_setting('search_path'), ',')`
const onPath = `quote_ident(table_schema) IN (SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
	FROM generate_series(array_lower(` + path + `, 1), array_upper(` + path + `, 1)) AS i, ` + path + ` s)`

var ctx = context.Background()

func main() {
	conn, err := pgx.Connect(ctx, os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	if err := conn.Ping(ctx); err != nil {
		log.Fatal(err)
	}
	failedBatch(conn)
	parameters(conn)
	grafana(conn)
}

func parameters(conn *pgx.Conn) {
	noon := time.Date(2024, 2, 29, 12, 0, 0, 0, time.UTC)
	modes := []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol}
	for _, mode := range modes {
		expect(conn, "[[7 item 7]]", "SELECT id, name FROM items WHERE id = $1 AND price = $2", mode, 7, 1.75)
		expect(conn, "[[[1 <nil>] map[x:1]]]", "SELECT list, point FROM kinds WHERE instant = $1", mode, noon)
	}
	expect(conn, "[[2] [3]]", "SELECT id FROM items WHERE id = ANY($1) ORDER BY id LIMIT $2", []int64{4, 3, 2}, 2)
}

// The statement after the error must be skipped.
func failedBatch(conn *pgx.Conn) {
	batch := &pgx.Batch{}
	batch.Queue("SELECT id / $1 FROM items", 0)
	batch.Queue("SET application_name = 'skipped'")
	var failure *pgconn.PgError
	if err := conn.SendBatch(ctx, batch).Close(); !errors.As(err, &failure) || failure.Code != "22012" {
		log.Fatalf("expected a division by zero, got %v", err)
	}
	expect(conn, "[[]]", "SHOW application_name")
}

func grafana(conn *pgx.Conn) {
	expect(conn, "[[1500]]", "SELECT current_setting('server_version_num')::int/100 AS version")
	expect(conn, "[]", "SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'")
	expect(conn, `[["Kinds"] [items] [totals]]`, `SELECT CASE WHEN `+onPath+` THEN quote_ident(table_name)
		ELSE quote_ident(table_schema) || '.' || quote_ident(table_name) END AS "table" FROM information_schema.tables
		WHERE quote_ident(table_schema) NOT IN ('information_schema', 'pg_catalog')
		ORDER BY CASE WHEN `+onPath+` THEN 0 ELSE 1 END, 1`)
	expect(conn, "[[id bigint] [name text] [price numeric]]", `SELECT quote_ident(column_name) AS "column", data_type AS "type"
		FROM information_schema.columns WHERE CASE WHEN array_length(parse_ident('items'), 1) = 2
		THEN quote_ident(table_schema) = (parse_ident('items'))[1] AND quote_ident(table_name) = (parse_ident('items'))[2]
		ELSE quote_ident(table_name) = 'items' AND `+onPath+` END`)
	expect(conn, "[[1.709208e+09 1]]", `SELECT floor(extract(epoch FROM instant)/300)*300 AS "time", count(*) FROM kinds
		WHERE instant BETWEEN '2024-02-29T00:00:00Z' AND '2024-03-01T00:00:00.5Z'
		AND clock BETWEEN '2024-02-29T00:00:00Z' AND '2024-03-01T00:00:00.5Z' GROUP BY 1 ORDER BY 1`)
}

func expect(conn *pgx.Conn, expected, sql string, arguments ...any) {
	// CollectRows also returns the error of Query.
	rows, _ := conn.Query(ctx, sql, arguments...)
	values, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]any, error) { return row.Values() })
	if err != nil || fmt.Sprint(values) != expected {
		log.Fatalf("%s %v: expected %s, got %v (error: %v)", sql, arguments, expected, values, err)
	}
}
