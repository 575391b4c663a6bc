#!/usr/bin/env bash
# Real PostgreSQL clients, for the tests of serving. The checks are in e2e/clients.
#
#   sql-clients.sh install CLIENT…
#   sql-clients.sh psql ARGUMENT…
#   sql-clients.sh psycopg|jdbc|pgx URL   runs that driver's checks against e2e/clients/job.sql
#   sql-clients.sh libraries|flight|node URL   the same for Python's libraries, ADBC's Flight SQL, and Node's libraries
#   sql-clients.sh superset URL FOLDER
#   sql-clients.sh python ARGUMENT…       a Python that has these libraries
#   sql-clients.sh lint
#
# A client whose language isn't installed exits with 77, so its test skips. In CI that is a failure.
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
SERVICE=sql-clients
CHECKS=$HERE/../clients
PSYCOPG=3.3.11
JDBC=42.7.15
# connectorx has no build for Python 3.15, which is why .python-version names 3.14.
LIBRARIES=(adbc-driver-flightsql==1.13.0 adbc-driver-postgresql==1.13.0 asyncpg==0.32.0 connectorx==0.4.6
  pandas==3.1.2 polars==2.2.0 "psycopg[binary]==$PSYCOPG" psycopg2-binary==2.9.13 pyarrow==27.0.0 sqlalchemy==2.1.11)
SUPERSET=(apache-superset==6.1.0 cachetools flask-caching==2.3.1 psycopg2-binary==2.9.13 rich)
NODE=(kysely@0.29.10 pg@8.23.1 sequelize@6.37.8 typeorm@1.1.4)
PATH=$PATH:/usr/local/go/bin

# available CLIENT
available() {
  case $1 in
    psql) command -v psql ;;
    node) command -v npm ;;
    psycopg | python | superset) command -v psql && python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 14))' ;;
    jdbc) command -v javac && command -v mvn ;;
    pgx) command -v go ;;
  esac >/dev/null 2>&1 && return
  "$HERE/../../.ci/skip" "cannot test $1: the clients need PostgreSQL, Python 3.14 with venv, a JDK with Maven, Node and Go" || exit 1
  return 1
}

# install CLIENT: sets DIST, whose name changes with what it is built from.
install() {
  local key
  case $1 in
    psql) return ;;
    psycopg) key=$PSYCOPG ;;
    python) key=$(cksum <<<"${LIBRARIES[*]}") ;;
    superset) key=$(cksum <<<"${SUPERSET[*]}") ;;
    node) key=$(cksum <<<"${NODE[*]}") ;;
    jdbc) key=$JDBC-$(cksum <"$CHECKS/JdbcChecks.java") ;;
    pgx) key=$(cat "$CHECKS"/pgx/* | cksum) ;;
  esac
  DIST=$E2E_DIST/$1-${key%% *}
  e2e_install_once "$DIST" build "$1" >&2
}

pip_install() {
  python3 -m venv --clear "$DIST"
  "$DIST/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@"
}

build() {
  say "installing $1"
  mkdir -p "$DIST"
  case $1 in
    psycopg) pip_install "psycopg[binary]==$PSYCOPG" ;;
    python) pip_install "${LIBRARIES[@]}" ;;
    superset) pip_install "${SUPERSET[@]}" ;;
    node) npm install --silent --ignore-scripts --no-audit --prefix "$DIST" "${NODE[@]}" ;;
    jdbc)
      (cd "$DIST" && mvn -B -q -ntp dependency:copy "-Dartifact=org.postgresql:postgresql:$JDBC" -DoutputDirectory=.)
      javac -Xlint:all -Werror -d "$DIST" "$CHECKS/JdbcChecks.java" ;;
    # Without optimization it builds faster.
    pgx) (cd "$CHECKS/pgx" && CGO_ENABLED=0 go build -buildvcs=false -gcflags='all=-N -l' -o "$DIST/checks") ;;
  esac
  touch "$DIST/.complete"
}

case ${1:-} in
  libraries) exec "$0" python "$CHECKS/library_checks.py" "${@:2}" ;;
  flight) exec "$0" python "$CHECKS/flight_checks.py" "${@:2}" ;;
  psql | psycopg | jdbc | pgx | python | node | superset)
    available "$1" || exit 77
    install "$1" ;;&
  psql) exec psql -X "${@:2}" ;;
  psycopg) exec "$DIST/bin/python" -B "$CHECKS/psycopg_checks.py" "${@:2}" ;;
  jdbc) exec java -XX:TieredStopAtLevel=1 -Duser.timezone=GMT+05:30 -cp "$DIST:$DIST/*" JdbcChecks "$2" ;;
  python) exec "$DIST/bin/python" "${@:2}" ;;
  superset)
    export SUPERSET_HOME=$3 SUPERSET_SECRET_KEY=only-for-this-check
    exec "$DIST/bin/python" "$CHECKS/superset_checks.py" "$2" >&2 ;;
  node) NODE_PATH=$DIST/node_modules exec node "$CHECKS/node_checks.cjs" "$2" >&2 ;;
  pgx) exec "$DIST/checks" "$2" ;;
  install) for client in "${@:2}"; do if available "$client"; then install "$client"; fi; done ;;
  lint)
    "$HERE/lake-tools.sh" python -m ruff check --quiet --no-cache "$CHECKS" || [ $? = 77 ]
    if available pgx; then diff "$CHECKS/pgx/main.go" <(gofmt "$CHECKS/pgx/main.go"); fi ;;
  *) die "usage: ${0##*/} install CLIENT…|lint|psql|python ARGUMENT…|CLIENT URL" ;;
esac
