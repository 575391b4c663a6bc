import java.math.BigDecimal;
import java.net.URI;
import java.sql.Connection;
import java.sql.Date;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Timestamp;
import java.time.Instant;
import java.util.StringJoiner;

/** Checks the JDBC driver against job.sql. */
public class JdbcChecks {
  public static void main(String[] arguments) throws SQLException {
    var url = URI.create(arguments[0]);
    var login = url.getUserInfo().split(":");
    var address = "jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath();
    try (var connection = DriverManager.getConnection(address, login[0], login[1])) {
      expect(true, connection.isValid(0));
      parameters(connection);
      metadata(connection);
      fetchSizes(connection);
    }
  }

  /** The driver changes to a named statement and binary results after five executions. */
  static void parameters(Connection connection) throws SQLException {
    var lookup = connection.prepareStatement("SELECT * FROM items WHERE id = ?");
    for (int id = 1; id <= 8; id++) {
      lookup.setInt(1, id);
      expect(id + "|item " + id + "|" + BigDecimal.valueOf(25 * id, 2), rows(lookup.executeQuery(), "id", "name", "price"));
    }
    var times = connection.prepareStatement("SELECT * FROM kinds WHERE birthday = ? AND clock = ? AND instant = ? AND tiny < ?");
    times.setDate(1, Date.valueOf("2024-02-29"));
    times.setTimestamp(2, Timestamp.valueOf("2024-02-29 12:00:00.5"));
    times.setTimestamp(3, Timestamp.from(Instant.parse("2024-02-29T12:00:00Z")));
    times.setBigDecimal(4, new BigDecimal("1.1"));
    expect("2024-02-29 17:30:00+05:30|{1,NULL}", rows(times.executeQuery(), "instant", "list"));
    var interval = connection.createStatement().executeQuery("SELECT INTERVAL '1' DAY");
    interval.next();
    expect("PGInterval", interval.getObject(1).getClass().getSimpleName());
  }

  static void metadata(Connection connection) throws SQLException {
    var metadata = connection.getMetaData();
    expect("job", rows(metadata.getCatalogs(), "TABLE_CAT"));
    expect("information_schema pg_catalog public", rows(metadata.getSchemas(), "TABLE_SCHEM"));
    expect("Kinds items totals",
        rows(metadata.getTables("job", "public", "%", new String[] {"TABLE", "VIEW"}), "TABLE_NAME"));
    expect("Kinds items totals",
        rows(metadata.getTables("job", "public", "%", new String[] {"MATERIALIZED VIEW"}), "TABLE_NAME"));
    expect("id|int8|0 name|text|0 price|numeric|2",
        rows(metadata.getColumns(null, null, "items", "%"), "COLUMN_NAME", "TYPE_NAME", "DECIMAL_DIGITS"));
    expect("id|1", rows(metadata.getPrimaryKeys(null, null, "items"), "COLUMN_NAME", "KEY_SEQ"));
    expect("items_pkey|id items_by_name|name items_by_name|price",
        rows(metadata.getIndexInfo(null, null, "items", false, true), "INDEX_NAME", "COLUMN_NAME"));
    expect("", rows(metadata.getImportedKeys(null, null, "items"), "FK_NAME"));
    expect(true, rows(metadata.getTypeInfo(), "TYPE_NAME").contains("timestamptz"));
  }

  static void fetchSizes(Connection connection) throws SQLException {
    connection.setTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
    expect(Connection.TRANSACTION_REPEATABLE_READ, connection.getTransactionIsolation());
    connection.setReadOnly(true);
    connection.setAutoCommit(false);
    var statement = connection.createStatement();
    statement.setFetchSize(700);
    for (var sql : new String[] {"SELECT id FROM items ORDER BY id", "SUBSCRIBE items"}) {
      try (var result = statement.executeQuery(sql)) {
        for (int id = 1; id <= 3000; id++) {
          expect(true, result.next());
          expect(id, result.getInt("id"));
        }
        expect(false, sql.startsWith("SELECT") && result.next());
      }
      connection.commit();
    }
  }

  static String rows(ResultSet result, String... columns) throws SQLException {
    var rows = new StringJoiner(" ");
    while (result.next()) {
      var row = new StringJoiner("|");
      for (var column : columns) {
        row.add(result.getString(column));
      }
      rows.add(row.toString());
    }
    return rows.toString();
  }

  static void expect(Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }
}
