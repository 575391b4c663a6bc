#!/usr/bin/env bash
# DuckDB with the generators and queries of TPC-H and TPC-DS, in a virtual environment. DuckDB checks the extensions' signatures.
#
#   tpc.sh tpch|tpcds TIDERACE [OPTION]…   runs that script of worker/benches/tpc; --help lists its options
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
SERVICE=tpc
VERSION=1.5.5
DIST=$E2E_DIST/tpc-$VERSION

build() {
  say "installing DuckDB $VERSION"
  python3 -m venv --clear "$DIST"
  "$DIST/bin/pip" install --quiet --disable-pip-version-check duckdb{,-extension-tpch,-extension-tpcds}=="$VERSION" >&2
  touch "$DIST/.complete"
}

[[ ${1:-} =~ ^tpc(h|ds)$ ]] || die "usage: ${0##*/} tpch|tpcds TIDERACE [OPTION]…"
python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null ||
  exec "$HERE/../../.ci/skip" 'the TPC queries need Python 3.14 or newer, with venv'
e2e_install_once "$DIST" build
exec "$DIST/bin/python" -B -u "$HERE/../../worker/benches/tpc/$1.py" "${@:2}"
