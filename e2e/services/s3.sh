#!/usr/bin/env bash
# An S3-compatible object store (Versity S3 Gateway over a folder), built from its Go module.
#
#   s3.sh start|stop|kill|restart|status|env|log|reset
#   s3.sh available      exits with 77 if the server is missing and can't be built, so tests skip
#
#   TIDERACE_S3_PORT     29000
#   TIDERACE_S3_BUCKETS  buckets to create, separated by spaces (default: tiderace)
#   TIDERACE_S3_VERSION  v1.8.0; needs Go 1.27 or newer, and the first build takes minutes
#
# Each bucket is a folder in $STATE/objects and each object a plain file, so tests can inspect and
# damage them. Attributes are kept in $STATE/meta, so the file system needs no extended attributes.
. "$(dirname "$(readlink -f "$0")")/_lib.sh"
e2e_init s3
VERSION=${TIDERACE_S3_VERSION:-v1.8.0}
PORT=${TIDERACE_S3_PORT:-29000}
DIST=$E2E_DIST/versitygw-$VERSION
KEY=tiderace SECRET=tiderace-secret
VERBS=available
PATH=$PATH:/usr/local/go/bin

# skip STATUS: exits with it on a machine without the server and Go. In CI that is a failure.
skip() {
  if [ -e "$DIST/.complete" ] || command -v go >/dev/null; then return; fi
  "$(dirname "$(readlink -f "$0")")/../../.ci/skip" 'the S3 tests need Go 1.27 or newer: https://go.dev/dl' || exit 1
  exit "$1"
}

do_available() { skip 77; }

do_install() {
  [ ! -e "$DIST/.complete" ] || return 0
  skip 0
  e2e_install_once "$DIST" e2e_go_install "github.com/versity/versitygw/cmd/versitygw"
}

do_start() {
  need_free "$PORT"
  local bucket
  mkdir -p "$STATE/objects" "$STATE/meta"
  for bucket in ${TIDERACE_S3_BUCKETS:-tiderace}; do mkdir -p "$STATE/objects/$bucket"; done
  ROOT_ACCESS_KEY=$KEY ROOT_SECRET_KEY=$SECRET \
    e2e_spawn "$DIST/versitygw" --port "$E2E_HOST:$PORT" --region us-east-1 --health /health --quiet \
    posix --sidecar "$STATE/meta" "$STATE/objects"
  e2e_wait curl -fsS -m 5 "http://$E2E_HOST:$PORT/health"
}

do_env() {
  cat <<EOF
export AWS_ENDPOINT_URL=http://$E2E_HOST:$PORT
export AWS_ACCESS_KEY_ID=$KEY
export AWS_SECRET_ACCESS_KEY=$SECRET
export AWS_REGION=us-east-1
export AWS_ALLOW_HTTP=true
EOF
}

e2e_main "$@"
