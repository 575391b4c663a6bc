#!/usr/bin/env bash
# MySQL from conda-forge on loopback, set up for change data capture.
#
#   mysql.sh install|start|stop|kill|restart|status|env|log|reset
#   mysql.sh start --read-only        passes further arguments to mysqld
#   mysql.sh sql [OPTION…]            runs the statements of its input as root
#   mysql.sh available                fails if there is no micromamba
#
#   TIDERACE_MYSQL_PORT      23306, which is also the server's id
#   TIDERACE_MYSQL_VERSION   8.4; mariadb starts Debian's MariaDB without users, which is enough to be refused
. "$(dirname "$(readlink -f "$0")")/_lib.sh"
e2e_init mysql
E2E_HOST=127.0.0.1
PORT=${TIDERACE_MYSQL_PORT:-23306}
VERSION=${TIDERACE_MYSQL_VERSION:-8.4}
CONDA=$E2E_DIST/mysql-$VERSION
VERBS="available sql"
SMALL=(--no-defaults --user="$(id -un)" --innodb-redo-log-capacity=32M --performance-schema=OFF --mysqlx=OFF)

do_available() { [ -e "$CONDA/.complete" ] || need micromamba 'it installs MySQL'; }

do_install() {
  if [ "$VERSION" = mariadb ]; then e2e_apt mariadbd mariadb-server-core; else e2e_install_once "$CONDA" _install; fi
}

# Each server starts from a copy of one data directory, as making one takes seconds.
_install() {
  do_available
  say "installing MySQL $VERSION from conda-forge"
  [ -x "$CONDA/bin/mysqld" ] ||
    micromamba create -q -y -p "$CONDA" --override-channels -c conda-forge "mysql-server=$VERSION" "mysql-client=$VERSION" >&2
  rm -rf "$CONDA/empty"
  "$CONDA/bin/mysqld" "${SMALL[@]}" --initialize-insecure --datadir="$CONDA/empty" >&2
  rm "$CONDA/empty/auto.cnf"
  touch "$CONDA/.complete"
}

do_start() {
  need_free "$PORT"
  local place=(--datadir="$STATE/data" --socket=socket --bind-address="$E2E_HOST" --port="$PORT")
  if [ "$VERSION" = mariadb ]; then
    mkdir -p "$STATE/data"
    e2e_spawn mariadbd --no-defaults --user="$(id -un)" "${place[@]}" --skip-grant-tables "$@"
  else
    [ -d "$STATE/data" ] || cp -r "$CONDA/empty" "$STATE/data"
    e2e_spawn "$CONDA/bin/mysqld" "${SMALL[@]}" "${place[@]}" \
      --server-id="$PORT" --gtid-mode=ON --enforce-gtid-consistency=ON --binlog-row-metadata=FULL "$@"
  fi
  e2e_wait grep -q 'ready for connections' "$LOG"
}

do_sql() {
  exec "$CONDA/bin/mysql" --no-defaults --host="$E2E_HOST" --port="$PORT" --user=root --default-character-set=utf8mb4 \
    --batch --raw --skip-column-names "$@"
}

do_env() { echo "export TIDERACE_MYSQL_PORT=$PORT"; }

e2e_main "$@"
