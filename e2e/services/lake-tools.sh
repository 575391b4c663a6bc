#!/usr/bin/env bash
# Other projects' readers and writers of lake tables: pyiceberg, deltalake and Polars, in a virtual environment.
#
#   lake-tools.sh install
#   lake-tools.sh python ARGUMENT…
#   lake-tools.sh lint          runs ruff on the scripts that use them, and mypy on those that aren't tests
#   lake-tools.sh available     exits with 77 if there is no suitable Python, so tests skip
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
SERVICE=lake-tools
PACKAGES=('pyiceberg[sql-sqlite]==0.12.0' pyiceberg-core==0.11.0 deltalake==1.8.0 polars==2.2.0 pyarrow==27.0.0 boto3==1.45.15
  ruff==0.17.9 mypy==2.5.0)
DIST=$E2E_DIST/lake-tools-$(cksum <<<"${PACKAGES[*]}" | cut -d' ' -f1)

# install STATUS: exits with it on a machine without Python. In CI that is a failure.
install() {
  [ ! -e "$DIST/.complete" ] || return 0
  if ! python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null; then
    "$HERE/../../.ci/skip" 'the lake tests need Python 3.14 or newer, with venv' || exit 1
    exit "$1"
  fi
  e2e_install_once "$DIST" build
}

build() {
  say "installing ${PACKAGES[*]}"
  python3 -m venv --clear "$DIST"
  "$DIST/bin/pip" install --quiet --disable-pip-version-check "${PACKAGES[@]}" >&2
  touch "$DIST/.complete"
}

case ${1:-} in
  install) install 0 ;;
  available) install 77 ;;
  python)
    install 77
    AWS_EC2_METADATA_DISABLED=true PYTHONDONTWRITEBYTECODE=1 exec "$DIST/bin/python" "${@:2}" ;;
  lint)
    install 0
    cd "$HERE/../.."
    "$DIST/bin/ruff" check --quiet --no-cache engine/connectors/{lake,mongodb,webhook} worker/{tests,benches} e2e/services .ci/test-rust
    "$DIST/bin/mypy" --strict --no-site-packages --cache-dir /dev/null engine/connectors/webhook/bench.py e2e/services/gcs_xml.py .ci/test-rust
    "$DIST/bin/mypy" --strict --ignore-missing-imports --no-site-packages --cache-dir /dev/null engine/connectors/lake/*.py \
      worker/benches/{,tpc/}*.py ;;
  *) die "usage: ${0##*/} install|available|lint|python ARGUMENT…" ;;
esac
