#!/usr/bin/env bash
# moto's imitation of AWS Glue, from PyPI.
#
#   glue.sh install|start|stop|kill|restart|status|env|log|reset
#
#   TIDERACE_GLUE_PORT   29300
. "$(dirname "$(readlink -f "$0")")/_lib.sh"
e2e_init glue
VERSION=5.2.7
PORT=${TIDERACE_GLUE_PORT:-29300}
DIST=$E2E_DIST/moto-$VERSION
MARK=$DIST

do_install() {
  # It needs the same Python, whose absence that script reports.
  "$(dirname "$(readlink -f "$0")")/lake-tools.sh" available || return 0
  e2e_install_once "$DIST" build
}

build() {
  say "installing moto $VERSION"
  python3 -m venv --clear "$DIST"
  "$DIST/bin/pip" install --quiet --disable-pip-version-check --no-compile "moto[glue]==$VERSION" 'flask==3.*' 'flask-cors==6.*' >&2
  touch "$DIST/.complete"
}

do_start() {
  need_free "$PORT"
  AWS_EC2_METADATA_DISABLED=true e2e_spawn "$DIST/bin/moto_server" --host "$E2E_HOST" --port "$PORT"
  e2e_wait tcp_open "$PORT"
}

do_env() { echo "export TIDERACE_GLUE_ENDPOINT=http://$E2E_HOST:$PORT"; }

e2e_main "$@"
