"""Checks psycopg against job.sql. A real PostgreSQL is the oracle for values and for the state of a session."""

import os
import socket
import subprocess
import sys
import tempfile
import unittest
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import psycopg
from psycopg import errors

URL = sys.argv.pop(1)

VALUES = {
    "bool": ["t", "off"],
    "int2": ["-32768"],
    "int4": ["2147483647"],
    "int8": ["-9223372036854775808"],
    "float4": ["0.1", "1e6", "0.0001"],
    "float8": ["1e15", "-1.5e-7", "1e300", "NaN", "-Infinity"],
    "numeric": ["0", "0.00", "-12.50", "100000000", "0.00001", "1.5e3", "9" * 38, "0." + "1" * 38],
    "text": ["", "it's ${HOME} \\ é"],
    "bytea": ["\\x00ff"],
    "date": ["0001-01-01", "2024-02-29 +02"],
    "time": ["23:59:59.99999"],
    "timestamp": ["1969-12-31 23:59:59.5", "9999-12-31 00:00:00+02"],
    "timestamptz": ["2024-07-01 12:00:00", "2024-01-01T00:00:00+05:30", "1800-01-01 00:00:00Z"],
    "interval": ["0 days", "1 year 2 mons", "-1 days +100:00:00.5"],
    "text[]": ["{}", '{a, "b c",NULL,"null","","\\"\\\\,"}'],
    "numeric[]": ["{1.50,NULL,-200.25}"],
    "bytea[]": ['{"\\\\x01"}'],
    "timestamptz[]": ['{"2024-01-01 00:00:00+00"}'],
}

SESSION = """
-- only a comment
SET application_name = 'a'
SET application_name = 'b'; SELECT 1 / 0
SHOW application_name
BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY
SHOW TRANSACTION ISOLATION LEVEL
SET LOCAL application_name TO c
SAVEPOINT s
SET application_name = 'd'
SELECT missing
SELECT 1
ROLLBACK TO s
SELECT current_setting('application_name')
DECLARE c NO SCROLL CURSOR FOR SELECT x FROM generate_series(1, 5) AS t(x) ORDER BY x
DECLARE h CURSOR WITH HOLD FOR SELECT count(*), upper('a;b') FROM generate_series(1, 5)
FETCH 0 c
FETCH 2 FROM c
MOVE 0 c
MOVE c
FETCH ALL c
FETCH 0 c
DECLARE d CURSOR FOR SELECT x FROM generate_series(1, 5) AS t(x) ORDER BY x
FETCH 2 d; FETCH 0 d
FETCH d
FETCH c
COMMIT
SHOW application_name
SHOW transaction_isolation
FETCH c
FETCH h
DECLARE c CURSOR FOR SELECT 1
BEGIN; SELECT * FROM missing
COMMIT
SET TIME ZONE 'GMT-02:00'; SELECT '2024-01-01 00:00:00'::timestamptz AS t
SET TIME ZONE -7; SELECT '2024-01-01 00:00:00Z'::timestamptz AS t
SET missing = 1
DEALLOCATE missing
DISCARD ALL
SHOW application_name
SELECT current_user, current_schema, 'pg_catalog.x ${HOME}' AS kept, '\\x01ff'::bytea AS b
SELEC 1
"""

LITERALS = r"""
'{}'::text[], ' { a b , "c,}" ,NULL,"null",N\ULL,"",\"\ ,é} '::text[], '{2,NULL}'::int2[], ('{{1,2},{3,4}}'::int[][])[2][1]
'{1.255}'::numeric(4,2)[], '{"2024-07-01 12:00"}'::timestamptz[], '{"\\x01"}'::bytea[], '{t,f}'::bool[], NULL::text::int[]
'a' = ANY('{a,b}'::text[]), i = ANY('{1,02}'), i = ANY('{1,NULL}'), i <> ALL('{1}'), NULL = ANY('{}'), i <> ALL('{}')
d IN ('1.251', '300'), d NOT IN ('1.251'), d BETWEEN '1.251' AND '3', '1.251' BETWEEN 0.5 AND d, d = ANY('{1.251}')
nullif(d, '1.251'), CASE d WHEN '1.251' THEN 1 END, greatest(d, '1.251'), '1.251' IN (SELECT 1.25), d IN ('1.250')
array_position(ARRAY[d], '1.251'), '1.251' = ANY(ARRAY[d] || d), i BETWEEN '1' AND '10', i IN ('02', '3'), nullif(i, '02')
CAST('\x00 Ff' AS bytea), bytea 'a\000\\', b = '\x00ff', b IN ('a', '\x00ff'), nullif(b, '\x00ff'), b || '\x01'
pg_typeof(i), pg_typeof(d), pg_typeof(ARRAY[b]), pg_typeof('{}'::json), pg_typeof('{}'::json::text)
"""


class Checks(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        home = cls.enterClassContext(tempfile.TemporaryDirectory())
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        script = Path(__file__).parent / "../services/postgres.sh"
        environment = os.environ | {"TIDERACE_E2E_HOME": home, "TIDERACE_PG_PORT": str(port)}
        cls.addClassCleanup(subprocess.run, [script, "stop"], env=environment, check=True)
        subprocess.run([script, "start"], env=environment, check=True, stdout=subprocess.DEVNULL)
        cls.oracle_url = f"postgresql://tiderace:tiderace@127.0.0.1:{port}/tiderace"

    def setUp(self):
        self.ours, self.oracle = (
            self.enterContext(psycopg.connect(url, autocommit=True, options="-c TimeZone=Europe/Berlin"))
            for url in (URL, self.oracle_url)
        )

    def rows(self, sql, *parameters, **options):
        return self.ours.execute(sql, parameters, **options).fetchall()

    def test_values_have_the_same_bytes_in_both_formats(self):
        def echo(connection, oid, values, sent, wanted):
            sql = "SELECT " + ", ".join(f"${n + 1}" for n in range(len(values)))
            result = connection.pgconn.exec_params(sql.encode(), values, [oid] * len(values), [sent] * len(values), wanted)
            self.assertEqual((result.error_message, result.ftype(0)), (b"", oid))
            return [result.get_value(0, n) for n in range(len(values))]

        for name, texts in VALUES.items():
            with self.subTest(name):
                oid = psycopg.postgres.types.get_oid(name)
                written = [text.encode() for text in texts] + [None]
                text, binary = (echo(self.oracle, oid, written, 0, wanted) for wanted in (0, 1))
                self.assertEqual(echo(self.ours, oid, written, 0, 1), binary)
                self.assertEqual(echo(self.ours, oid, binary, 1, 0), text)
                if name not in ("text", "bytea"):
                    cut = self.ours.pgconn.exec_params(b"SELECT $1", [binary[0][:-1]], [oid], [1])
                    self.assertIn(b"TR-2003", cut.error_message)

    def test_a_session_goes_through_the_same_states(self):
        def outcome(connection, sql):
            result = connection.pgconn.exec_(sql.encode())
            columns = [(result.fname(c), [result.get_value(r, c) for r in range(result.ntuples)]) for c in range(result.nfields)]
            state = connection.info.transaction_status, connection.info.parameter_status("application_name")
            return result.status, result.command_status, result.error_field(ord("C")), columns, state

        for sql in SESSION.splitlines():
            with self.subTest(sql):
                self.assertEqual(outcome(self.ours, sql), outcome(self.oracle, sql))

    def test_literals_take_the_type_of_their_place(self):
        def values(connection, columns):
            sql = rf"SELECT {columns} FROM (VALUES (2::int, 1.25, '\x00ff'::bytea)) t (i, d, b)"
            result = connection.execute(sql).pgresult
            return [result.get_value(0, n) for n in range(result.nfields)]

        for columns in LITERALS.strip().splitlines():
            with self.subTest(columns):
                self.assertEqual(values(self.ours, columns), values(self.oracle, columns))
        arrays = [f"'{text}'::text[]" for text in ("a", "{a,}", "{a}b", '{"a"b}', "{a,{b}}")]
        for invalid in (*arrays, "i IN ('2.4')", r"'\x0'::bytea", r"'\400'::bytea"):
            for connection in (self.ours, self.oracle):
                with self.subTest(invalid):
                    self.assertRaises(psycopg.DataError, values, connection, invalid)

    def test_lists_that_the_client_writes_as_text(self):
        sql = "SELECT id FROM items WHERE id = ANY(%s) OR name = ANY(%s) OR id = ANY(%s) ORDER BY 1"
        self.assertEqual(psycopg.ClientCursor(self.ours).execute(sql, [[2], ["item 4", "x"], []]).fetchall(), [(2,), (4,)])

    def test_copy_escapes_alike(self):
        def copied(connection, options):
            query = """SELECT 'a\tb\\\n' AS "x,y", '' AS e, NULL AS n, '"' AS q"""
            with connection.cursor().copy(f"COPY ({query}) TO STDOUT {options}") as copy:
                return b"".join(copy)

        for options in ("", "WITH (FORMAT csv, HEADER)"):
            self.assertEqual(copied(self.ours, options), copied(self.oracle, options))

    def test_types_that_postgresql_lacks(self):
        times = date(2024, 2, 29), datetime.fromisoformat("2024-02-29 12:00:00.5"), datetime(2024, 2, 29, 12, tzinfo=UTC)
        expected = (1, 2**64 - 1, *times, [1, None], [[1], [1, 1]], {"a": 1}, {"x": 1}, [1], timedelta(0))
        for binary in (False, True):
            self.assertEqual(self.rows("SELECT *, clock - clock FROM kinds", binary=binary), [expected])

    def test_parameters_are_inferred_and_never_rounded(self):
        for price, expected in [("0.25", [(1,)]), ("0.251", []), (Decimal("0.50"), [(2,)]), (Decimal("1e20"), []), (None, [])]:
            self.assertEqual(self.rows("SELECT id FROM items WHERE price = %s", price, prepare=True), expected)
        self.assertEqual(self.rows("SELECT id FROM items WHERE id = %s", Decimal("1.4")), [])
        self.assertEqual(self.rows("SELECT id FROM items WHERE id = ANY(%s) ORDER BY 1 LIMIT %s", [9, 7, 8], 2), [(7,), (8,)])
        self.assertEqual(self.rows("SELECT id FROM items WHERE name = ANY(%s)", ["item 4", "x"]), [(4,)])

    def test_prepared_statements_follow_the_settings(self):
        for zone, hour in [("UTC", 12), ("Asia/Tokyo", 21)]:
            self.ours.execute(f"SET TIME ZONE '{zone}'")
            self.assertEqual(self.rows("SELECT extract(hour FROM instant) FROM kinds", prepare=True), [(hour,)])
            self.assertEqual(self.rows("SELECT setting FROM pg_settings WHERE name = 'TimeZone'", prepare=True), [(zone,)])

    def test_a_named_cursor_in_an_implicit_transaction(self):
        self.ours.autocommit = False
        with self.ours.cursor("c", binary=True) as cursor:
            cursor.execute("SELECT id FROM items WHERE id > %s ORDER BY id", [10])
            self.assertEqual([row[0] for row in cursor], list(range(11, 3001)))

    def test_a_subscription_streams_until_it_is_canceled(self):
        changes = self.ours.cursor().stream("SUBSCRIBE kinds")
        self.assertEqual(next(changes)[1:3], (1, 1))
        self.ours.cancel_safe()
        self.assertRaisesRegex(errors.QueryCanceled, "TR-6004", next, changes)
        with self.assertRaises(errors.QueryCanceled), self.ours.cursor().copy("COPY (SUBSCRIBE kinds) TO STDOUT") as copy:
            self.assertEqual(copy.read_row()[1:3], ("1", "1"))
            self.ours.cancel()
            copy.read_row()

    def test_a_binary_copy_has_the_same_messages(self):
        def messages(connection, count):
            columns = "n::int8, nullif('é' || n::text, 'é2'), 1.25::numeric(5, 2)"
            query = f"SELECT {columns} FROM generate_series(1, 2000) g (n) WHERE n <= {count} ORDER BY 1"
            with connection.cursor().copy(f"COPY ({query}) TO STDOUT (FORMAT binary)") as copy:
                return [bytes(message) for message in copy]

        for count in (0, 2000):
            self.assertEqual(messages(self.ours, count), messages(self.oracle, count))

    def test_pools_can_set_up_and_reset_a_session(self):
        def outcome(connection, sql):
            tag = connection.execute(sql).statusmessage
            return tag, connection.execute("SELECT '2027-01-01 00:00:00Z'::timestamptz::text").fetchone()

        zones = [f"SET TIME ZONE INTERVAL '{offset}' HOUR TO MINUTE" for offset in ("+05:30", "-08:00", "00:00")]
        resets = ["SELECT pg_advisory_unlock_all()", "UNLISTEN *", "DISCARD TEMP", "SET SESSION AUTHORIZATION DEFAULT"]
        for sql in zones + resets:
            self.assertEqual(outcome(self.ours, sql), outcome(self.oracle, sql), sql)

    def test_the_catalog_and_usual_functions(self):
        def outcome(connection, sql, is_binary):
            cursor = connection.execute(sql, binary=is_binary)
            return [(column.name, column.type_code) for column in cursor.description], cursor.fetchall()

        self.oracle.execute("""CREATE MATERIALIZED VIEW items AS
            SELECT id, 'item ' || id AS name, (id * 0.25)::numeric(10, 2) AS price FROM generate_series(1, 3000::int8) id;
            CREATE INDEX items_by_name ON items (name, price)""")
        self.addCleanup(self.oracle.execute, "DROP MATERIALIZED VIEW items")
        for sql in (Path(__file__).parent / "like_postgresql.sql").read_text().splitlines()[1:]:
            with self.subTest(sql):
                for is_binary in (False, True):
                    self.assertEqual(outcome(self.ours, sql, is_binary), outcome(self.oracle, sql, is_binary))

    def test_tools_that_add_up_lists_find_each_view_and_column_once(self):
        views = ["Kinds", "items", "totals"]
        ordinary, materialized = "SELECT viewname FROM pg_views", "SELECT matviewname FROM pg_matviews"
        for sql in (ordinary, materialized, f"{ordinary} UNION ALL {materialized}"):
            self.assertEqual(sorted(name for (name,) in self.rows(sql)), views, sql)
        columns = """SELECT column_name FROM information_schema.columns WHERE table_name = 'totals' UNION ALL
            SELECT attname FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE relname = 'totals' AND relkind = 'm'"""
        self.assertEqual(self.rows(columns), [("customer",), ("total",)])
        self.ours.execute("SET tiderace.pg_matviews = off")
        self.assertEqual((self.rows(materialized), len(self.rows(f"{ordinary} UNION ALL {materialized}"))), ([], 3))

    def test_another_connection_finds_and_cancels_a_statement(self):
        other = self.enterContext(psycopg.connect(URL, autocommit=True, application_name="report"))
        changes = other.cursor().stream("SUBSCRIBE kinds")
        next(changes)
        its_row = "FROM pg_stat_activity WHERE application_name = 'report' AND now() - query_start < interval '1 hour'"
        self.assertEqual(self.rows(f"SELECT pid, state, query {its_row}"), [(other.info.backend_pid, "active", "SUBSCRIBE kinds")])
        for unsafe in (f"SELECT pg_cancel_backend(pid) {its_row} LIMIT 0", f"SELECT pid {its_row} AND pg_cancel_backend(pid)"):
            self.assertRaises(errors.FeatureNotSupported, self.rows, unsafe)
        self.assertEqual(self.rows(f"SELECT pg_cancel_backend(pid) {its_row}"), [(True,)])
        self.assertRaises(errors.QueryCanceled, next, changes)

    def test_a_transaction_has_one_number(self):
        with self.ours.transaction():
            first = self.rows("SELECT txid_current()")
            self.assertEqual(self.rows("SELECT txid_current() WHERE pg_postmaster_start_time() < now()"), first)
        self.assertGreater(self.rows("SELECT txid_current()"), first)

    def test_a_json_column_is_jsonb_as_django_needs(self):
        for binary in (False, True):
            cursor = self.ours.execute("SELECT document, document -> 0 FROM kinds", binary=binary)
            self.assertEqual(([column.type_display for column in cursor.description], cursor.fetchall()), (["jsonb"] * 2, [([1], 1)]))

    def test_json_parameters_stay_json(self):
        document = psycopg.types.json.Jsonb({"b": [1]})
        self.assertEqual(self.rows("SELECT json_build_array(%s), %s -> %s", document, document, "b"), [([{"b": [1]}], [1])])
        self.assertEqual(self.rows("SELECT json_build_object('a', 1) || %s", document), [({"a": 1, "b": [1]},)])
        self.assertEqual(self.rows("SELECT to_json(1) || %s", " m"), [("1 m",)])

    def test_buckets_of_huge_numbers_do_not_overflow(self):
        self.assertEqual(self.rows("SELECT width_bucket(6e307::float8, 0, 1e308::float8, 4)"), [(3,)])

    def test_a_row_holds_json_as_text(self):
        self.assertEqual(self.rows("SELECT named_struct('j', to_json(id)) FROM items WHERE id = 1"), [({"j": "1"},)])

    def test_a_whole_row_beside_columns_with_equal_names(self):
        tables = "(SELECT id FROM items WHERE id < 3) a LEFT JOIN (SELECT id FROM items) b ON b.id = a.id - 1"
        self.assertEqual(self.rows(f"SELECT *, to_json(b) FROM {tables} ORDER BY 1"), [(1, None, None), (2, 1, {"id": 1})])

    def test_a_subquery_keeps_the_names_that_a_query_uses(self):
        self.assertEqual(self.rows('SELECT "count(*)" FROM (SELECT count(*) FROM items) t'), [(3000,)])
        self.assertEqual(self.rows("SELECT abs FROM (SELECT abs(-id), 7 AS abs FROM items WHERE id = 1) t"), [(7,)])

    def test_series_and_arrays_take_parameters(self):
        days = [datetime(2024, 1, day) for day in (1, 2)]
        self.assertEqual(self.rows("SELECT * FROM generate_series(%s, %s, %s)", *days, timedelta(1)), [(day,) for day in days])
        self.assertEqual(self.rows("SELECT * FROM generate_series(%s, %s)", 1, "2"), [(1,), (2,)])
        self.assertEqual(self.rows("SELECT ARRAY[1, 2] && %s AS a, ARRAY['a'] @> %s AS b", "{2,3}", "{b}"), [(True, False)])

    def test_what_json_cannot_do_is_refused(self):
        for sql in [
            "SELECT row_to_json(t) FROM (SELECT a.id, b.id FROM items a JOIN items b ON b.id = a.id + 1) t",
            "SELECT jsonb_agg(DISTINCT to_jsonb(id) ORDER BY to_jsonb(id)) FROM items",
            "SELECT id FROM (SELECT id, to_jsonb(id) AS j FROM items) t ORDER BY (j, id)",
            "SELECT to_json(r) FROM (SELECT ROW(id, to_jsonb(id)) AS r FROM items) t",
            "SELECT DISTINCT ROW(id, to_jsonb(id)) FROM items",
            "SELECT array_agg(id ORDER BY ROW(to_jsonb(id), id)) FROM items",
            "SELECT id FROM (SELECT id, ROW(to_jsonb(id), id) AS r FROM items) t WHERE r < r",
            "SELECT rank() OVER (ORDER BY ROW(to_jsonb(id), id)) FROM items",
            "SELECT count(*) OVER (PARTITION BY ROW(to_jsonb(id), id)) FROM items",
            "SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY to_jsonb(id)) FROM items",
        ]:
            self.assertRaisesRegex(psycopg.Error, "distinct names|JSON", self.rows, sql)

    def test_parameters_without_types(self):
        self.assertEqual(self.rows("SELECT substr('abcd', %s, %s), %s * interval '1 day'", "2", "2", "3"), [("bc", timedelta(3))])

    def test_intervals_as_rails_asks_for_them(self):
        for text in [*VALUES["interval"], "-00:00:00.25", "-14 mons 3 days -01:02:03"]:
            results = []
            for connection in (self.ours, self.oracle):
                connection.execute("SET intervalstyle = iso_8601")
                results.append(connection.pgconn.exec_params(b"SELECT $1", [text.encode()], [1186]).get_value(0, 0))
            self.assertEqual(*results)

    def test_postgres_fdw(self):
        job = self.ours.info
        with self.oracle.transaction(force_rollback=True):
            self.oracle.execute(f"""CREATE EXTENSION postgres_fdw; CREATE SCHEMA job;
                CREATE SERVER job FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{job.port}', dbname 'job');
                CREATE USER MAPPING FOR PUBLIC SERVER job OPTIONS (user '{job.user}', password '{job.password}');
                IMPORT FOREIGN SCHEMA public FROM SERVER job INTO job""")
            self.assertEqual(self.oracle.execute("SELECT name FROM job.items WHERE id = 2").fetchall(), [("item 2",)])

    def test_a_subscription_takes_parameters(self):
        self.ours.autocommit = False
        with self.ours.cursor("c") as cursor:
            cursor.execute("SUBSCRIBE items WHERE id = ANY(%s) AND name <> %s", [[5, 7, 9], "item 7"])
            self.assertEqual([cursor.fetchone()[2] for _ in range(2)], [5, 9])

    def test_an_error_points_at_its_place(self):
        sql = "SELECT 'é';\nSELECT 'é', missing FROM items"
        with self.assertRaises(errors.UndefinedColumn) as caught:
            self.ours.execute(sql)
        self.assertEqual(caught.exception.diag.statement_position, str(sql.index("missing") + 1))

    def test_logins(self):
        psycopg.connect(URL, max_protocol_version="latest").close()
        for wrong in ("password", "user", "dbname"):
            self.assertRaisesRegex(psycopg.OperationalError, "TR-6000", psycopg.connect, URL, **{wrong: "wrong"})


unittest.main()
