//! Queries that combine many expressions give the values that a real PostgreSQL gives.

use super::Served;
use crate::workers::postgres::Server;

const COLUMNS: &str = "id INT, small SMALLINT, big BIGINT, price DECIMAL(10, 2), note TEXT, day DATE, seen TIMESTAMP";
const ROWS: &str = "1, 3, 7, 1.50, 'a', '2024-03-31', '2024-05-06 10:00:00'
2, 9, 12, 20.25, NULL, '2024-10-27', '2024-11-30 23:59:01'
3, 10, 100, 3.00, 'c', '2023-01-15', '2023-02-01 00:07:00'
4, NULL, -5, NULL, 'c', NULL, NULL";

/// Integers of each of PostgreSQL's types, for one row and for a group.
const OF_ROW: [&str; 9] = [
    "id",
    "small * 2",
    "big",
    "CASE WHEN big > 8 THEN 1 ELSE 0 END",
    "CASE WHEN big > 0 THEN big * 4 ELSE '0' END",
    "extract(month FROM seen)",
    "date_part('day', day) + 1",
    "length(note)",
    "coalesce(small, id)",
];
const OF_GROUP: [&str; 4] = ["sum(?)", "max(?)", "count(?)", "coalesce(sum(?) FILTER (WHERE id > 1), 0) - 1"];

/// Each divides `?`, which is an aggregate of `items`.
const SHARES: [&str; 5] = [
    "SELECT ? / 7 FROM items",
    "SELECT 1000 / nullif(?, 0) FROM items",
    "SELECT total / 7 FROM (SELECT ? AS total FROM items GROUP BY note) t",
    "SELECT id / nullif((SELECT ? FROM items), 0) FROM items",
    "WITH t AS (SELECT ? AS total FROM items GROUP BY note) SELECT total / nullif(sum(total) OVER (), 0) FROM t",
];

const OTHERS: [&str; 21] = [
    "SELECT round(price::float8::numeric(1000, 15), 0) FROM items",
    "SELECT array_to_string(ARRAY['b', 'd', 1]::text[], '/')",
    "SELECT statement_timestamp() > '2020-01-01', transaction_timestamp() = now()",
    "SELECT count(*) FROM (SELECT row_number() OVER (ORDER BY random()) AS n FROM items) t WHERE n < 3",
    "SELECT timezone('UTC', '2024-01-01 10:00'), greatest(small > 5, 'f') FROM items",
    "SELECT ceil(extract(month FROM seen) / 3) FROM items",
    "SELECT n / 7 FROM (SELECT sum(big) AS n FROM items UNION ALL SELECT count(*) FROM items) t",
    "SELECT avg(total) FROM (SELECT sum(price) AS total FROM items GROUP BY note) t",
    "SELECT count(b.*), count(b), count(a.*), count(DISTINCT b.*) FROM items a LEFT JOIN items b ON b.id = a.id + 2",
    "SELECT a.id, count(b.*) FROM items a LEFT JOIN (SELECT note FROM items WHERE id = 2) b ON a.id = 1 GROUP BY a.id",
    "SELECT max(CASE WHEN id > 1 THEN price ELSE '3.125' END), min(CASE WHEN id > 1 THEN day ELSE '2020-01-02' END) FROM items",
    "SELECT to_timestamp('2024-03-05 14:00', 'YYYY-MM-DD HH24:MI')",
    "SELECT extract(epoch FROM to_timestamp('2024-07-05', 'YYYY-MM-DD'))",
    "SELECT date_trunc('month', day) FROM items",
    "SELECT extract(epoch FROM date_trunc('week', day)) FROM items",
    "SELECT note ISNULL, note NOTNULL FROM items",
    "SELECT id FROM items WHERE small + 1 ISNULL",
    "SELECT max(n) FROM (SELECT big AS n FROM items UNION ALL SELECT '9') t",
    "SELECT max(n), max(note) FROM (SELECT '9' AS n, 'x' AS note UNION SELECT big, note FROM items) t",
    "SELECT greatest(big, '9') FROM items",
    "SELECT floor(small) / 2, round(big) / 2 FROM items",
];

/// These also run in the job, as views.
const SHARED: [&str; 16] = [
    "SELECT id, seen::timestamptz > '2000-01-01' AS a, TIMESTAMPTZ '1970-01-01 00:00:00Z' BETWEEN '1970-01-01 00:30' AND '9999-01-01' AS b FROM items",
    "SELECT id, seen + '1 day 0:00:05'::interval AS a, seen - CAST('P1M2DT3H' AS INTERVAL) AS b, make_time(id % 24, 0, 0.0) AS c FROM items",
    "SELECT id, timezone('Asia/Tokyo', seen) AS a, timezone('UTC', timezone('Asia/Tokyo', seen)) AS b, timezone('UTC', day) AS c FROM items",
    "SELECT a.id, age(a.seen, b.day) AS a, age(b.day, a.seen) AS b, age(a.day - 60, b.day) AS c FROM items a, items b",
    "SELECT id, age(seen::timestamptz, TIMESTAMPTZ '2023-01-31 23:30:00Z') AS a, extract(year FROM age(day, '2000-07-01')) AS b FROM items",
    "SELECT id, make_interval(days => small, secs => price) AS a, make_interval(1, id, 2, 3, -4, 5, 6.5) AS b, make_interval() AS c FROM items",
    "SELECT id, seen + make_interval(0, id, mins => '90') AS a FROM items",
    "SELECT id, COALESCE(day, '2000-01-01') AS a, coalesce(seen::timestamptz, '2000-06-01 10:00') AS b, coalesce(small > 5, 'yes') AS c FROM items",
    "SELECT coalesce(day, NULL, '2000-01-01') AS a, coalesce(max(seen - seen), '1 day') AS b FROM items GROUP BY coalesce(day, NULL, '2000-01-01')",
    "SELECT id, substring(day::text FROM '-(..)-') AS a, substring('cab' FROM note || '.') AS b, substring(note FROM '(x)?c') AS c, substring('cab' FROM id) AS d FROM items",
    "SELECT id, note LIKE ANY (ARRAY['a%', 'b_']) AS a, note NOT ILIKE ALL ('{A%,NULL}') AS b, note LIKE ANY (ARRAY[]::text[]) AS c FROM items",
    r"SELECT id, 'a.c' LIKE ANY (ARRAY[note || '.%', '%_' || note]) AS a, note ~* ANY (ARRAY['^C']) AS b, note || '%' LIKE ALL (ARRAY['_\%', 'a%']) AS c FROM items",
    "SELECT id, n FROM items CROSS JOIN LATERAL unnest(ARRAY[id, small]) n",
    "SELECT id, u.n, u.place FROM items LEFT JOIN LATERAL unnest(string_to_array(note, ',')) WITH ORDINALITY u (n, place) ON true",
    "WITH first AS (SELECT id FROM items), items AS (SELECT id + 1 AS id FROM items WHERE id > 2) SELECT * FROM items JOIN first USING (id)",
    "SELECT count(*) AS n FROM (SELECT * FROM items ORDER BY random() LIMIT 3) few",
];

/// The sorted rows. Numbers are rounded, as their scales differ.
fn values(rows: impl Iterator<Item = impl AsRef<str>>) -> Vec<String> {
    let value =
        |text: &str| text.parse::<f64>().map_or_else(|_| text.replace("NULL", ""), |number| format!("{:.8}", number + 0.0));
    let mut rows = Vec::from_iter(rows.map(|row| Vec::from_iter(row.as_ref().split('|').map(value)).join("|")));
    rows.sort();
    rows
}

fn queries() -> Vec<String> {
    let mut all = Vec::from_iter(SHARED.into_iter().chain(OTHERS).map(str::to_owned));
    for (at, of_row) in OF_ROW.iter().enumerate() {
        all.push(format!("SELECT ({of_row}) / 4 FROM items"));
        for (nth, of_group) in OF_GROUP.iter().enumerate() {
            let shares = SHARES.iter().cycle().skip(at + nth).take(tiderace_testing::rounds(1, SHARES.len()));
            all.extend(shares.map(|share| share.replace('?', &format!("({})", of_group.replace('?', of_row)))));
        }
    }

    all
}

#[test]
fn queries_give_the_values_of_postgresql() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("items.csv"), ROWS.replace("NULL", "").replace('\'', "").replace(", ", ",")).unwrap();

    let views = String::from_iter(SHARED.iter().enumerate().map(|(at, sql)| format!("CREATE MATERIALIZED VIEW v{at} AS {sql};")));
    let sql = format!(
        "SET 'table.local-time-zone' = 'Europe/Oslo';
         CREATE TABLE input ({COLUMNS}) WITH (connector = 'filesystem', path = 'items.csv', format = 'csv');
         CREATE MATERIALIZED VIEW items AS SELECT id, small, big, price, nullif(note, '') AS note, day, seen FROM input;
         {views}"
    );

    let job = Served::start(folder.path(), &sql, &[]);
    job.await_rows("SELECT count(*) FROM items", &["4"]);

    let queries = queries();
    let table = format!("CREATE TABLE items ({COLUMNS}); INSERT INTO items VALUES ({});", ROWS.replace('\n', "), ("));
    let asked = String::from_iter(queries.iter().map(|query| format!("\\echo ---\n{query};\n")));
    let answers = Server::start().run("sql", &format!("{table} SET TIME ZONE 'Europe/Oslo';\n{asked}\\echo ---\n"));
    let answers = Vec::from_iter(answers.split("---\n").skip(1).map(|answer| values(answer.trim_end_matches("---").lines())));
    assert_eq!(answers.len(), queries.len());

    let mut client = job.connect().unwrap();
    let mut differences = Vec::new();
    let of_views = Vec::from_iter((0..SHARED.len()).map(|at| format!("TABLE v{at}")));
    for (query, expected) in queries.iter().zip(&answers).chain(of_views.iter().zip(&answers)) {
        let actual = client.query(query).map(|rows| values(rows.iter()));
        if actual.as_ref() != Ok(expected) {
            differences.push(format!("{query}\n  gives {actual:?}\n  and not {expected:?}"));
        }
    }

    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
