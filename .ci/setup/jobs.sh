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

end_jobs() {
  local id
  for id in "${!job_titles[@]}"; do kill -- "-$id" 2>/dev/null || true; done
  wait 2>/dev/null
  rm -rf "$job_logs"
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
    TIMEFORMAT='%0R %0U %0S'
    { time "${@:2}" >"$log" 2>&1; } 2>"$log.time"
  ) </dev/null &
  job_titles[$!]=$1
}

# await_jobs COUNT: waits until at most that many jobs run.
await_jobs() {
  local id status title clock user system line
  while [ "${#job_titles[@]}" -gt "$1" ]; do
    id=$(ended_job)
    if [ -z "$id" ]; then
      sleep 1
      continue
    fi
    status=0
    wait "$id" || status=$?
    title=${job_titles[$id]}
    unset "job_titles[$id]"
    say "$title"
    cat "$job_logs/$id"
    if [ "$status" != 0 ]; then
      echo "FAILED: $title (exit code $status)"
      failed_jobs+=("$title")
      { say "the end of the failures of $title"; failures "$job_logs/$id"; } >>"$job_logs/failures"
      continue
    fi
    # A job is another process, whose `not_checked` cannot add to this one's list.
    while read -r line; do unchecked+=("$line"); done < <(sed -n 's/^NOT CHECKED: //p' "$job_logs/$id")
    read -r clock user system <"$job_logs/$id.time"
    job_times+=("$(printf '%6d %6d  %s' "$clock" $((user + system)) "$title")")
  done
}

# failures LOG: the panics of Rust's tests, the failed steps of a scenario, or else the last lines. They are few, so that the
# end of the output has room for those of several jobs.
failures() {
  local pattern
  for pattern in 'panicked at' '^FAILED' '^error'; do
    if grep -aq "$pattern" "$1"; then
      grep -a -A 11 "$pattern" "$1" | tail -n 12 | cut -c 1-300
      return
    fi
  done
  tail -n 8 "$1" | cut -c 1-300
}

# Prints the ID of a job that has ended, if there is one. `wait -n` would miss those that ended before it was called.
ended_job() {
  local id
  for id in "${!job_titles[@]}"; do
    if ! kill -0 "$id" 2>/dev/null; then
      echo "$id"
      return
    fi
  done
}

# await_job TITLE: waits until the job with that title has ended.
await_job() {
  while printf '%s\n' "${job_titles[@]}" | grep -Fx -- "$1" >/dev/null; do
    await_jobs $((${#job_titles[@]} - 1))
  done
}

# finish_jobs: waits for all jobs, lists their times, and ends the script if one has failed.
finish_jobs() {
  await_jobs 0
  say "seconds on the clock and of CPU time; $SECONDS s in all"
  printf '%s\n' "${job_times[@]}"
  if [ "${#failed_jobs[@]}" != 0 ]; then
    # Whoever sees only the end of the output then knows the causes too.
    cat "$job_logs/failures"
    say "FAILED: ${failed_jobs[*]}"
    exit 1
  fi
}
