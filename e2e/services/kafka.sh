#!/usr/bin/env bash
# A single Kafka broker in KRaft mode (broker and controller in one process), from Maven artifacts.
#
#   kafka.sh start                     installs on first use, formats storage, waits until ready
#   kafka.sh topic NAME [PARTITIONS]   creates a topic (no error when it is already there)
#   kafka.sh topic-delete NAME
#   kafka.sh tool CLASS ARGS...        any command-line class: a name below org.apache.kafka.tools
#                                      (TopicCommand, TransactionsCommand, GetOffsetShell,
#                                      consumer.group.ConsumerGroupCommand) or a full one
#                                      (kafka.admin.ConfigCommand); then its own arguments
#   kafka.sh stop|kill|restart|status|env|log|reset
#
#   TIDERACE_KAFKA_PORT       plaintext listener (29092)
#   TIDERACE_KAFKA_SASL_PORT  SASL_PLAINTEXT listener with PLAIN, SCRAM-SHA-256/512 and unsigned OAUTHBEARER (29093)
#   TIDERACE_KAFKA_SASL_PROTOCOL  SASL_SSL puts TLS on that listener
#   TIDERACE_KAFKA_CTRL_PORT  controller listener (29094)
#   TIDERACE_KAFKA_SSL_PORT   SSL listener (29095); needs a client certificate
#   TIDERACE_KAFKA_JOIN       the TIDERACE_E2E_HOME of a running broker: this one becomes node 2 of
#                             its cluster, without a controller of its own
#   TIDERACE_KAFKA_SESSION_MS how long a silent broker stays registered (4000)
#   TIDERACE_KAFKA_HEAP       heap (512m)
#   TIDERACE_KAFKA_JAVA_OPTS  further options for its JVM (-XX:TieredStopAtLevel=1, which starts
#                             faster; set it to nothing for a benchmark)
#   TIDERACE_KAFKA_VERSION    4.3.1, the newest version whose artifacts are all published
#
# 'kill' ends the broker with SIGKILL, for tests of client recovery; 'start' then brings it back
# with its data. Topics are not created by use: call 'topic'.
. "$(dirname "$(readlink -f "$0")")/_lib.sh"
e2e_init kafka
HERE=$(dirname "$(readlink -f "$0")")
VERSION=${TIDERACE_KAFKA_VERSION:-4.3.1}
PORT=${TIDERACE_KAFKA_PORT:-29092}
SASL_PORT=${TIDERACE_KAFKA_SASL_PORT:-29093}
CTRL_PORT=${TIDERACE_KAFKA_CTRL_PORT:-29094}
SSL_PORT=${TIDERACE_KAFKA_SSL_PORT:-29095}
HEAP=${TIDERACE_KAFKA_HEAP:-512m}
DIST=$E2E_DIST/kafka-$VERSION
VERBS='topic NAME [PARTITIONS]|topic-delete NAME|tool CLASS ARGS...'
# Only a test's credentials: they guard nothing.
USER_NAME=tiderace USER_PASS=tiderace-secret

do_install() (
  # Several homes may share the download.
  mkdir -p "$E2E_DIST"; exec 7>"$E2E_DIST/.kafka.lock"; flock 7
  [ ! -e "$DIST/.complete" ] || return 0
  need java 'a Java 25 or newer runtime'; need mvn 'Apache Maven'
  say "fetching $VERSION with Maven"
  local tmp; tmp=$(mktemp -d "$E2E_DIST/.kafka.XXXXXX")
  cp "$HERE/kafka-pom.xml" "$tmp/pom.xml"
  (cd "$tmp" && mvn -B -q -ntp -Dkafka.version="$VERSION" dependency:copy-dependencies \
    -DincludeScope=runtime -DoutputDirectory="$tmp/lib") >"$STATE/install.log" 2>&1 ||
    { tail -n 20 "$STATE/install.log" >&2; rm -rf "$tmp"; die "Maven could not fetch Kafka $VERSION"; }
  cat >"$tmp/log4j2.properties" <<'EOF'
status = error
appender.out.type = Console
appender.out.name = out
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = [%d] %p %m (%c)%n
rootLogger.level = INFO
rootLogger.appenderRef.out.ref = out
logger.chatter1.name = org.apache.kafka.common.config
logger.chatter1.level = WARN
logger.chatter2.name = kafka.server.KafkaConfig
logger.chatter2.level = WARN
EOF
  sed 's/level = INFO/level = ERROR/' "$tmp/log4j2.properties" >"$tmp/log4j2-tools.properties"
  touch "$tmp/.complete"
  rm -rf "$DIST"; mv "$tmp" "$DIST"
)

_java() { # LOG4J-FILE CLASS ARGS...
  local l=$1; shift
  java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.configurationFile="$DIST/$l" \
    -cp "$DIST/lib/*" "$@"
}

_config() {
  cat <<EOF
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@$E2E_HOST:$CTRL_PORT
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://$E2E_HOST:$PORT,SASL_PLAINTEXT://$E2E_HOST:$SASL_PORT,SSL://$E2E_HOST:$SSL_PORT,CONTROLLER://$E2E_HOST:$CTRL_PORT
advertised.listeners=PLAINTEXT://$E2E_HOST:$PORT,SASL_PLAINTEXT://$E2E_HOST:$SASL_PORT,SSL://$E2E_HOST:$SSL_PORT
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:${TIDERACE_KAFKA_SASL_PROTOCOL:-SASL_PLAINTEXT},SSL:SSL,CONTROLLER:PLAINTEXT
ssl.keystore.type=PEM
ssl.keystore.location=$STATE/tls/server.pem
ssl.truststore.type=PEM
ssl.truststore.location=$STATE/tls/ca.crt
ssl.client.auth=required
inter.broker.listener.name=PLAINTEXT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker" unsecuredValidatorAllowableClockSkewMs="60000";
listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_$USER_NAME="$USER_PASS";
listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
log.dirs=$STATE/data
num.partitions=1
auto.create.topics.enable=false
default.replication.factor=1
offsets.topic.replication.factor=1
offsets.topic.num.partitions=4
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=4
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
# After a kill the controller refuses the broker until its old registration has lapsed.
broker.session.timeout.ms=${TIDERACE_KAFKA_SESSION_MS:-4000}
broker.heartbeat.interval.ms=1000
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
group.consumer.min.session.timeout.ms=1000
group.consumer.min.heartbeat.interval.ms=500
transaction.abort.timed.out.transaction.cleanup.interval.ms=1000
log.segment.bytes=67108864
log.cleaner.dedupe.buffer.size=16777216
log.cleaner.backoff.ms=1000
num.network.threads=2
num.io.threads=4
EOF
}

_join() {
  local first=$TIDERACE_KAFKA_JOIN/kafka
  sed -i -e 's/^process.roles=.*/process.roles=broker/; s/^node.id=.*/node.id=2/; /^listeners=/s/,CONTROLLER:.*//' \
    -e "s/^controller.quorum.voters=.*/$(grep ^controller.quorum.voters= "$first/server.properties")/" "$STATE/server.properties"
  mkdir -p "$STATE/data"
  [ -e "$STATE/data/meta.properties" ] ||
    sed 's/^node.id=.*/node.id=2/; /^directory.id=/d' "$first/data/meta.properties" >"$STATE/data/meta.properties"
}

# A certificate authority, and a server's and a client's certificate, good for 30 days.
_tls() {
  local d=$STATE/tls who san
  ! openssl x509 -in "$d/server.crt" -noout -checkend 86400 >/dev/null 2>&1 || return 0
  need openssl
  rm -rf "$d"; mkdir -p "$d"
  {
    openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj '/CN=tiderace test CA' -keyout "$d/ca.key" -out "$d/ca.crt"
    for who in server client; do
      openssl req -newkey rsa:2048 -nodes -subj "/CN=$who" -keyout "$d/$who.key" -out "$d/$who.csr"
      san="subjectAltName=IP:$E2E_HOST,DNS:localhost,DNS:kafka"
      openssl x509 -req -in "$d/$who.csr" -CA "$d/ca.crt" -CAkey "$d/ca.key" -CAcreateserial -days 30 \
        -extfile <(echo "$san") -out "$d/$who.crt"
    done
    openssl pkcs12 -export -in "$d/client.crt" -inkey "$d/client.key" -passout "pass:$USER_PASS" -out "$d/client.p12"
  } >"$STATE/tls.log" 2>&1 || { tail -n 5 "$STATE/tls.log" >&2; die 'could not make certificates'; }
  cat "$d/server.key" "$d/server.crt" "$d/ca.crt" >"$d/server.pem"
}

do_start() {
  need_free "$PORT" "$SASL_PORT" "$CTRL_PORT" "$SSL_PORT"
  _tls
  _config >"$STATE/server.properties"
  [ -z "${TIDERACE_KAFKA_JOIN:-}" ] || _join
  if [ ! -e "$STATE/data/meta.properties" ]; then
    rm -rf "$STATE/data"
    local id; id=$(openssl rand -hex 11)
    _java log4j2-tools.properties kafka.tools.StorageTool format -t "$id" -c "$STATE/server.properties" \
      --add-scram "SCRAM-SHA-256=[name=$USER_NAME,password=$USER_PASS]" \
      --add-scram "SCRAM-SHA-512=[name=$USER_NAME,password=$USER_PASS]" >"$STATE/format.log" 2>&1 ||
      { tail -n 10 "$STATE/format.log" >&2; die 'could not format the storage'; }
  fi
  # shellcheck disable=SC2086 # options are blank-separated
  e2e_spawn java -Xms128m -Xmx"$HEAP" -XX:+UseSerialGC -XX:+ExitOnOutOfMemoryError -Djava.awt.headless=true \
    ${TIDERACE_KAFKA_JAVA_OPTS--XX:TieredStopAtLevel=1} -Dlog4j2.configurationFile="$DIST/log4j2.properties" -cp "$DIST/lib/*" kafka.Kafka "$STATE/server.properties"
  e2e_wait grep -q 'Kafka Server started' "$LOG"
}

do_env() {
  cat <<EOF
export TIDERACE_KAFKA_BROKERS=$E2E_HOST:$PORT
export TIDERACE_KAFKA_SASL_BROKERS=$E2E_HOST:$SASL_PORT
export TIDERACE_KAFKA_SSL_BROKERS=$E2E_HOST:$SSL_PORT
export TIDERACE_KAFKA_CA=$STATE/tls/ca.crt
export TIDERACE_KAFKA_CLIENT_CERT=$STATE/tls/client.crt
export TIDERACE_KAFKA_CLIENT_KEY=$STATE/tls/client.key
export TIDERACE_KAFKA_USER=$USER_NAME
export TIDERACE_KAFKA_PASSWORD=$USER_PASS
EOF
}

do_topic() {
  [ $# -ge 1 ] || die 'topic NAME [PARTITIONS]'
  do_tool TopicCommand --bootstrap-server "$E2E_HOST:$PORT" --create --if-not-exists --topic "$1" --partitions "${2:-1}"
}
do_topic-delete() { do_tool TopicCommand --bootstrap-server "$E2E_HOST:$PORT" --delete --if-exists --topic "$1"; }
do_tool() {
  [ $# -ge 1 ] || die 'tool CLASS ARGS...'
  local c=$1; shift
  case $c in kafka.*|org.*) ;; *) c=org.apache.kafka.tools.$c ;; esac
  _java log4j2-tools.properties "$c" "$@"
}

e2e_main "$@"
