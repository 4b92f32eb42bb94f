#!/usr/bin/env bash
# An HTTP/JSON client that makes pauses and watches them, through changes of the leader.
# The file `go` starts the pauses, and the file `stop` ends them. A `resumed` event ends the program.
set -euo pipefail

IFS=, read -ra nodes <<<"$NODES"
node=0

fail() { echo "session.sh: $*" >&2; exit 1; }
next_node() { node=$(((node + 1) % ${#nodes[@]})); }
transient_code() { [[ $1 =~ ^(UNAVAILABLE|DEADLINE_EXCEEDED|RESOURCE_EXHAUSTED)$ ]]; }
# These exit codes of curl mean a refused, broken or silent connection.
transient_exit() { [[ $1 =~ ^(7|16|18|28|35|52|55|56|92)$ ]]; }

# Usage: api SERVICE/METHOD [OPTIONS]. The call goes to the current node, and curl replaces the calling subshell.
api() {
  exec curl -sN --cacert ca.pem --cert client.pem --key client.key --connect-timeout 3 \
    --connect-to "::${nodes[node]}" "https://$SERVER_NAME/twinsite.v1.$1" "${@:2}"
}

# The background job waits by reading a pipe from the main process.
# That pipe closes when the main process ends, even by SIGKILL.
nap() { read -rt "$1" || (($? > 128)) || exit 0; }

# Every attempt of one pause has the same request id.
pause() {
  local request response status
  request="{\"mutation\": {\"request_id\": \"$1-$SRANDOM$SRANDOM\"}, \"duration_ms\": 600000, \"reason\": \"$1\"}"
  while true; do
    response=$(api MaintenanceService/Pause --fail-with-body --max-time 5 --json "$request") && break
    status=$?
    if ((status == 22)); then
      transient_code "$(jq -r .error.code <<<"$response")" || fail "Pause: $response"
    else
      transient_exit $status || fail "Pause: curl exited with $status"
    fi
    next_node
    nap 0.2
  done
  jq -c --arg reason "$1" '{made: $reason, revision}' <<<"$response"
}

make_pauses() {
  trap '(($? == 0)) || kill $$' EXIT
  local count=0
  until [[ -e go ]]; do nap 0.05; done
  until [[ -e stop ]]; do
    pause "bash-$((++count))"
    nap 0.05
  done
  echo '{"done": true}'
}

# The filter turns each message into lines of a word and its value. It drops a line that a disconnect cut short.
filter='fromjson?
  | (.error // empty | "error \(.code) \(tojson)"),
    (.snapshot // empty | "ready"),
    (.change // empty | .revision as $revision | .events[]
      | (.paused // empty | "seen \({seen: .reason, revision: $revision} | tojson)"), (.resumed // empty | "resumed")),
    (.snapshot // .change // .bookmark // empty | "position from_revision=\(.revision)&generation=\(.generation)")'

# One stream runs until it fails. The variable `position` then says where the next one starts.
watch() {
  local word value curl status=0
  # The speed limit ends a silent stream. A broken pipe ends curl and jq after the main process.
  exec 4< <(api "ClusterService/Watch?kinds=paused&kinds=resumed&$position" --speed-limit 1 --speed-time 3 3>&-)
  curl=$!
  exec 5< <(exec jq -rR --unbuffered "$filter" <&4 3>&- 4<&-) 4<&-
  trap "exec 3>&-; kill $curl 2>/dev/null || true; wait" EXIT
  while read -r word value <&5; do
    case $word in
      ready) echo '{"ready": true}' ;;
      seen) echo "$value" ;;
      position) position=$value ;;
      resumed) echo '{"finished": true}'; exit 0 ;;
      # OUT_OF_RANGE is fatal, because a new snapshot would skip events.
      error) transient_code "${value%% *}" || fail "Watch: ${value#* }" ;;
    esac
  done
  wait $! || fail "Watch: jq exited with $?"
  wait $curl || transient_exit $((status = $?)) || fail "Watch: curl exited with $status"
}

exec 3> >(make_pauses)
position=from_revision=0
while true; do
  watch
  next_node
  sleep 0.2
done
