#!/usr/bin/env bash
# Chromium and Playwright for the console's tests, and the checkers of its JavaScript.
#
#   browser.sh install
#   browser.sh node ARGUMENT…   runs Node.js with Playwright on its path, and the browser in $CHROMIUM
#   browser.sh lint             runs tsc and ESLint
#   browser.sh available        exits with 77 if Node.js or Chromium is missing, so tests skip
#
#   CHROMIUM   the browser to use (default: chromium or google-chrome in PATH)
HERE=$(dirname "$(readlink -f "$0")")
. "$HERE/_lib.sh"
SERVICE=browser
PACKAGES=(typescript@7.1.2 eslint@10.17.0 @eslint/js@10.0.1 playwright-core@1.66.1)
DIST=$E2E_DIST/browser-$(cksum <<<"${PACKAGES[*]}" | cut -d' ' -f1)
export NODE_PATH=$DIST/node_modules

# require STATUS PROGRAM: installs Debian's package of that name as root; otherwise exits with STATUS. In CI that is a failure.
require() {
  if [ "$(id -u)" = 0 ] && _have apt-get; then
    mkdir -p "$E2E_HOME"
    e2e_apt "$2" "$2"
  elif ! _have "$2"; then
    "$HERE/../../.ci/skip" "the console's checks need $2" || exit 1
    exit "$1"
  fi
}

build() {
  say "installing ${PACKAGES[*]}"
  mkdir -p "$DIST"
  npm install --prefix "$DIST" --ignore-scripts --no-audit --no-fund --loglevel=error "${PACKAGES[@]}" >&2
  touch "$DIST/.complete"
}

install_packages() {
  if ! _have npm || ! node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'; then
    "$HERE/../../.ci/skip" "the console's checks need Node.js 26 or newer" || exit 1
    exit "$1"
  fi
  e2e_install_once "$DIST" build
}

install() {
  install_packages "$1"
  [ -n "${CHROMIUM:-}" ] || _have google-chrome || require "$1" chromium
  export CHROMIUM=${CHROMIUM:-$(command -v chromium || command -v google-chrome)}
}

case ${1:-} in
  install) install 0 ;;
  available) install 77 ;;
  node)
    install 77
    exec node "${@:2}" ;;
  lint)
    install_packages 0
    cd "$HERE/../../serving/console"
    "$NODE_PATH/.bin/tsc"
    "$NODE_PATH/.bin/eslint" --max-warnings 0
    "$NODE_PATH/.bin/eslint" --max-warnings 0 --stdin --stdin-filename tests/node_checks.cjs <"$HERE/../clients/node_checks.cjs" ;;
  *) die "usage: ${0##*/} install|available|lint|node ARGUMENT…" ;;
esac
