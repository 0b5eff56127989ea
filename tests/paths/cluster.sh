# Three nodes on this machine, for the scripts beside this file. They name the program that each
# node runs:  source "$(dirname "$0")/cluster.sh" node
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
unset RUSTFLAGS

program=$1
"${CARGO:-cargo}" program quorate --bin "$program"
programs=$(realpath "${CARGO_TARGET_DIR:-target}")/debug
quorate=$programs/quorate

dir=$(mktemp -d)
declare -A pids=()
finish() {
    local code=$?
    [ "$code" = 0 ] || tail -n +1 "$dir"/n*.log
    [ ${#pids[@]} = 0 ] || kill "${pids[@]}" 2>/dev/null || true
    rm -rf "$dir"
    exit "$code"
}
trap finish EXIT

now() { echo $((${EPOCHREALTIME/./} / 1000)); }

"$quorate" certs new --cluster demo --nodes 3 --out "$dir/certs" >/dev/null
"$quorate" certs add operator-anna --out "$dir/certs" >/dev/null
port=$((20000 + RANDOM % 10000))

# The listen address of node $1.
at() { echo "127.0.0.1:$((port + $1))"; }

# Starts node $1 in the background. Node 1 reads its standard input from the FIFO $dir/n1.in.
# If there is a program $dir/3, node 3 runs that one.
start() {
    [ -p "$dir/n$1.in" ] || mkfifo "$dir/n$1.in"
    local file=$programs/$program
    [ ! -x "$dir/$1" ] || file=$dir/$1
    QUORATE_HOME=$dir/certs/n$1 "$file" "$(at "$1")" "$(at 1)" \
        0<>"$dir/n$1.in" >>"$dir/n$1.log" 2>&1 &
    pids[$1]=$!
    disown
}

# Waits at most a minute for a command to succeed.
await() {
    local limit=$(($(now) + 60000))
    until "$@"; do
        [ "$(now)" -lt "$limit" ] || { echo "still not: $*"; return 1; }
        sleep 0.05
    done
}

# Waits until the last status line of every running node shows the status $1 and the same leader.
agree() {
    local said node
    has_agreed() {
        said=$(for node in "${!pids[@]}"; do
            grep -sE '^(healthy|degraded|unavailable)' "$dir/n$node.log" | tail -n 1 || echo "no status"
        done | sort -u)
        for node in "${!pids[@]}"; do kill -0 "${pids[$node]}" || exit 1; done
        [[ $said =~ ^($1),\ n([0-9]+)\ leads$ ]] && leader=${BASH_REMATCH[2]}
    }
    await has_agreed "$1"
}
