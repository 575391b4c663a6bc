//! The declarations of listed tables run as they are, and lose nothing.

use tiderace_engine::connect::{Connectors, Options};
use tiderace_engine::infer::{FoundTable, declare, list};
use tiderace_engine::plan::Planner;

use crate::job;
use crate::running::await_rows;
use crate::server::Server;

/// A type of MySQL, its declaration, a value, and how that is shown.
const TYPES: &[[&str; 4]] = &[
    ["TINYINT(1) NOT NULL", "TINYINT NOT NULL", "2", "2"],
    ["TINYINT UNSIGNED", "SMALLINT", "255", "255"],
    ["SMALLINT UNSIGNED", "INT", "65535", "65535"],
    ["INT UNSIGNED", "BIGINT", "4294967295", "4294967295"],
    ["BIGINT UNSIGNED", "DECIMAL(20, 0)", "18446744073709551615", "18446744073709551615"],
    ["BIT", "BOOLEAN", "1", "true"],
    ["BIT(12)", "BIGINT", "258", "258"],
    ["BIT(64)", "DECIMAL(20, 0)", "18446744073709551615", "18446744073709551615"],
    ["DECIMAL(5, 2)", "DECIMAL(5, 2)", "-1.25", "-1.25"],
    ["DECIMAL(40, 1)", "STRING", "0.5", "0.5"],
    ["FLOAT", "REAL", "1.2345678", "1.2345678"],
    ["YEAR", "SMALLINT", "2155", "2155"],
    ["DATE", "DATE", "'2024-02-29'", "2024-02-29"],
    ["TIME(1)", "STRING", "'-838:59:58.9'", "-838:59:58.9"],
    ["DATETIME(6)", "TIMESTAMP(6)", "'1960-01-01 12:00:00.000001'", "1960-01-01T12:00:00.000001"],
    ["TIMESTAMP NULL", "TIMESTAMP_LTZ(0)", "'2024-07-01 10:00:00'", "2024-07-01T10:00:00Z"],
    ["ENUM('a', 'unsigned')", "STRING", "'a'", "a"],
    ["JSON", "STRING", "'[1]'", "[1]"],
    ["VARCHAR(5) CHARACTER SET latin1", "STRING", "'é'", "é"],
    ["VARBINARY(3)", "BYTES", "x'00ff'", "00ff"],
];

/// Creates `shop`.`All types` with one row, and other tables.
fn filled() -> Option<Server> {
    let server = Server::start()?;
    let columns = String::from_iter(TYPES.iter().enumerate().map(|(at, [kind, ..])| format!(", c{at} {kind}")));
    let values = String::from_iter(TYPES.iter().map(|[_, _, value, _]| format!(", {value}")));
    server.sql(&format!(
        "USE shop; SET time_zone = '+00:00'; CREATE TABLE `All types` (a INT, `order` INT {columns}, PRIMARY KEY (`order`, a));
         INSERT INTO `All types` VALUES (1, 2 {values}); CREATE VIEW v AS SELECT 1; CREATE TABLE tiderace_commits (a INT);
         CREATE TABLE odd (a INT, b TEXT CHARACTER SET swe7) ENGINE = MyISAM; CREATE TABLE copy LIKE `All types`"
    ));

    Some(server)
}

fn declared(options: &[(&str, &str)]) -> Result<Vec<FoundTable>, String> {
    let mut options = options.iter().fold(Options::default(), |all, (key, value)| all.with(key, value));
    options = options.with("username", "reader").with("password", "secret");
    options.set_connectors(&tiderace_mysql::register(Connectors::default()));
    let tables = list(&options).map_err(|error| error.message)?;
    Ok(tables.iter().map(|table| declare(&table.name, table.description.clone(), &table.options_with(&options))).collect())
}

fn the_row() -> [String; 1] {
    [format!("1|2|{}", Vec::from_iter(TYPES.iter().map(|[.., shown]| *shown)).join("|"))]
}

#[test]
fn the_tables_of_a_database_are_captured_as_declared() {
    let Some(server) = filled() else { return };
    let port = server.port.to_string();
    let of = |more: &[_]| declared(&[&[("connector", "mysql-cdc"), ("hostname", "127.0.0.1"), ("port", &*port)], more].concat());
    let [all_types, _copy, odd] = &of(&[("database-name", "shop")]).unwrap()[..] else { panic!("not three tables") };

    let sql = all_types.script("t");
    let columns = String::from_iter(TYPES.iter().enumerate().map(|(at, [_, kind, ..])| format!("  c{at} {kind},\n")));
    assert!(sql.contains(&format!("{columns}  PRIMARY KEY (\"order\", a) NOT ENFORCED")), "{sql}");
    await_rows(&job(&sql, "SELECT * FROM t").start().unwrap(), &the_row());

    let notes = odd.notes().join("\n");
    assert!(["InnoDB", "primary key", "unsupported types: b"].iter().all(|text| notes.contains(text)), "{notes}");
    assert_eq!(of(&[("database-name", "shop"), ("table-name", "copy")]).unwrap().len(), 1);
    assert!(of(&[("database-name", "shop"), ("table-name", "none")]).unwrap_err().contains("no table shop.none"));
    assert!(of(&[("database-name", "none")]).unwrap_err().contains("'none'"));
}

#[test]
fn a_row_is_copied_between_the_tables_of_a_catalog() {
    let Some(server) = filled() else { return };
    server.sql("GRANT INSERT, UPDATE, DELETE, CREATE ON shop.* TO reader");

    let catalog = format!(
        "CREATE CATALOG my WITH ('type' = 'jdbc', 'base-url' = 'jdbc:mysql://127.0.0.1:{}', 'default-database' = 'shop',
           'username' = 'reader', 'password' = 'secret');",
        server.port
    );

    let planner = Planner::new().connectors(tiderace_mysql::register(Connectors::default()));
    let tables = planner.describe_tables(&catalog, "my.shop").unwrap();
    let sql = String::from_iter(tables.iter().map(|(name, table)| table.create_qualified(name) + ";"));
    assert!(tables.len() == 3 && !sql.contains("WITH"), "{sql}");
    assert_eq!(planner.describe_tables(&catalog, "my.shop.v").unwrap().len(), 1);

    let copy = format!(r#"{catalog} {sql} INSERT INTO my.shop.copy SELECT * FROM my.shop."All types";"#);
    job(&copy, "SELECT 1 AS one").start().unwrap().wait().unwrap();
    let checksums = server.sql("USE shop; CHECKSUM TABLE `All types`, copy");
    assert_eq!(checksums[0].replace("All types", "copy"), checksums[1]);
}
