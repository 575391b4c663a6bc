#!/usr/bin/env bash
# Spark from PyPI, with Delta Lake and Iceberg from Maven, in a virtual environment.
#
#   spark.sh install
#   spark.sh python ARGUMENT…
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
SERVICE=spark
VERSION=4.0.1
JARS=(io.delta:delta-spark_2.13:4.0.1 io.delta:delta-storage:4.0.1 org.apache.iceberg:iceberg-spark-runtime-4.0_2.13:1.11.0)
DIST=$E2E_DIST/spark-$(cksum <<<"$VERSION ${JARS[*]}" | cut -d' ' -f1)

build() {
  say "installing Spark $VERSION"
  python3 -m venv --clear "$DIST"
  "$DIST/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --no-compile "pyspark==$VERSION" >&2
  local jar folder=("$DIST"/lib/*/site-packages/pyspark/jars)
  for jar in "${JARS[@]}"; do
    (cd "$DIST" && mvn -B -q -ntp dependency:copy -Dartifact="$jar" -DoutputDirectory="${folder[0]}" >&2)
  done
  touch "$DIST/.complete"
}

case ${1:-} in install | python) ;; *) die "usage: ${0##*/} install|python ARGUMENT…" ;; esac
if ! JAVA_HOME=$("$HERE/older-jdk") || ! _have mvn; then
  exec "$HERE/../../.ci/skip" 'the Spark tests need Java 17 or 21, and Apache Maven'
fi
export JAVA_HOME
e2e_install_once "$DIST" build
[ "$1" = install ] || SPARK_LOCAL_IP=127.0.0.1 PYTHONDONTWRITEBYTECODE=1 exec "$DIST/bin/python" "${@:2}"
