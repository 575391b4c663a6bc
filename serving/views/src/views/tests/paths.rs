//! A query has the same result on every path, and small ones read few rows.

use super::*;

impl Fixture {
    /// Compares the result with that over copies of the views that no path can reach, and returns how many rows of `v` were read.
    async fn check(&self, sql: &str) -> u64 {
        let hidden = |view| format!("(SELECT CAST(k + 0 AS INT) AS k, name || '' AS name, n + 0 AS n FROM {view})");
        let expected = self.text(&sql.replace("$v", &hidden("v")).replace("$w", &hidden("w")), &[]).await.expect(sql);
        let before = self.views.status()[1].rows_read;
        assert_eq!(self.text(&sql.replace('$', ""), &[]).await.expect(sql), expected, "{sql}");
        self.views.status()[1].rows_read - before
    }
}

#[tokio::test]
async fn the_first_rows_are_those_of_a_sort() {
    let (job, _) = queries::filled();
    let mut random = Random(3);
    let filters = [
        "true",
        "k = 3",
        "k IS NULL",
        "k > 7",
        "k IN (1, 5) OR k IS NULL",
        "name = 'a'",
        "name < 'b' AND n <> 1",
        "k > 5 AND k < 2",
    ];

    for _ in 0..100 {
        let columns = [&["k", "name", "n"][..], &["name", "n", "k"], &["n", "k"], &["k", "n"]][random.below(4)];
        let columns = &columns[..=random.below(columns.len())];
        let usual = random.below(2);
        let ways = ["ASC", "DESC", "ASC NULLS FIRST", "DESC NULLS LAST"];
        let keys =
            Vec::from_iter(columns.iter().map(|name| format!("{name} {}", ways.get(random.below(8)).unwrap_or(&ways[usual]))));
        let filter = filters[random.below(filters.len())];
        let rows = [1, 7, 90, 5000][random.below(4)];

        let skipped = random.below(3);
        let columns = columns.join(", ");
        let keys = keys.join(", ");
        job.check(&format!("SELECT {columns} FROM $v v WHERE {filter} ORDER BY {keys} LIMIT {rows} OFFSET {skipped}")).await;
    }

    for filter in filters {
        for calls in ["max(k)", "min(name), max(name), max(k)", "max(n)", "min(k), count(*)", "max(k) FILTER (WHERE k < 3)"] {
            job.check(&format!("SELECT {calls} FROM $v v WHERE {filter}")).await;
        }
    }
}

#[tokio::test]
async fn small_queries_read_few_rows_and_others_all_that_they_need() {
    let mut job = Fixture::new(1, 1 << 30);
    let row = |k: i32| ((Some(k), Some(format!("{:03}", k / 2)), i64::from(k + 100)), 1);
    let rows = |keys: Vec<i32>| Vec::from_iter(keys.into_iter().map(row).chain([((None, None, 0), 2)]));
    job.epoch(&rows((0..600).collect()), &rows(vec![7, 7, 300, 900]));

    for sql in [
        "SELECT * FROM $v v ORDER BY name DESC NULLS LAST, n DESC LIMIT 3",
        "SELECT * FROM $v v ORDER BY name DESC, k LIMIT 5",
        "SELECT k FROM $v v WHERE k < 400 AND n % 3 = 0 ORDER BY k DESC LIMIT 3 OFFSET 1",
        "SELECT min(k), max(k), max(name) FROM $v v",
        "SELECT k, (SELECT max(k) FROM $v v) FROM $w w ORDER BY 1",
        "SELECT * FROM $w w JOIN $v v USING (k) ORDER BY 1",
        "SELECT v.k FROM $v v JOIN $w w ON v.name = w.name AND v.n = w.n ORDER BY 1",
        "SELECT w.k, v.k FROM $w w LEFT JOIN $v v ON v.k = w.n ORDER BY 1",
        "SELECT c.k FROM $v a JOIN $v b ON a.n = b.k JOIN $v c ON b.n = c.k WHERE a.k = 1",
        "SELECT a.k FROM $v a JOIN $v b ON a.k = b.n JOIN $w w ON b.k = w.k ORDER BY 1",
        "SELECT v.n FROM (SELECT k FROM $v v ORDER BY name LIMIT 4) t JOIN $v v ON v.k = t.k ORDER BY 1",
        "SELECT total FROM $w w JOIN (SELECT name, sum(n) AS total FROM $v v GROUP BY name) t USING (name) ORDER BY 1",
        "SELECT n FROM (VALUES (1), (NULL), (5)) t(id) JOIN $v v ON k = id ORDER BY 1",
        "SELECT k FROM $v v WHERE k IN (SELECT k FROM $w w) ORDER BY 1",
        "SELECT k FROM $w w WHERE NOT EXISTS (SELECT 1 FROM $v v WHERE v.k = w.k) ORDER BY 1",
    ] {
        let read = job.check(sql).await;
        assert!(read <= 50, "{sql} read {read} rows");
    }

    for from in [
        "$v v LEFT JOIN $w w ON v.k = w.k",
        "$w w RIGHT JOIN $v v ON v.k = w.k",
        "$v v FULL JOIN $w w ON v.k = w.k",
        "$v v JOIN $w w ON v.k IS NOT DISTINCT FROM w.k",
        "$w w WHERE k NOT IN (SELECT k FROM $v v)",
        "$w w WHERE (k IN (SELECT k FROM $v v)) IS NULL",
        "$v v WHERE n = 105 OR EXISTS (SELECT 1 FROM $w w WHERE v.k = w.k)",
        "$w w JOIN (SELECT k FROM $v v ORDER BY k LIMIT 200) t ON t.k = w.k",
        "$w w JOIN (SELECT k FROM $v v ORDER BY n LIMIT 200) t ON t.k = w.k",
        "$w w JOIN (SELECT k, rank() OVER (ORDER BY k) AS r FROM $v v) t ON t.k = w.k WHERE r > 5",
        "$w w JOIN (SELECT k FROM $v v GROUP BY ROLLUP (k)) t ON t.k = w.k",
    ] {
        job.check(&format!("SELECT count(*) FROM {from}")).await;
    }
}

#[tokio::test]
async fn an_array_parameter_is_looked_up() {
    let mut job = Fixture::new(1, 1 << 30);
    job.epoch(&numbered(0..100, 1, 1), &[]);

    let array = |values: &[Option<i64>]| {
        ScalarValue::List(Arc::new(arrow::array::ListArray::from_iter_primitive::<Int64Type, _, _>([Some(values.to_vec())])))
    };

    let some = [Some(3), None, Some(3), Some(1 << 40), Some(9)];
    for (filter, values, found, read) in [
        ("k = ANY($1)", &some[..], 2, 2),
        ("n = 1 AND k = ANY($1::BIGINT[])", &some, 2, 2),
        ("k = ANY($1)", &[], 0, 0),
        ("k = ANY(ARRAY[3, 9]) AND cardinality($1) = 0", &[], 2, 2),
        ("k = ANY('{3,9}'::BIGINT[]) AND cardinality($1) = 0", &[], 2, 2),
        ("NOT k = ANY($1)", &some, 0, 100),
    ] {
        let sql = format!("SELECT * FROM v WHERE {filter}");
        let before = job.views.status()[1].rows_read;
        let statement = job.views.prepare(&sql, &[Some(array(&[]).data_type())], Arc::new(|_: &str| true)).await.unwrap();
        assert_eq!(collect(&statement, &job.latest().await, vec![array(values)]).await.unwrap().len(), found, "{filter}");
        assert!(job.views.status()[1].rows_read - before <= read, "{filter}");
    }
}
