#!/usr/bin/env bash
# An Iceberg REST catalog: Apache Iceberg's own reference servlet over its JDBC catalog in a SQLite
# file, from Maven artifacts. Tables are in the object store of s3.sh, which must be running.
#
#   iceberg-rest.sh start|stop|kill|restart|status|env|log|reset
#   iceberg-rest.sh available   exits with 77 if the server is missing and can't be built, so tests skip
#   iceberg-rest.sh java FILE ARGUMENT…   runs a Java source file with Iceberg's library
#
#   TIDERACE_ICEBERG_PORT       28181
#   TIDERACE_ICEBERG_WAREHOUSE  s3://tiderace/iceberg
#   TIDERACE_ICEBERG_IO         aws.s3.S3FileIO; inmemory.InMemoryFileIO needs no object store
#   TIDERACE_S3_PORT            29000
#   TIDERACE_ICEBERG_VERSION    1.11.0
. "$(dirname "$(readlink -f "$0")")/_lib.sh"
e2e_init iceberg-rest
HERE=$(dirname "$(readlink -f "$0")")
VERSION=${TIDERACE_ICEBERG_VERSION:-1.11.0}
PORT=${TIDERACE_ICEBERG_PORT:-28181}
WAREHOUSE=${TIDERACE_ICEBERG_WAREHOUSE:-s3://tiderace/iceberg}
S3=http://$E2E_HOST:${TIDERACE_S3_PORT:-29000}
DIST=$E2E_DIST/iceberg-rest-$VERSION-$(cat "$HERE/IcebergRest.java" "$HERE/iceberg-rest-pom.xml" | cksum | cut -d' ' -f1)
VERBS='available|java FILE ARGUMENT…'

# skip STATUS: exits with it on a machine without a JDK and Maven. In CI that is a failure.
skip() {
  if command -v javac >/dev/null && command -v mvn >/dev/null; then return; fi
  "$HERE/../../.ci/skip" 'the Iceberg catalog tests need a JDK, 25 or newer, and Apache Maven' || exit 1
  exit "$1"
}

do_available() { skip 77; }

do_install() {
  [ ! -e "$DIST/.complete" ] || return 0
  skip 0
  e2e_install_once "$DIST" build
}

build() {
  say "fetching $VERSION with Maven"
  local tmp; tmp=$(mktemp -d "$E2E_DIST/.iceberg.XXXXXX")
  cp "$HERE/iceberg-rest-pom.xml" "$tmp/pom.xml"
  { (cd "$tmp" && mvn -B -q -ntp -Diceberg.version="$VERSION" dependency:copy-dependencies \
      -DincludeScope=runtime -DoutputDirectory="$tmp/lib") &&
    javac -cp "$tmp/lib/*" -d "$tmp/classes" "$HERE/IcebergRest.java"; } >"$STATE/install.log" 2>&1 ||
    { tail -n 20 "$STATE/install.log" >&2; rm -rf "$tmp"; die "could not fetch or compile $VERSION"; }
  touch "$tmp/.complete"
  rm -rf "$DIST"; mv "$tmp" "$DIST"
}

do_start() {
  need_free "$PORT"
  AWS_EC2_METADATA_DISABLED=true \
    e2e_spawn java -Xms32m -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Daws.region=us-east-1 \
    -cp "$DIST/classes:$DIST/lib/*" IcebergRest "$E2E_HOST" "$PORT" \
    catalog-impl=org.apache.iceberg.jdbc.JdbcCatalog "uri=jdbc:sqlite:$STATE/catalog.db?synchronous=OFF" jdbc.schema-version=V1 \
    jdbc.strict-mode=true clients=1 \
    "warehouse=$WAREHOUSE" "io-impl=org.apache.iceberg.${TIDERACE_ICEBERG_IO:-aws.s3.S3FileIO}" "s3.endpoint=$S3" \
    s3.path-style-access=true s3.access-key-id=tiderace s3.secret-access-key=tiderace-secret client.region=us-east-1
  e2e_wait curl -fsS -m 5 "http://$E2E_HOST:$PORT/v1/config"
}

do_java() {
  do_install
  AWS_EC2_METADATA_DISABLED=true exec java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$DIST/lib/*" "$@"
}

do_env() { echo "export TIDERACE_ICEBERG_URI=http://$E2E_HOST:$PORT"; }

e2e_main "$@"
