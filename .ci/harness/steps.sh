# The steps of a scenario. Needs $work, $kubectl, and the counters $passed and $failed.
# step TEXT PATTERN COMMAND...: the command succeeds and its output matches.
step() { check 0 "$@"; }
# refused TEXT PATTERN COMMAND...: the command fails and its output matches.
refused() { check 1 "$@"; }
check() {
  local wanted=$1 text=$2 pattern=$3 output code=0 limit=()
  shift 3
  # A function of the scenario has to limit its own time.
  declare -F "$1" >/dev/null || limit=(timeout 120)
  output=$("${limit[@]}" "$@" 2>&1 </dev/null) || code=$?
  if { { [ "$wanted" = 0 ] && [ "$code" = 0 ]; } || { [ "$wanted" = 1 ] && [ "$code" != 0 ]; }; } &&
    grep -qE -- "$pattern" <<<"$output"; then
    passed=$((passed + 1)); echo "ok      $text"
  else
    failed=$((failed + 1)); echo "FAILED  $text"
    echo "        command: $* (exit $code), wanted: $pattern"
    head -n 30 <<<"$output" | sed 's/^/        | /'
  fi
}
# within SECONDS TEXT PATTERN COMMAND...: a step that is repeated until it passes, for up to that time.
within() {
  local end=$((SECONDS + $1)) output
  shift
  while [ $SECONDS -lt $end ]; do
    output=$("${@:3}" 2>&1 </dev/null) && grep -qE -- "$2" <<<"$output" &&
      { passed=$((passed + 1)); echo "ok      $1"; return; }
    sleep 1
  done
  step "$@"
}
# "k" is a program, so that timeout and pipes work with it.
mkdir "$work/bin"
PATH=$work/bin:$PATH
ln -s "$kubectl" "$work/bin/k"
