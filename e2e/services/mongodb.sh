#!/usr/bin/env bash
# MongoDB as a replica set of one member on loopback: mongod from PATH, else from conda-forge.
#
#   mongodb.sh install|start|stop|kill|restart|status|env|log|reset
#   mongodb.sh start --syncdelay 1    passes further arguments to mongod; require TLS only at a restart
#   mongodb.sh available              fails if there is neither mongod nor micromamba
#
#   TIDERACE_MONGODB_PORT       27117
#   TIDERACE_MONGODB_OPLOG_MB   256
. "$(dirname "$(readlink -f "$0")")/_lib.sh"
e2e_init mongodb
E2E_HOST=127.0.0.1
PORT=${TIDERACE_MONGODB_PORT:-27117}
CONDA=$E2E_DIST/mongodb
VERBS=available
if [ -e "$CONDA/installed" ]; then PATH=$PATH:$CONDA/bin; fi

do_available() { _have mongod || need micromamba 'or put mongod on PATH'; }

do_install() {
  if _have mongod; then return; fi
  do_available
  mkdir -p "$E2E_DIST"
  (
    # Several homes may share the download.
    flock -w 900 8
    if [ ! -e "$CONDA/installed" ]; then
      say "installing MongoDB from conda-forge"
      micromamba create -q -y -p "$CONDA" --override-channels -c conda-forge 'mongodb=8' >&2
      touch "$CONDA/installed"
    fi
  ) 8>"$E2E_DIST/.mongodb.lock"
  PATH=$PATH:$CONDA/bin
}

do_start() {
  need_free "$PORT"
  mkdir -p "$STATE/data"
  e2e_spawn mongod --dbpath "$STATE/data" --bind_ip "$E2E_HOST" --port "$PORT" --nounixsocket --replSet tiderace \
    --oplogSize "${TIDERACE_MONGODB_OPLOG_MB:-256}" --wiredTigerCacheSizeGB 0.5 \
    --setParameter diagnosticDataCollectionEnabled=false --setParameter shutdownTimeoutMillisForSignaledShutdown=0 "$@"
  e2e_wait grep -q 'mongod startup complete\|Waiting for connections' "$LOG"
  [ -e "$STATE/initiated" ] || e2e_wait _initiate
  e2e_wait grep -qi 'transition to primary complete' "$LOG"
  touch "$STATE/initiated"
}

# The server comes without a shell, so this sends {replSetInitiate: 1, $db: "admin"} as an OP_MSG.
_initiate() (
  exec 3<>"/dev/tcp/$E2E_HOST/$PORT"
  printf '\x3e\0\0\0\x01\0\0\0\0\0\0\0\xdd\x07\0\0\0\0\0\0\0' >&3
  printf '\x29\0\0\0\x10replSetInitiate\0\x01\0\0\0\x02\x24db\0\x06\0\0\0admin\0\0' >&3
  timeout "$E2E_WAIT" head -c 4 <&3
)

do_env() { echo "export TIDERACE_MONGODB_HOSTS=$E2E_HOST:$PORT"; }

e2e_main "$@"
