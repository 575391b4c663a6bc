"""Checks the Flight SQL driver of ADBC against job.sql."""

import sys
import unittest
from datetime import datetime
from decimal import Decimal
from urllib.parse import urlsplit

import pandas
import polars
import pyarrow.flight
from adbc_driver_flightsql import dbapi

URL = urlsplit(sys.argv.pop(1))
ADDRESS = f"grpc://{URL.hostname}:{URL.port}"


def connect(password=URL.password, **headers):
    options = {f"adbc.flight.sql.rpc.call_header.tiderace-{name}": value for name, value in headers.items()}
    return dbapi.connect(ADDRESS, db_kwargs={"username": URL.username, "password": password} | options, autocommit=True)


class Checks(unittest.TestCase):
    def setUp(self):
        self.connection = self.enterContext(connect())
        self.cursor = self.enterContext(self.connection.cursor())

    def rows(self, sql, *parameters):
        return self.cursor.execute(sql, parameters or None).fetchall()

    def test_data_frames(self):
        self.assertEqual(polars.read_database("TABLE items", self.connection)["id"].sum(), 3000 * 3001 // 2)
        self.assertEqual(pandas.read_sql("SELECT count(*) FROM items", self.connection)["count"][0], 3000)
        self.assertEqual(list(pandas.read_sql("totals", self.connection).columns), ["customer", "total"])

    def test_a_large_batch_arrives_in_parts(self):
        options = {"username": URL.username, "password": URL.password, "adbc.flight.sql.client_option.with_max_msg_size": str(4 << 20)}
        with dbapi.connect(ADDRESS, db_kwargs=options, autocommit=True) as connection, connection.cursor() as cursor:
            rows = cursor.execute("SELECT n, repeat('x', 20000) || n FROM generate_series(1, 230) g (n)").fetchall()
        self.assertEqual([(n, text[20000:]) for n, text in rows], [(n, str(n)) for n in range(1, 231)])

    def test_types_and_parameters(self):
        self.assertEqual(self.rows("SELECT huge, lists, pairs, point FROM kinds"), [(2**64 - 1, [[1], [1, 1]], [("a", 1)], {"x": 1})])
        for key in (2, 3):
            self.assertEqual(self.rows("SELECT price FROM items WHERE id = $1", key), [(Decimal(key) / 4,)])
        self.assertEqual(self.rows("SELECT id FROM items WHERE id = $1", 2.5), [])
        self.assertEqual(self.rows("SELECT 1 FROM kinds WHERE birthday >= $1", datetime.fromisoformat("2024-02-29T10")), [])
        self.assertEqual(self.rows("SELECT id FROM items WHERE id = ANY($1) AND name <> $2", [1, 2], "item 1"), [(2,)])

    def test_question_marks_are_parameters(self):
        self.assertEqual(self.rows("SELECT id FROM items WHERE id>=? AND name LIKE ?||'%' ORDER BY 1 LIMIT ?", 3, "item 2", 1), [(20,)])
        self.assertEqual(self.rows("SELECT jsonb_build_object('?', tiny) ? ? FROM kinds", "?"), [(True,)])

    def test_times_are_declared_in_the_unit_that_jdbc_sends(self):
        for parameter, unit in [("?", "ms"), ("$1", "us")]:
            self.assertEqual(self.cursor.adbc_prepare(f"SELECT 1 FROM kinds WHERE clock = {parameter}").types, [pyarrow.timestamp(unit)])
        clock = pyarrow.array([datetime.fromisoformat("2024-02-29T12:00:00.5")], pyarrow.timestamp("ms"))
        self.assertEqual(self.cursor.execute("SELECT 1 FROM kinds WHERE clock = ?", pyarrow.record_batch([clock], ["0"])).fetchall(), [(1,)])

    def test_the_server_describes_itself(self):
        self.assertEqual(self.connection.adbc_get_info()["vendor_name"], "Tiderace")

    def test_listings(self):
        [catalog] = self.connection.adbc_get_objects().read_all().to_pylist()
        tables = catalog["catalog_db_schemas"][0]["db_schema_tables"]
        self.assertEqual([(table["table_name"], len(table["table_columns"])) for table in tables], [("Kinds", 10), ("items", 3), ("totals", 2)])
        self.assertEqual(self.connection.adbc_get_table_schema("totals").names, ["customer", "total"])
        self.assertEqual(self.connection.adbc_get_table_types(), ["VIEW"])

    def test_a_subscription_and_settings(self):
        with connect(read="committed") as connection, connection.cursor() as cursor:
            cursor.execute("SUBSCRIBE items WHERE id = 7 WITH (PROGRESS)")
            self.assertEqual(cursor.fetchone()[4], 7)
            self.assertIsNotNone(cursor.fetchone()[3])
            cursor.adbc_cancel()

    def test_refusals_have_codes(self):
        self.assertRaisesRegex(dbapi.Error, "TR-6000", connect, "wrong")
        for sql, code in [("DELETE FROM items", 6002), ("SELECT 1 / (id - 2999) FROM items", 2002), (" " * (2 << 20), 6003)]:
            self.assertRaisesRegex(Exception, f"TR-{code}", self.rows, sql)
        with pyarrow.flight.connect(ADDRESS) as client:
            self.assertRaisesRegex(pyarrow.ArrowException, "TR-6000", client.do_get, pyarrow.flight.Ticket(b""))
            login = pyarrow.flight.FlightCallOptions(headers=[client.authenticate_basic_token(URL.username, URL.password)])
            self.assertRaisesRegex(pyarrow.ArrowException, "invalid Flight SQL", client.do_get, pyarrow.flight.Ticket(b"\xff"), login)


unittest.main()
