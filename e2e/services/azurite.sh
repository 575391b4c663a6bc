#!/usr/bin/env bash
# Azurite, Microsoft's emulator of Azure Blob Storage, from npm. Its account has the container `tiderace`.
#
#   azurite.sh install|start|stop|kill|restart|status|env|log|reset
#   azurite.sh available    exits with 77 if Node.js is missing, so tests skip
#   azurite.sh sas          prints a shared access signature for the account
#   azurite.sh list         prints the container's blobs, as XML
#
#   TIDERACE_AZURITE_PORT   29100
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
e2e_init azurite
VERSION=3.38.0
PORT=${TIDERACE_AZURITE_PORT:-29100}
DIST=$E2E_DIST/azurite-$VERSION
ACCOUNT=tide KEY=$(printf tiderace-secret | base64)
VERBS='available|sas|list'

# skip STATUS: exits with it on a machine without npm. In CI that is a failure.
skip() {
  if [ "$(id -u)" = 0 ] && _have apt-get; then e2e_apt npm npm; fi
  if _have npm; then return; fi
  "$HERE/../../.ci/skip" 'the Azure tests need Node.js and npm' || exit 1
  exit "$1"
}

do_available() { skip 77; }

do_install() {
  skip 0
  e2e_install_once "$DIST" build
}

build() {
  say "installing $VERSION"
  mkdir -p "$DIST"
  npm install --prefix "$DIST" --ignore-scripts --no-audit --no-fund --loglevel=error "azurite@$VERSION" >&2
  touch "$DIST/.complete"
}

do_start() {
  need_free "$PORT"
  AZURITE_ACCOUNTS=$ACCOUNT:$KEY e2e_spawn node "$DIST/node_modules/.bin/azurite-blob" --blobHost "$E2E_HOST" --blobPort "$PORT" \
    --location "$STATE" --silent --disableTelemetry
  e2e_wait tcp_open "$PORT"
  curl -sS -o /dev/null -w '%{http_code}' -X PUT "http://$E2E_HOST:$PORT/$ACCOUNT/tiderace?restype=container&$(do_sas)" |
    grep -qE '201|409' || die 'cannot create the container'
}

do_sas() {
  node - "$ACCOUNT" "$KEY" <<'EOF'
const [account, key] = process.argv.slice(2);
const fields = { sp: 'rwdlac', ss: 'b', srt: 'sco', se: '2200-01-01T00:00:00Z', sv: '2019-12-12' };
const text = [account, fields.sp, fields.ss, fields.srt, '', fields.se, '', '', fields.sv, ''].join('\n');
const sig = require('crypto').createHmac('sha256', Buffer.from(key, 'base64')).update(text).digest('base64');
console.log(String(new URLSearchParams({ ...fields, sig })));
EOF
}

do_list() { curl -fsS --noproxy '*' "http://$E2E_HOST:$PORT/$ACCOUNT/tiderace?restype=container&comp=list&$(do_sas)"; }

do_env() {
  cat <<EOF
export AZURE_STORAGE_ENDPOINT=http://$E2E_HOST:$PORT/$ACCOUNT
export AZURE_STORAGE_ACCOUNT_KEY=$KEY
EOF
}

e2e_main "$@"
