"""Superset makes a dataset from a view of job.sql, and gets the rows of a chart. Its own database goes to $SUPERSET_HOME."""

import sys

from flask_migrate import upgrade
from superset.app import create_app

app = create_app()
app.config["WTF_CSRF_ENABLED"] = False
with app.app_context():
    upgrade()
    users = app.appbuilder.sm
    app.appbuilder.add_permissions(update_perms=True)
    users.sync_role_definitions()
    users.add_user("admin", "A", "A", "admin@example.org", users.find_role("Admin"), "admin")
client, headers = app.test_client(), {}


def call(path, body=None):
    response = client.open(f"/api/v1/{path}", method="POST" if body else "GET", json=body, headers=headers)
    assert response.status_code < 300, (path, response.text)
    return response.json


token = call("security/login", {"username": "admin", "password": "admin", "provider": "db"})["access_token"]
headers["Authorization"] = f"Bearer {token}"
database = call("database/", {"database_name": "job", "sqlalchemy_uri": sys.argv[1]})["id"]
tables = call(f"database/{database}/tables/?q=(schema_name:public)")["result"]
assert "items" in [table["value"] for table in tables], tables
dataset = call("dataset/", {"database": database, "schema": "public", "table_name": "items"})["id"]
thousand = {"expressionType": "SQL", "sqlExpression": "id / 1000", "label": "thousand"}
query = {"columns": [thousand], "metrics": ["count"], "orderby": [["count", True]]}
[chart] = call("chart/data", {"datasource": {"id": dataset, "type": "table"}, "queries": [query]})["result"]
assert [row["count"] for row in chart["data"]] == [1, 999, 1000, 1000], chart
