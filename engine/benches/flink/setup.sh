# Sourced by the scripts in this folder, which set `here`, and perhaps another `version` of Flink.
# pip fetches Flink's jars (350 MB) at the first run; FLINK_LIB=folder takes yours.
JAVA_HOME=$("$here/../../../e2e/services/older-jdk")
export JAVA_HOME PATH=$JAVA_HOME/bin:$PATH
cache=${XDG_CACHE_HOME:-$HOME/.cache}/tiderace/flink${version:+-$version}
lib=${FLINK_LIB:-$cache/pyflink/lib}
[ -d "$lib" ] || python3 -m pip install --quiet --no-deps --target "$cache" "apache-flink-libraries==${version:-2.3.0}" >&2
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

# compile CLASS [INTERFACE]: sets `java_flags` for running it. Flink finds it as a service of that interface.
compile() {
  local classes
  classes=$cache/classes-$(cat "$here/Meter.java" "$here/$1.java" | sha256sum | cut -c1-16)
  [ -f "$classes/$1.class" ] || javac -nowarn -proc:none -d "$classes" -cp "$lib/*" "$here/Meter.java" "$here/$1.java"
  mkdir -p "$classes/META-INF/services"
  [ -z "${2:-}" ] || echo "$1" >"$classes/META-INF/services/$2"
  java_flags=(--add-opens=java.base/java.{util,lang,time,nio,math,text,util.concurrent,util.concurrent.atomic}=ALL-UNNAMED
    -XX:+UseParallelGC -XX:-UseDynamicNumberOfCompilerThreads -Djava.io.tmpdir="$folder" -cp "$classes:$lib/*:$cache/connectors/*")
}

# on_one_core CLASS ARGUMENT…
on_one_core() {
  taskset -c "${CPU:-0}" java -Xms7g -Xmx7g -Xmn1g -XX:+UseTransparentHugePages "${java_flags[@]}" "$@"
}
