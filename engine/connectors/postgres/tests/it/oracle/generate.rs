//! Generates rows and queries from a grammar. Values are few, so that they often meet.
//!
//! An expression that can fail only stands where SQL, or PostgreSQL's way to run it, says which rows it sees.

pub const TABLES: [&str; 2] = ["t", "u"];
/// `j` can be zero, `n` can exceed an INT, and `s` is a number only where `k` is 'num'.
pub const COLUMNS: &str = "id INT, i INT, j INT, n BIGINT, d DECIMAL(8, 3), k VARCHAR, s VARCHAR, b BOOLEAN";

/// Symbols and their productions. In a production, `<symbol>` is expanded, and `@` is a table in scope: the same one throughout
/// that production. At the depth limit, `<symbol>` is expanded as `symbol0` if that exists.
const GRAMMAR: &[(&str, &[&str])] = &[
    ("small", &["0", "1", "2", "3", "-1"]),
    ("item", &["<small>", "<small>", "<small>", "<small>", "<small>", "NULL", "@.j"]),
    ("items", &["<item>", "<item>, <item>", "<item>, <item>, <item>", "<item>, <item>, <item>, <item>"]),
    ("word", &["'num'", "'a'", "'ab'", "'1'", "'12'"]),
    ("words", &["<word>", "<word>, <word>", "<word>, NULL", "<word>, <word>, <word>, <word>"]),
    ("fraction", &["2.00", "2.0", "1.5", "2.004", "0", "2", "-1.25"]),
    ("op", &["=", "=", "<>", "<", "<=", ">", ">="]),
    ("not", &["", "NOT"]),
    ("and", &["AND", "OR"]),
    ("int0", &["@.i", "@.i", "@.j", "@.id", "<small>"]),
    (
        "int",
        &[
            "<int0>",
            "<int0>",
            "<int0>",
            "(<int> + <int>)",
            "(<int> - <int>)",
            "(<int> * <small>)",
            "(- @.i)",
            "abs(<int>)",
            "(<int> / nullif(<int>, 0))",
            "(<int> % 2)",
            "coalesce(<int>, <int>)",
            "nullif(<int>, <int>)",
            "greatest(<int>, <int>)",
            "CASE WHEN <bool> THEN <int> ELSE <int> END",
            "CASE WHEN <bool> THEN <int> WHEN <bool> THEN <small> END",
            "CASE <int> WHEN <small> THEN <int> ELSE <small> END",
            "CASE WHEN @.j <> 0 THEN <int> / @.j END",
            "CASE WHEN @.k = 'num' THEN CAST(@.s AS INT) ELSE <int> END",
            "CAST(<decimal> AS INT)",
            "CAST(@.i AS SMALLINT)",
            "CAST(<int> AS BIGINT)",
            "TRY_CAST(@.n AS INTEGER)",
            "TRY_CAST(@.s AS INTEGER)",
            "length(<text>)",
            "length(regexp_replace(<text> || chr(10), <pattern>, 'xyz'))",
            "CAST(<json> ->> <index> AS INT)",
            "CAST(<json> -> 2 ->> 0 AS INT)",
            "length(CAST(<json> -> <index> AS VARCHAR))",
            "(@.i & (- @.i))",
            "(@.i # <int0>)",
            "(- (@.i | <int0>))",
        ],
    ),
    ("decimal0", &["@.d"]),
    (
        "decimal",
        &[
            "@.d",
            "CAST(<decimal> AS DECIMAL(8, 2))",
            "CAST(<decimal> AS DECIMAL(6, 0))",
            "CAST(<decimal> AS DECIMAL(12, 5))",
            "CAST(<int> AS DECIMAL(8, 1))",
            "(<decimal> + <fraction>)",
            "(<decimal> * <small>)",
            "(coalesce(<decimal>, <fraction>) % nullif(<small>, 0))",
            "round(<decimal>, 1)",
            "floor(<decimal>)",
            "round(<decimal> / 3, 4)",
            "round(@.d * <decimal>, 2)",
            "trunc(<decimal>, 1)",
            "coalesce(<decimal>, <fraction>)",
        ],
    ),
    ("text0", &["@.k", "@.s"]),
    (
        "text",
        &[
            "@.k",
            "@.s",
            "CAST(<int> AS VARCHAR)",
            "(<text> || <word>)",
            "coalesce(<text>, <word>)",
            "nullif(<text>, <word>)",
            "(regexp_match(<text>, '(a)?(b|1)'))[2]",
        ],
    ),
    ("json", &[r#"CAST('[' || CAST(@.i AS VARCHAR) || ', "12", [7]]' AS JSON)"#]),
    ("index", &["0", "1", "5"]),
    ("bool0", &["@.b", "(@.i <op> <small>)", "(<small> <op> @.i)", "(@.j <op> <int0>)", "(@.k = <word>)", "(@.i IS <not> NULL)"]),
    (
        "bool",
        &[
            "<bool0>",
            "<bool0>",
            "(<bool> <and> <bool>)",
            "(<bool> <and> <bool>)",
            "(<bool> <and> <bool>)",
            "(NOT <bool>)",
            "(<bool> IS <not> TRUE)",
            "(<bool> IS <not> NULL)",
            "(<bool> = <bool>)",
            "(<int> <op> <int>)",
            "(<int> <op> <item>)",
            "(<int> IS <not> DISTINCT FROM <int>)",
            "(<int> <not> BETWEEN <item> AND <item>)",
            "(<int> <not> IN (<items>))",
            "(@.i <not> IN (<items>) <and> @.i <not> IN (<items>))",
            "(@.k <not> IN (<words>) <and> @.k <not> IN (<words>))",
            "((@.i = <small> OR @.i = <small>) <and> <not> (@.i = <small> OR @.i = <small>))",
            "(@.i <op> <item> AND @.i <op> <item>)",
            "(@.n <op> <small>)",
            "(<decimal> <op> <fraction>)",
            "(<decimal> <not> IN (<fraction>, <fraction>))",
            "(<decimal> <op> <int>)",
            "(CAST(@.d AS DOUBLE PRECISION) <op> <small>)",
            "(<text> <op> <word>)",
            "(<text> <not> LIKE <like>)",
            "(<text> <matches> <pattern>)",
            "((@.k || chr(10) || @.s) <matches> 'a.1')",
            "CASE WHEN <bool> THEN <bool> ELSE <bool> END",
            "CASE WHEN @.j <> 0 THEN <int> / @.j <op> <small> ELSE <bool> END",
            "coalesce(<bool>, <bool>)",
            "(@.j <> 0 AND 6 / @.j <op> <small>)",
        ],
    ),
    ("like", &["'%'", "'a%'", "'_'", "'num'", "'%%2'"]),
    ("matches", &["~", "!~", "~*"]),
    ("pattern", &["'.*'", "'^a'", "'^(num|ab)$'", "'a|1'", "'^[0-9]+$'", "''"]),
    ("value", &["<int>", "<int>", "<bool>", "<bool>", "<decimal>", "<text>"]),
    ("filter", &["", "", "FILTER (WHERE <bool>)"]),
    (
        "aggregate",
        &[
            "count(*) <filter>",
            "count(<value>) <filter>",
            "count(DISTINCT <int>) <filter>",
            "sum(<int>) <filter>",
            "sum(<decimal>) <filter>",
            "min(<int>) <filter>",
            "max(<decimal>) <filter>",
            "round(avg(<decimal>) <filter>, 6)",
            "max(<int> / @.j) FILTER (WHERE @.j <> 0)",
            "sum(CAST(@.s AS INT)) FILTER (WHERE @.k = 'num' AND <bool>)",
            "(count(DISTINCT @.d) - count(DISTINCT CAST(@.d AS INT)))",
        ],
    ),
    ("join", &["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]),
    ("on", &["x.i = y.i", "x.i = y.j", "x.k = y.k", "x.i = y.n", "x.id = y.id AND <bool>", "x.i = y.i AND <bool>"]),
    ("link", &["z.i = x.i", "z.k = x.k", "z.j = x.id", "z.i <op> x.j", "z.i = x.i AND {z:<bool>}", "{xz:<bool>}"]),
    (
        "test",
        &[
            "<not> EXISTS (SELECT 1 FROM u z WHERE <link>)",
            "<int> <not> IN (SELECT {z:<int>} FROM u z WHERE {z:<bool>})",
            "<int0> <not> IN (SELECT {z:<int>} FROM u z WHERE <link>)",
            "<int0> <op> ALL (SELECT z.j FROM u z WHERE <link>)",
            "<int0> <op> ANY (SELECT z.i FROM u z WHERE {z:<bool>})",
            "<not> EXISTS (SELECT 1 FROM u z WHERE <link> HAVING count(*) <op> <small>)",
            "<int0> <not> IN (SELECT count(*) FROM u z WHERE <link>)",
            "<int> <op> <scalar>",
            "CASE WHEN x.k = 'num' THEN CAST(x.s AS INT) <not> IN (SELECT z.i FROM u z) END",
            "(x.k <> 'num' OR EXISTS (SELECT 1 FROM u z WHERE z.k = x.k AND CAST(z.s AS INT) <op> <int0>))",
        ],
    ),
    (
        "scalar",
        &[
            "(SELECT {z:<aggregate>} FROM u z WHERE <link>)",
            "(SELECT {z:<aggregate>} FROM u z)",
            "(SELECT {z:<int>} FROM u z WHERE z.id = x.j)",
            "(SELECT count(*) FROM u z WHERE z.i = <int0> GROUP BY z.i)",
            "CASE WHEN x.k = 'num' THEN (SELECT max(CAST(z.s AS INT)) FROM u z WHERE z.k = x.k) END",
            "CASE WHEN x.j <> 0 THEN (SELECT sum(6 / z.j) FROM u z WHERE z.j = x.j) END",
            "CASE WHEN x.j <> 0 THEN (SELECT max(z.i / x.j) FROM u z WHERE <link>) END",
            "CASE WHEN x.j <> 0 THEN (SELECT {z:<aggregate>} FROM u z WHERE z.i = 3 / x.j) END",
            "CASE WHEN x.id > 10 THEN (SELECT max(CAST(z.s AS INT)) FROM u z) ELSE <int0> END",
            "coalesce(length(nullif(x.k, 'num')), (SELECT max(z.e) FROM (SELECT k, CAST(s AS INT) AS e FROM u) z WHERE z.k = x.k))",
            "(60 * <int0> / (SELECT count(*) FROM u))",
        ],
    ),
    ("numbers", &["(SELECT * FROM t WHERE k = 'num')"]),
    ("set", &["UNION", "UNION ALL", "EXCEPT", "INTERSECT", "EXCEPT ALL"]),
    (
        "query",
        &[
            "SELECT x.id, <value> AS p, <value> AS q FROM t x",
            "SELECT x.id, <bool> AS p FROM t x",
            "SELECT x.id FROM t x WHERE <bool>",
            "SELECT round(avg(total), 6) AS p FROM (SELECT sum(<decimal>) AS total FROM t x GROUP BY x.k) v",
            "SELECT x.id, <value> AS p FROM t x WHERE <bool> AND <bool>",
            "SELECT DISTINCT <value> AS p FROM t x WHERE <bool>",
            "SELECT x.id, x.i / x.j AS p FROM t x WHERE x.j <> 0 AND <bool>",
            "SELECT id FROM (SELECT x.id, <int> AS p, <int> AS q FROM t x WHERE <bool>) v WHERE p <op> q AND p <op> <small>",
            "SELECT <aggregate> AS p, <aggregate> AS q FROM t x WHERE <bool>",
            "SELECT x.k, <aggregate> AS p FROM t x GROUP BY x.k HAVING <aggregate> <op> <small>",
            "SELECT * FROM (SELECT <bool> AS p, <aggregate> AS q FROM t x GROUP BY 1) v WHERE <not> p",
            "SELECT * FROM (SELECT x.i, x.b, <aggregate> AS p FROM t x GROUP BY ROLLUP (x.i, x.b)) v WHERE i <op> <small> <and> b IS NULL",
            "SELECT x.id, sum(<int>) <filter> OVER (PARTITION BY x.k ORDER BY x.id) AS p, lag(x.i, 1, <fraction>) OVER (ORDER BY x.id) AS q FROM t x",
            "{xy:SELECT x.id AS p, y.id AS q FROM t x <join> u y ON <on> WHERE <bool>}",
            "{xy:SELECT x.id AS p, <value> AS q FROM t x <join> u y ON <on>}",
            "{xy:SELECT x.k, <aggregate> AS p FROM t x <join> u y ON <on> WHERE <bool> GROUP BY x.k}",
            "{xyz:SELECT x.id AS p, y.id AS q, z.id AS r FROM t x <join> u y ON x.i = y.i <join> t z ON y.j = z.j WHERE <bool>}",
            "SELECT x.id AS p, y.id AS q FROM (SELECT id, <int> AS e FROM t x) x <join> (SELECT id, <int> AS e FROM u x) y ON x.e = y.e WHERE y.e IS <not> NULL",
            "SELECT x.id AS p, y.id AS q FROM <numbers> x JOIN u y ON x.s = y.s WHERE CASE WHEN x.k = 'num' THEN CAST(x.s AS INT) END <op> <small>",
            "SELECT x.id AS p, y.id AS q FROM t x JOIN u y ON x.id = y.j WHERE 6 / x.id <op> <small>",
            "SELECT x.id AS p, y.id AS q FROM t x JOIN <numbers> y ON x.k = y.k WHERE CAST(x.s AS INT) <op> <small>",
            "SELECT x.id, y.q FROM t x LEFT JOIN LATERAL (SELECT {z:<int>} AS q FROM u z WHERE <link>) y ON true WHERE <bool>",
            "SELECT x.id, <int0> + generate_series(<small>, x.j) AS p FROM t x WHERE <bool>",
            "SELECT 60 / count(*) AS p, <aggregate> AS q FROM t x HAVING 30 / count(*) <op> <small>",
            "SELECT x.id FROM t x WHERE <test>",
            "SELECT x.id FROM t x WHERE <bool> <and> <test>",
            "SELECT x.id, <test> AS p FROM t x",
            "SELECT x.id, <scalar> AS p FROM t x",
            "SELECT coalesce(p, 7) AS q, p IS NULL AS r FROM (SELECT <scalar> AS p FROM t x <set> SELECT 1) v",
            "SELECT x.id, (SELECT min(CAST(z.s AS INT)) FROM u z WHERE z.k = x.k) AS p FROM <numbers> x",
            "SELECT * FROM (SELECT <int> AS p FROM t x <set> SELECT <int> AS p FROM u x WHERE <bool>) v WHERE p <op> <small>",
        ],
    ),
];

/// How deep recursive symbols nest.
const DEPTH_MAX: usize = 4;

/// SplitMix64, so that a seed means the same in every build.
pub struct Generator(u64);

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn pick<'c>(&mut self, choices: &[&'c str]) -> &'c str {
        choices[self.below(choices.len())]
    }

    /// The rows of a table, as JSON objects.
    pub fn rows(&mut self) -> Vec<String> {
        let row = |id| {
            let [i, j] = [(); 2].map(|()| self.pick(&["0", "1", "2", "3", "-1", "null"]));
            let n = self.pick(&["0", "1", "2", "9000000000", "-9000000000", "null"]);
            let d = self.pick(&["1.996", "2.0", "2.004", "1.5", "-1.25", "0.5", "null"]);
            let k = self.pick(&["\"num\"", "\"num\"", "\"a\"", "\"ab\"", "null"]);
            let s = self.pick(if k == "\"num\"" { &["\"1\"", "\"12\"", "null"] } else { &["\"a\"", "\"ab\"", "\"1\"", "null"] });
            let b = self.pick(&["true", "false", "null"]);
            format!(r#"{{"id":{id},"i":{i},"j":{j},"n":{n},"d":{d},"k":{k},"s":{s},"b":{b}}}"#)
        };
        (1..=10).map(row).collect()
    }

    pub fn query(&mut self) -> String {
        self.expand("<query>", "x", 0)
    }

    /// Expands a production. `scope` has a letter for each table; `{xy:…}` sets it.
    fn expand(&mut self, mut text: &str, scope: &str, depth: usize) -> String {
        let productions = |symbol: &str| GRAMMAR.iter().find(|(name, _)| *name == symbol).map(|(_, all)| *all);
        let table = char::from(scope.as_bytes()[self.below(scope.len())]);

        let mut out = String::new();
        while let Some(first) = text.chars().next() {
            text = &text[1..];
            let symbol = text.split_once('>').and_then(|(symbol, rest)| Some((symbol, productions(symbol)?, rest)));
            match (first, symbol) {
                ('@', _) => out.push(table),
                ('{', _) => {
                    let (inside, rest) = text.split_once('}').unwrap();
                    let (scope, inside) = inside.split_once(':').unwrap();
                    out += &self.expand(inside, scope, depth);
                    text = rest;
                }
                ('<', Some((symbol, all, rest))) => {
                    let leaves = productions(&format!("{symbol}0")).filter(|_| depth >= DEPTH_MAX - self.below(2));
                    let production = self.pick(leaves.unwrap_or(all));
                    out += &self.expand(production, scope, depth + 1);
                    text = rest;
                }
                (other, _) => out.push(other),
            }
        }

        out
    }
}
