# Runs the steps of .ci/run side by side: most of them wait for a cluster more than they compute. Source it after lib.sh.
# A job's output is printed when it ends. After a failure the other jobs go on, so that one run shows all failures.
# shellcheck shell=bash

# Each job gets a process group, which can be ended as a whole. Without job control, it would also ignore SIGINT.
set -m
job_logs=$(mktemp -d)
# The titles of the jobs that run, by their process IDs.
declare -A job_titles=()
job_times=()
failed_jobs=()
# Each job gets a control group below this one, where the machine has version 1 of them. Guests and their compilers run at a low
# priority, which then counts only within their own job.
job_groups=/sys/fs/cgroup/cpu$(sed -nE 's/^[0-9]+:cpu(,cpuacct)?://p' /proc/self/cgroup)/sampan-ci-$$
[ -w "${job_groups%/*}/cpu.shares" ] && mkdir "$job_groups" || job_groups=
# Together they keep their weight against what runs outside, such as the Linux pods of tests.
[ -z "$job_groups" ] || echo 4096 >"$job_groups/cpu.shares"

end_jobs() {
  local id
  for id in "${!job_titles[@]}"; do kill -- "-$id" 2>/dev/null || true; done
  wait 2>/dev/null
  rm -rf "$job_logs"
  [ -z "$job_groups" ] || find "$job_groups" -type d -delete || true
  restore_owner
}
trap end_jobs EXIT
trap 'exit 143' TERM INT

# job TITLE COMMAND...: starts a program or a function in the background.
job() {
  echo "started: $1 ($(date +%T))"
  (
    # The owner of the checkout is restored when all jobs have ended: one of them builds there as another user.
    unset SAMPAN_CI_OWNER
    log=$job_logs/$BASHPID
    if [ -n "$job_groups" ]; then
      mkdir "$job_groups/$BASHPID"
      echo "$BASHPID" >"$job_groups/$BASHPID/cgroup.procs"
    fi
    TIMEFORMAT='%0R %0U %0S'
    { time "${@:2}" >"$log" 2>&1; } 2>"$log.time"
  ) </dev/null &
  job_titles[$!]=$1
}

# await_room: waits until another job may start. Two always may run, and up to six while the cores have time left. So a slow
# machine runs fewer at a time, and their deadlines do not pass while they wait for a core.
await_room() {
  while collect_jobs; [ "${#job_titles[@]}" -ge 2 ]; do
    if cores_are_idle && [ "${#job_titles[@]}" -lt 6 ]; then return; fi
  done
}

# Whether a third of a core has had nothing to do for four seconds. A core that waits for the disk counts as busy.
cores_are_idle() {
  local before after
  read -r _ _ _ _ before _ </proc/stat
  sleep 4
  read -r _ _ _ _ after _ </proc/stat
  # The kernel counts in hundredths of a second.
  [ $((after - before)) -ge 133 ]
}

# Reports the jobs that have ended. `wait -n` would miss those that ended before it was called.
collect_jobs() {
  local id
  for id in "${!job_titles[@]}"; do
    kill -0 "$id" 2>/dev/null || report_job "$id"
  done
}

# report_job ID: prints the output of a job that has ended, and records its result.
report_job() {
  local id=$1 status=0 title=${job_titles[$1]} clock user system line
  wait "$id" || status=$?
  unset "job_titles[$id]"
  say "$title"
  cat "$job_logs/$id"
  sed -nE "s/^test ([^ ]+) .* <([0-9]+)\.[0-9]+s>$/\2 \1 $title/p" "$job_logs/$id" >>"$job_logs/test-times"
  if [ "$status" != 0 ]; then
    echo "FAILED: $title (exit code $status)"
    failed_jobs+=("$title")
    { say "the end of the failures of $title"; failures "$job_logs/$id"; } >>"$job_logs/failures"
    awk -v job="$title" '/^FAILED|^test [^ ]+ \.\.\. FAILED/ && ++count <= 3 { print job ": " substr($0, 1, 200) }' \
      "$job_logs/$id" >>"$job_logs/failed-names"
    return
  fi
  # A job is another process, whose `not_checked` cannot add to this one's list.
  while read -r line; do unchecked+=("$line"); done < <(sed -n 's/^NOT CHECKED: //p' "$job_logs/$id")
  read -r clock user system <"$job_logs/$id.time"
  job_times+=("$(printf '%6d %6d  %s' "$clock" $((user + system)) "$title")")
}

# failures LOG: the panics of Rust's tests, the failed steps of a scenario, or else the last lines. They are few, so that the
# end of the output has room for those of several jobs.
failures() {
  local pattern
  grep -aE '^test .* FAILED' "$1" || true
  for pattern in 'panicked at' '^FAILED' '^error'; do
    if grep -aq "$pattern" "$1"; then
      grep -a -A 11 "$pattern" "$1" | tail -n 12 | cut -c 1-300
      return
    fi
  done
  tail -n 8 "$1" | cut -c 1-300
}

# await_job TITLE: waits until the job with that title has ended.
await_job() {
  while collect_jobs; printf '%s\n' "${job_titles[@]}" | grep -Fx -- "$1" >/dev/null; do sleep 1; done
}

# finish_jobs: waits for all jobs, lists their times, and ends the script if one has failed.
finish_jobs() {
  while collect_jobs; [ "${#job_titles[@]}" != 0 ]; do sleep 1; done
  say "the ten slowest tests, in seconds"
  sort -rn "$job_logs/test-times" | awk 'NR <= 10 { printf "%6d  %s (%s)\n", $1, $2, $3 }'
  say "the steps, slowest first, in seconds on the clock and of CPU time; $SECONDS s in all"
  printf '%s\n' "${job_times[@]}" | sort -rn
  if [ "${#failed_jobs[@]}" != 0 ]; then
    # Whoever sees only the end of the output then knows the causes too.
    cat "$job_logs/failures" "$job_logs/failed-names"
    say "FAILED: ${failed_jobs[*]}"
    exit 1
  fi
}
