# shellcheck shell=sh
# The commands of the stories' scripts. /s is the story's directory, and $C the container's name.

# log WORD...: adds a line to the story's log, which shows the order of things.
log() { echo "$C $*" >>/s/log; }
# mark WORD: the same for what happens in no certain order.
mark() { touch "/s/marks/$C-$1"; }
# await FILE: waits for the step `touch: FILE`.
await() { until [ -e "/s/$1" ]; do sleep 0.5; done; }
# first [WORD]: succeeds once in a story for each container name and word.
first() { mkdir "/s/first-$C-${1:-}" 2>/dev/null; }
idle() {
  mark idles
  while :; do
    sleep 3600 &
    wait
  done
}
# Serves the story's directory.
serve() {
  httpd -p 8080 -h /s
  idle
}
# report SCRIPT: keeps showing the output of a script.
report() {
  while :; do
    (eval "$1") >"/s/report-$C" 2>/dev/null
    mv "/s/report-$C" "/s/reports/$C"
    sleep 1
  done
}
# files DIRECTORY: prints the names in it, each with its content.
files() { for file in "$1"/*; do [ ! -e "$file" ] || echo "$file=$(cat "$file")"; done; }

trap 'exit 0' TERM
