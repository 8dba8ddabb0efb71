a-cron-job-is-edited-during-a-run:
  - CronJob: {schedule: "@every 5s", concurrencyPolicy: Forbid, pod: {containers: [{run: "log runs; await go"}]}}
  - see: runs
  - sleep: 6
  - patch: {CronJob/x: {spec: {suspend: true}}}
  - see: runs
  - touch: go
  - see: Complete
  - patch: {CronJob/x: {spec: {successfulJobsHistoryLimit: 0}}}
  - see: ^log

a-job-uses-up-its-retries:
  - Job: {backoffLimit: 1, pod: {containers: [{run: "log runs; exit 3"}]}}
  - see: Failed .BackoffLimitExceeded

a-job-uses-up-its-restarts:
  - Job: {backoffLimit: 1, pod: {restartPolicy: OnFailure, containers: [{run: exit 3}], terminationGracePeriodSeconds: 5}}
  - see: Failed .BackoffLimitExceeded

a-job-passes-its-deadline:
  - Job: {pod: &slow {containers: [{run: "trap 'await go; exit 0' TERM; log runs; idle"}]}}
  - see: ready 1
  - patch: {Job/x: {spec: {activeDeadlineSeconds: 1}}}
  - see: FailureTarget
  - touch: go
  - see: Failed .DeadlineExceeded

a-job-is-suspended:
  - Job: {backoffLimit: 0, pod: {containers: [{run: "log runs; idle"}]}}
  - see: ready 1
  - patch: {Job/x: {spec: {suspend: true}}}
  - see: Suspended
  - patch: {Job/x: {spec: {suspend: false}}}
  - see: ready 1

the-pod-of-a-job-is-deleted:
  - Job: {pod: *slow}
  - see: ready 1
  - delete: Pod
  - see: runs.*runs
  - touch: go
  - see: ready 1, failed

a-job-replaces-only-ended-pods:
  - Job: {podReplacementPolicy: Failed, pod: {containers: [{run: "trap 'await go; exit 3' TERM; log runs; idle"}]}}
  - see: ready 1
  - delete: Pod
  - see: terminating 1
  - touch: go
  - see: runs.*runs

a-failure-policy:
  - Job:
      backoffLimit: 0
      podFailurePolicy: {rules: [{action: Ignore, onExitCodes: {operator: In, values: [3]}}, {action: FailJob, onExitCodes: {operator: NotIn, values: [3]}}]}
      pod: {containers: [{run: "first && exit 3; exit 4"}]}
  - see: Failed .PodFailurePolicy

one-index-fails:
  - Job:
      completionMode: Indexed
      completions: 3
      parallelism: 3
      backoffLimitPerIndex: 0
      pod: {containers: [{run: "mark $HOSTNAME; [ $JOB_COMPLETION_INDEX != 1 ]"}]}
  - see: Failed .FailedIndexes

a-success-policy:
  - Job:
      completionMode: Indexed
      completions: 2
      parallelism: 2
      successPolicy: {rules: [{succeededIndexes: "0"}]}
      pod: {containers: [{run: "mark $HOSTNAME; await $HOSTNAME"}]}
  - see: ready 2
  - touch: x-0
  - see: Complete .Succ

the-parallelism-of-a-job-shrinks:
  - Job: {completions: 2, parallelism: 2, backoffLimit: 0, pod: {containers: [{run: "log runs; await go"}]}}
  - see: ready 2
  - patch: {Job/x: {spec: {parallelism: 1}}}
  - see: active 1
  - touch: go
  - see: Complete .Comp
  - patch: {Job/x: {spec: {ttlSecondsAfterFinished: 0}}}
  - see: ^log
