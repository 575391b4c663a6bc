//! Every type reads the same from the snapshot and from the log.

use crate::job;
use crate::running::await_rows;
use crate::server::Server;

/// A type, and values for it.
const TYPES: &[(&str, &[&str])] = &[
    ("YEAR", &["1901", "2155"]),
    ("TINYINT UNSIGNED", &["255", "0"]),
    ("SMALLINT", &["-32768"]),
    ("MEDIUMINT", &["-8388608", "-1", "8388607"]),
    ("INT UNSIGNED", &["4294967295"]),
    ("DOUBLE", &["1e15", "1e14", "-1.5e-15", "1.5e-16", "1234567890123456.7", "0.1", "0", "1.7976931348623157e308"]),
    ("BIGINT UNSIGNED", &["18446744073709551615"]),
    ("BIGINT", &["-9223372036854775808"]),
    ("DECIMAL(38, 10)", &["-1000000000000000000000000001.0000000001", "0", "0.5", "-0.0000000001"]),
    ("DECIMAL(3, 3)", &["-0.01"]),
    ("DECIMAL(9)", &["999999999", "-1"]),
    ("DATE", &["'1000-01-01'", "'0000-00-00'", "'2020-00-10'"]),
    ("TIME(1)", &["'-00:00:00.1'", "'-838:59:58.9'", "'12:00:01'"]),
    ("TIME(4)", &["'-01:02:03.0405'"]),
    ("TIME(6)", &["'-00:00:01.000001'", "'838:59:59'"]),
    ("DATETIME", &["'1969-12-31 23:59:59'", "'0000-00-00'"]),
    ("DATETIME(5)", &["'9999-12-31 23:59:59.00001'"]),
    ("TIMESTAMP(3) NULL", &["'2038-01-18 03:14:07.012'", "'0000-00-00'"]),
    ("POINT", &[]),
    ("CHAR(200)", &["'ä 😀  '", "''"]),
    ("VARCHAR(10) CHARACTER SET latin1", &["'€é '"]),
    ("VARCHAR(300) CHARACTER SET gbk", &["'汉字'"]),
    ("LONGTEXT", &["repeat('x', 70000)"]),
    ("ENUM('a', 'é') CHARACTER SET latin1", &["'é'", "''"]),
    ("SET('a', 'b', 'c', 'd', 'e', 'f', 'g', 'h', 'ü')", &["'ü,a'", "''"]),
    (
        "JSON",
        &[
            r#"'{"b": [1, -70000, 5000000000, 18446744073709551615, true, null], "aa": {"": "\\"\\\\\\n\\u0001é/"}}'"#,
            "'[1.0, 1e15, 1e-15, 1e-16, 123456789012345680000, -0.0, {}, []]'",
            "json_array(1.10, DATE '2020-01-02', TIME '-01:02:03', TIMESTAMP '2020-01-02 03:04:05.6', x'0102')",
            "json_array(CAST(repeat('z', 130) AS BINARY))",
            "json_object('long', repeat('y', 70000), 'n', 70000)",
            "'null'",
        ],
    ),
];

#[test]
fn texts_are_those_of_the_server() {
    let Some(server) = Server::start() else { return };
    let columns = |each: &dyn Fn(usize) -> String| Vec::from_iter((0..TYPES.len()).map(each)).join(", ");
    let row = |id: usize| format!("({id}, {})", columns(&|at| TYPES[at].1.get(id).unwrap_or(&"NULL").to_string()));
    let insert = format!(
        "SET sql_mode = '', time_zone = '+00:00'; INSERT INTO shop.t VALUES {}",
        Vec::from_iter((0..9).map(row)).join(", ")
    );
    server
        .sql(&format!("CREATE TABLE shop.t (id INT PRIMARY KEY, {}); {insert}", columns(&|at| format!("c{at} {}", TYPES[at].0))));

    let table = server.table("t", &format!("id INT, {}", columns(&|at| format!("C{at} STRING"))), "");
    let running = job(&table, "SELECT * FROM t").start().unwrap();
    for change in
        ["DO 0", "UPDATE shop.t SET id = id + 100", "SET binlog_transaction_compression = ON; UPDATE shop.t SET id = -id"]
    {
        await_rows(&running, &server.sql(&format!("SET sql_mode = '', time_zone = '+00:00'; {change}; SELECT * FROM shop.t")));
    }
}

#[test]
fn values_get_their_declared_types() {
    let Some(server) = Server::start() else { return };
    server.sql(
        "CREATE TABLE shop.t (id INT(5) ZEROFILL PRIMARY KEY, flag TINYINT(1), one BIT, bits BIT(12), f FLOAT, b BINARY(3), d DATE,
           a TIMESTAMP(3), c TIMESTAMP(3), e DATETIME);
         SET sql_mode = '', time_zone = '+00:00'; SET @t = '2024-07-01 10:00:00.5';
         INSERT INTO shop.t VALUES (1, 2, 0, 258, 1.2345678, 'a', '0000-00-00', @t, @t, '1960-01-01 12:00:00')",
    );

    let columns = "id STRING, flag BOOLEAN, one BOOLEAN, bits INT, f FLOAT, b BYTES, d DATE, a TIMESTAMP_LTZ(3), c TIMESTAMP(3),
        e TIMESTAMP(0), name STRING METADATA FROM 'table_name'";
    let table = server.table("t", columns, ", 'server-time-zone' = 'Europe/Berlin'");
    let running = job(&table, "SELECT * FROM t").start().unwrap();

    let row = |id| {
        [format!(
            "{id}|true|false|258|1.2345678|610000|NULL|2024-07-01T10:00:00.500Z|2024-07-01T12:00:00.500|1960-01-01T12:00:00|t"
        )]
    };
    await_rows(&running, &row(1));
    server.sql("UPDATE shop.t SET id = 2");
    await_rows(&running, &row(2));
}

#[test]
fn each_character_is_the_one_that_the_server_converts_it_to() {
    let Some(server) = Server::start() else { return };
    let charsets = [
        "latin1", "latin2", "cp1250", "cp1251", "cp1256", "cp1257", "koi8r", "gbk", "gb2312", "gb18030", "big5", "sjis", "cp932",
        "euckr",
    ];
    let each = |text: &dyn Fn(&str) -> String| charsets.map(text).join(", ");

    // A row has all characters with one first byte, but those that the server has no Unicode for.
    let characters = |charset: &str| {
        let text = format!("CONVERT(code USING {charset})");
        let is_known = format!("char_length({text}) = 1 AND hex(CONVERT({text} USING utf32)) NOT IN ('0000003F', '0000FFFD')");
        format!("group_concat(if(hex({text}) = hex(code) AND {is_known}, {text}, NULL) SEPARATOR '')")
    };

    server.sql(&format!(
        "USE shop; SET sql_mode = '', group_concat_max_len = 4096; CREATE TABLE t (id INT PRIMARY KEY, {});
         INSERT INTO t WITH RECURSIVE bytes(n) AS (SELECT 64 UNION ALL SELECT n + 1 FROM bytes WHERE n < 255),
           codes(id, code) AS (
             SELECT 0, char(n) FROM bytes UNION ALL SELECT a.n, char(a.n, b.n) FROM bytes a, bytes b WHERE a.n > 128
             UNION ALL SELECT n, char(n) FROM bytes WHERE n > 128 UNION ALL SELECT n, char(129, 48, n, 48) FROM bytes WHERE n > 128)
         SELECT id, {} FROM codes GROUP BY id",
        each(&|charset| format!("{charset} TEXT CHARACTER SET {charset}")),
        each(&characters),
    ));
    assert_eq!(server.sql("SELECT sum(char_length(big5)) > 13000 FROM shop.t"), ["1"]);

    let table = server.table("t", &format!("id INT, {}", each(&|charset| format!("{charset} STRING"))), "");
    let running = job(&table, "SELECT * FROM t").start().unwrap();
    for change in ["DO 0", "UPDATE shop.t SET id = id + 1000"] {
        await_rows(&running, &server.sql(&format!("{change}; SELECT * FROM shop.t")));
    }
}
