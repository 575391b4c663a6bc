#!/usr/bin/env bash
# ClickHouse's engine (its makers' chdb-core, from PyPI) behind clickhouse.py, which stands in for the server's HTTP port.
#
#   clickhouse.sh start|stop|kill|restart|status|env|log|reset
#   clickhouse.sh sql STATEMENTS
#   clickhouse.sh lint          runs ruff and mypy on the handler, and on the benchmarks of ClickHouse and HTTP
#
#   TIDERACE_CLICKHOUSE_PORT   28123
#
# The users are `default` without a password, and `tiderace` with the password `tiderace`.
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
e2e_init clickhouse
VERSION=26.12.0
PORT=${TIDERACE_CLICKHOUSE_PORT:-28123}
DIST=$E2E_DIST/chdb-core-$VERSION
VERBS='sql|lint'

do_install() { [ -e "$DIST/.complete" ] || e2e_install_once "$DIST" build; }

build() {
  say "installing chdb-core $VERSION"
  python3 -m venv --clear "$DIST"
  # It needs pandas and pyarrow only for results in their formats.
  "$DIST/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --no-deps "chdb-core==$VERSION" >&2
  touch "$DIST/.complete"
}

do_start() {
  need_free "$PORT"
  e2e_spawn "$DIST/bin/python" "$HERE/clickhouse.py" "$E2E_HOST" "$PORT" "$STATE"
  e2e_wait tcp_open "$PORT"
}

do_sql() { curl -sS --fail-with-body --noproxy '*' --data-binary "$1" "http://$E2E_HOST:$PORT/"; }

do_lint() {
  cd "$HERE/../.."
  for script in e2e/services/clickhouse.py engine/connectors/{clickhouse,http}/bench.py; do
    "$HERE/lake-tools.sh" python -m ruff check --quiet --no-cache "$script"
    "$HERE/lake-tools.sh" python -m mypy --strict --ignore-missing-imports --no-site-packages --cache-dir /dev/null "$script"
  done
}

do_env() { echo "export TIDERACE_CLICKHOUSE_URL=http://$E2E_HOST:$PORT"; }

e2e_main "$@"
