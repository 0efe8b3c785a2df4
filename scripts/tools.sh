# The tools that steps of scripts/test need besides Rust, a C++ compiler and Python. Source it after lib.sh.

# Packages from conda-forge, by step. They go into $EVERSTEP_CACHE/tools/STEP.
declare -A CONDA_PACKAGES=(
  [archive]="seaweedfs=4.18 temporalio-cli=1.7.0 duckdb-cli=1.5.1 duckdb-extension-httpfs=1.5.1"
  [book]="mdbook=0.5.2 lychee=0.23.0"
  [deny]="cargo-deny=0.19.0"
  [deploy]="kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16"
  [manual]="temporalio-cli=1.7.0"
  [migration]="temporalio-cli=1.7.0"
  [platforms]="rust=1.96.0 rust-src=1.96.0"
)

# Debian's packages, by step, as PROGRAM:PACKAGE. They are installed on the machine if the program is missing.
declare -A DEBIAN_PACKAGES=(
  [units]="ps:procps"
  [cluster]="ps:procps"
  [jepsen]="ps:procps"
  [deploy]="dpkg-shlibdeps:dpkg-dev patchelf:patchelf skopeo:skopeo umoci:umoci openssl:openssl systemd-analyze:systemd"
  [manual]="curl:curl jq:jq ip:iproute2"
  [pages]="nginx:nginx-light"
)
command -v google-chrome >/dev/null || DEBIAN_PACKAGES[pages]+=" chromium-headless-shell:chromium-headless-shell"

# Python's packages, by step. mypy needs Playwright, because scripts/web_latency.py imports it.
declare -A PYTHON_REQUIREMENTS=(
  [archive]="tests/requirements.txt"
  [deploy]="tests/requirements.txt"
  [harnesses]="tests/requirements.txt"
  [migration]="tests/requirements.txt"
  [mypy]="scripts/requirements-lint.txt tests/web/requirements.txt"
  [pages]="tests/requirements.txt tests/web/requirements.txt"
  [platforms]="scripts/requirements-platforms.txt"
  [ruff]="scripts/requirements-lint.txt"
)

PATH=$PATH:/usr/sbin

# Runs a command that may mount file systems, which end with it. Without root, that takes a user namespace.
with_own_mounts() {
  if [ "$(id -u)" = 0 ]; then unshare --mount "$@"; else unshare --mount --map-root-user "$@"; fi
}

missing_debian_packages() {
  local step entry
  for step in "$@"; do
    for entry in ${DEBIAN_PACKAGES[$step]:-}; do command -v "${entry%:*}" >/dev/null || say "${entry#*:}"; done
  done
}

has_conda_packages() { [ "$(cat "$EVERSTEP_CACHE/tools/$1/installed" 2>/dev/null)" = "${CONDA_PACKAGES[$1]:-}" ]; }

needs_promtool() { [[ " $* " = *" alerts "* ]] && ! (use_tools alerts && command -v promtool >/dev/null); }

# promtool is only unpacked, because Debian's package would start a server. Newer releases have a package for it alone.
unpack_promtool() {
  local folder=$EVERSTEP_CACHE/tools/alerts package=prometheus
  as_root apt-get -qq update
  [ -z "$(apt-cache madison promtool)" ] || package=promtool
  rm -rf "$folder"
  mkdir -p "$folder"
  (cd "$folder" && apt-get -qq download "$package" && dpkg --extract "$package"_*.deb . && ln -s usr/bin bin)
}

# check_tools STEP…: says what will be installed, and fails if something is lacking that cannot be installed.
check_tools() {
  local step entry commit debian conda=() lacking=()
  debian=$(missing_debian_packages "$@" | sort -u | xargs)
  for step in "$@"; do has_conda_packages "$step" || conda+=("${CONDA_PACKAGES[$step]}"); done
  if [ -n "$debian" ]; then
    say "To install on this machine, with apt-get as root: $debian"
    can_install_debian_packages || lacking+=("apt-get with root or sudo; or install those packages by hand")
  fi
  if needs_promtool "$@"; then
    say "To unpack in $EVERSTEP_CACHE/tools, from Debian: promtool"
    can_install_debian_packages || lacking+=(promtool)
  fi
  if [ ${#conda[@]} -gt 0 ]; then
    say "To install in $EVERSTEP_CACHE/tools, from conda-forge: $(xargs -n 1 <<<"${conda[*]}" | sort -u | xargs)"
    command -v micromamba >/dev/null || lacking+=("micromamba, which installs from conda-forge: see https://mamba.readthedocs.io")
  fi
  if [[ " $* " = *" manual "* ]]; then
    # Debian's releases of these are too old for the samples.
    for entry in "go:Go 1.27" "npm:Node.js 26" "javac:Java 25" "mvn:Maven 3.10"; do
      command -v "${entry%:*}" >/dev/null || lacking+=("${entry#*:}")
    done
  fi
  for step in fmt clippy; do
    [[ " $* " != *" $step"* ]] || cargo "$step" --version >/dev/null 2>&1 || lacking+=("cargo $step: see https://rustup.rs")
  done
  if [[ " $* " =~ \ (released|upgrade|deploy)\  ]]; then
    has_commit "$RELEASE_COMMIT" || lacking+=("the release $RELEASE_COMMIT: run \`git fetch --unshallow\`")
  fi
  if [[ " $* " =~ \ (cluster|manual)\  ]]; then
    with_own_mounts true 2>/dev/null || lacking+=("the right to create namespaces with unshare, for the steps cluster and manual")
  fi
  [ ${#lacking[@]} = 0 ] || die "this machine lacks:$(printf '\n  %s' "${lacking[@]}")"
}

# install_tools STEP…
install_tools() {
  local step folder debian file
  mapfile -t debian < <(missing_debian_packages "$@")
  install_debian_packages "${debian[@]}"
  if needs_promtool "$@"; then unpack_promtool; fi
  for step in "$@"; do
    folder=$EVERSTEP_CACHE/tools/$step
    if ! has_conda_packages "$step"; then
      rm -rf "$folder"
      xargs micromamba create -y -q -p "$folder" -c conda-forge <<<"${CONDA_PACKAGES[$step]}"
      say "${CONDA_PACKAGES[$step]}" >"$folder/installed"
    fi
    for file in ${PYTHON_REQUIREMENTS[$step]:-}; do
      python_environment
      install_python_packages "$ROOT/$file"
    done
  done
}

# use_tools STEP: puts a step's tools on the PATH.
use_tools() { export PATH=$EVERSTEP_CACHE/tools/$1/bin:$PATH; }

# require_tools STEP: all of the above, for a script that runs one step.
require_tools() {
  check_tools "$1"
  install_tools "$1"
  use_tools "$1"
}
