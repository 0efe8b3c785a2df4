# Functions shared by the scripts of this folder. Source it: `. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"`.
# Builds and downloads go to $EVERSTEP_CACHE, never into the checkout.

set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
EVERSTEP_CACHE=$(realpath -ms "${EVERSTEP_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/everstep}")
CARGO_TARGET_DIR=$(realpath -ms "${CARGO_TARGET_DIR:-$EVERSTEP_CACHE/target}")
export EVERSTEP_CACHE CARGO_TARGET_DIR
# The scripts run what they build, so they build for this machine.
unset CARGO_BUILD_TARGET
PYTHON=$EVERSTEP_CACHE/venv/bin/python
mkdir -p "$EVERSTEP_CACHE"

# The release from which a rolling upgrade works, and its commit.
LATEST_RELEASE=0.4.0
RELEASE_COMMIT=d60da9c

say() { printf '%s\n' "$*"; }
heading() { printf '\n== %s\n' "$*"; }
die() {
  printf 'error: %s\n' "$*" >&2
  exit 1
}

# A command that ends a script may have said nothing.
set -o errtrace
say_why() {
  local code=$?
  [ "$BASH_SUBSHELL" != 0 ] || [[ $- != *e* ]] || say "error: ${BASH_SOURCE[1]#"$ROOT"/}:${BASH_LINENO[0]}: \`$1\` has ended with $code" >&2
}
trap 'say_why "$BASH_COMMAND"' ERR

# Scripts change their folder, so a binary that the user has named needs its whole path.
if [ -n "${EVERSTEP:-}" ]; then
  command -v "$EVERSTEP" >/dev/null || die "EVERSTEP names no program: $EVERSTEP"
  EVERSTEP=$(realpath -s "$(command -v "$EVERSTEP")")
fi

# Runs a command as root: directly, or through sudo.
as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

can_install_debian_packages() { command -v apt-get >/dev/null && { [ "$(id -u)" = 0 ] || command -v sudo >/dev/null; }; }

install_debian_packages() {
  [ $# -gt 0 ] || return 0
  can_install_debian_packages || die "please install these packages by hand, because apt-get or sudo is missing: $*"
  say "Installing Debian packages: $*"
  as_root apt-get -qq update
  as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "$@" >/dev/null
}

has_commit() { git -C "$ROOT" cat-file -e "$1^{commit}" 2>/dev/null; }

# Sets the variables for librocksdb-sys, and builds RocksDB if it is missing (scripts/rocksdb).
rust_environment() {
  if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    ROCKSDB_LIB_DIR=$("$ROOT/scripts/rocksdb")
    export ROCKSDB_LIB_DIR
  fi
  export ROCKSDB_STATIC=1
  claim_builds
}

# All checkouts share the builds, and Cargo compares only the times of files. It would run the programs of the checkout that built last.
# So the builds belong to one checkout until its scripts have ended, and the next one makes its sources newer.
claim_builds() {
  local stamp=$CARGO_TARGET_DIR/checkout
  mkdir -p "$CARGO_TARGET_DIR"
  exec 8>>"$stamp"
  flock --shared 8
  [ "$(cat "$stamp")" != "$ROOT" ] || return 0
  flock --nonblock 8 || die "the checkout $(cat "$stamp") is using $CARGO_TARGET_DIR: wait for it, or set CARGO_TARGET_DIR"
  [ ! -s "$stamp" ] || find "$ROOT"/{benches,build.rs,crates,proto,src,tests} -name '*.rs' -exec touch {} +
  rm -f "$CARGO_TARGET_DIR"/*/{everstep,tests.json}
  say "$ROOT" >"$stamp"
  flock --shared 8
}

folder_of_profile() {
  [[ $1 =~ ^(dev|quick|release|dist)$ ]] || die "$1 is not one of the profiles dev, quick, release and dist"
  say "$CARGO_TARGET_DIR/${1/dev/debug}"
}

# build_server PROFILE: builds the server and sets EVERSTEP to the binary, unless that is already set. EVERSTEP_PROFILE overrides PROFILE.
build_server() {
  [ -z "${EVERSTEP:-}" ] || return 0
  local profile=${EVERSTEP_PROFILE:-$1} flags=()
  EVERSTEP=$(folder_of_profile "$profile")/everstep
  [ "$profile" != dev ] || flags=("${LIKE_TESTS[@]}")
  rust_environment
  (cd "$ROOT" && cargo build --locked --profile "$profile" "${flags[@]}" --bin everstep)
  [ -x "$EVERSTEP" ] || die "cargo has not written $EVERSTEP; does its configuration name a build target?"
}

# Gives a program the features that the tests turn on, so that nothing is compiled a second time. Naming any one test has that effect.
LIKE_TESTS=(--workspace --test tidy)

# Creates the virtual environment of all Python programs here, again when requirements.txt changes.
python_environment() {
  local wanted stamp=$EVERSTEP_CACHE/venv/requirements.sum
  wanted=$(sha256sum "$ROOT/scripts/requirements.txt" | cut -d' ' -f1)
  [ -x "$PYTHON" ] && [ "$(cat "$stamp" 2>/dev/null)" = "$wanted" ] && return
  say "Creating a Python environment with the official Temporal SDK in $EVERSTEP_CACHE/venv"
  python3 -m venv --clear "$EVERSTEP_CACHE/venv"
  install_python_packages "$ROOT/scripts/requirements.txt"
  printf '%s\n' "$wanted" >"$stamp"
}

# Adds the packages of a requirements file to that environment.
install_python_packages() { "$PYTHON" -m pip -q --disable-pip-version-check install -r "$1"; }

run_pytest() {
  PYTHONPATH=$ROOT/scripts PYTHONDONTWRITEBYTECODE=1 "$PYTHON" -m pytest -q -p no:cacheprovider --timeout 600 --durations 5 "$@"
}

# Installs the packages of package-lock.json in the current folder, once. `npm ci` fails if the registry lacks packages for other
# platforms; `npm install` then installs the same versions.
install_node_packages() {
  cmp -s package-lock.json node_modules/.installed && return
  npm ci --silent --no-audit --no-fund || npm install --silent --no-audit --no-fund
  cp package-lock.json node_modules/.installed
}

# Prints a free TCP port below those that `everstep dev` picks for its nodes. It is even, because `everstep dev` also takes the next one.
# It derives from the id of the subshell in `$(free_port)`, so that two calls differ even if nothing listens on the first port yet.
free_port() {
  local port=$((10000 + BASHPID * 202 % 7000))
  while port_open "$port"; do port=$((10000 + (port - 9998) % 7000)); done
  printf '%s\n' "$port"
}

port_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Ids of background processes. `stop_started` ends them, the newest first; call it from a trap.
STARTED=()

# start LOG COMMAND…: runs a command in the background, with its output in LOG. $! is then its id.
start() {
  local log=$1
  shift
  "$@" >"$log" 2>&1 </dev/null &
  STARTED+=($!)
}

running() { kill -0 "$1" 2>/dev/null; }

# Ends a started process: SIGTERM, and SIGKILL after 10 s.
stop() {
  local pid=$1 n
  running "$pid" || return 0
  kill -TERM "$pid" 2>/dev/null || return 0
  for ((n = 0; n < 100; n++)); do
    running "$pid" || break
    sleep 0.1
  done
  kill -KILL "$pid" 2>/dev/null || true
  wait "$pid" 2>/dev/null || true
}

stop_started() {
  local i
  for ((i = ${#STARTED[@]} - 1; i >= 0; i--)); do stop "${STARTED[i]}"; done
  STARTED=()
}

# await_server ADDRESS PID LOG: waits until the server answers health checks with SERVING, at most 30 s.
await_server() {
  local address=$1 pid=$2 log=$3
  if ! "$PYTHON" "$ROOT/scripts/everstep_cluster.py" wait --address "$address" --pid "$pid"; then
    tail -n 20 "$log" >&2
    die "the server at $address did not become ready; the end of its log is above"
  fi
}

# Server settings for the golden scenarios and the SDKs' suites (tests/golden/README.md).
COMPATIBILITY_FLAGS=(
  --dynamic-config-value 'history.workflowIdReuseMinimalInterval="0s"'
  --dynamic-config-value system.enableActivityEagerExecution=true
  --dynamic-config-value system.enableCrossNamespaceCommands=false
  --dynamic-config-value matching.maxDeployments=100000
  --dynamic-config-value frontend.MaxConcurrentBatchOperationPerNamespace=1000
  --dynamic-config-value frontend.enableCancelWorkerPollsOnShutdown=true
  --dynamic-config-value 'component.callbacks.allowedAddresses=[{"Pattern":"*","AllowInsecure":true}]'
)

# start_one DIR / start_three DIR [FLAG…]: starts a server on free ports, with data and log in DIR; sets ADDRESS, WEB_PORT and SERVER_PID.
start_one() {
  local dir=$1 port
  mkdir -p "$dir"
  port=$(free_port)
  ADDRESS=127.0.0.1:$port
  WEB_PORT=$(free_port)
  start "$dir/server.log" "$EVERSTEP" server start-dev --port "$port" --ui-port "$WEB_PORT" --http-port "$(free_port)" \
    --db-filename "$dir/db" "${COMPATIBILITY_FLAGS[@]}"
  SERVER_PID=$!
  await_server "$ADDRESS" "$SERVER_PID" "$dir/server.log"
}

start_three() {
  local dir=$1 port
  shift
  mkdir -p "$dir"
  port=$(free_port)
  ADDRESS=127.0.0.1:$port
  WEB_PORT=$(free_port)
  start "$dir/server.log" "$EVERSTEP" dev --nodes 3 --db "$dir/db" --port "$port" --ui-port "$WEB_PORT" \
    --http-port "$(free_port)" "${COMPATIBILITY_FLAGS[@]}" "$@"
  SERVER_PID=$!
  await_server "$ADDRESS" "$SERVER_PID" "$dir/server.log"
}

# run_with_sdkload PROGRAM ARGUMENTS…: builds the release binary and benches/sdkload, and becomes this Python program.
run_with_sdkload() {
  python_environment
  if [[ " $* " != *" --help "* ]]; then
    build_server release
    go build -C "$ROOT/benches/sdkload" -o "$EVERSTEP_CACHE/sdkload" .
  fi
  export EVERSTEP
  exec "$PYTHON" -B "$ROOT/scripts/$1" "${@:2}"
}

# Runs the greeting workflow on the server at ADDRESS, and checks its result.
run_greeting() {
  local said
  said=$(EVERSTEP_ADDRESS=$ADDRESS timeout --foreground 60 "$PYTHON" -B "$ROOT/samples/greeting/python/greeting.py") || die "the workflow has failed"
  say "$said"
  [ "$said" = "Hello, Python!" ] || die "the workflow has a wrong result"
}

ORDER_WORKERS=(payment_worker inventory_worker shipping_worker email_worker workflow)

# start_order_workers DIR: starts the workers of samples/orders, each with its log in DIR.
start_order_workers() {
  local program
  for program in "${ORDER_WORKERS[@]}"; do start "$1/$program.log" "$PYTHON" "$ROOT/samples/orders/$program.py"; done
}

# run_orders DIR [FLAG…]: starts the workers of samples/orders for the server at ADDRESS, with their files in DIR, and runs orders.
run_orders() {
  local -x EVERSTEP_ADDRESS=$ADDRESS ORDERS_LEDGER=$1/ledger PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
  start_order_workers "$1"
  "$PYTHON" "$ROOT/samples/orders/run_orders.py" "${@:2}"
}
