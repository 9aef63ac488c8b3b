# Alert rules for Prometheus. Only the leader reports jobs, so the rules aggregate over coordinators.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastCoordinatorDown
        expr: >-
          up{job="holdfast"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Coordinator {{ $labels.instance }} is down. Start it again, or replace it with `holdfast members replace`.
      - alert: HoldfastNoLeader
        expr: >-
          max by (job) (holdfast_raft_leader) == 0 or max by (job) (up{job="holdfast"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The cluster has no leader, so jobs commit no output. A majority of the coordinators must be up.
      - alert: HoldfastCoordinatorFault
        expr: >-
          max by (job, kind) (holdfast_problems{kind=~"coordinator-(disk|link|clock)-.+"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            A coordinator has the problem {{ $labels.kind }}. `holdfast status` names the coordinator, and has advice.
      - alert: HoldfastWorkerMemoryHigh
        expr: >-
          max by (job, tm_id) (holdfast_taskmanager_memoryUsedBytes / holdfast_taskmanager_memoryLimitBytes) > 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Worker {{ $labels.tm_id }} uses more than 80 % of its memory limit. At 90 % it stops its largest job.
      - alert: HoldfastCertificateExpires
        expr: >-
          min by (job, certificate) (holdfast_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            The {{ $labels.certificate }} certificate expires within 30 days. Renew it with `holdfast certificates`.
      - alert: HoldfastJobFailed
        expr: >-
          max by (job, job_id, job_name) (holdfast_job_state{state="FAILED", job_name!="collect"}) == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} has failed for good. `holdfast exceptions {{ $labels.job_id }}` shows the cause.
      - alert: HoldfastJobNotRunning
        expr: >-
          max by (job, job_id, job_name) (holdfast_job_state{state=~"CREATED|RESTARTING"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} is not running. `holdfast status` shows what it waits for.
      - alert: HoldfastJobRestartsOften
        expr: >-
          sum by (job, job_id, job_name) (increase(holdfast_job_restarts_total[15m])) > 4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} restarts often. `holdfast exceptions {{ $labels.job_id }}` shows the cause.
      - alert: HoldfastCheckpointsStalled
        expr: >-
          max by (job, job_id, job_name) (holdfast_lastCheckpoint_age_seconds > 10 * (holdfast_checkpoint_interval_seconds > 0))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} has completed no checkpoint for ten intervals, so exactly-once sinks publish nothing.
      - alert: HoldfastEventTimeLag
        expr: >-
          max by (job, job_id, job_name) (holdfast_watermarkLag) > 15 * 60 * 1000
          or max by (job, job_id, job_name) (holdfast_currentEmitEventTimeLag) > 15 * 60 * 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The watermark or a CDC source of job {{ $labels.job_name }} is more than 15 minutes behind the clock.
      - alert: HoldfastSourceBacklogGrows
        expr: >-
          sum by (job, job_id, job_name) (holdfast_pendingRecords) > 10000
          and sum by (job, job_id, job_name) (deriv(holdfast_pendingRecords[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} reads its topics more slowly than they are written.
      - alert: HoldfastLateRows
        expr: >-
          sum by (job, job_id, job_name) (increase(holdfast_numLateRecordsDropped[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} drops late rows. Increase the delay of its watermark.
      - alert: HoldfastBadRecords
        expr: >-
          sum by (job, job_id, job_name) (increase(holdfast_numBadRecordsSkipped[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} skips records that it cannot parse. `holdfast job {{ $labels.job_id }}` shows the first.
      - alert: HoldfastDeadLetters
        expr: >-
          sum by (job, job_id, job_name) (increase(holdfast_numDeadLetterRecords[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            Job {{ $labels.job_name }} writes records to a dead-letter table.
      - alert: HoldfastProblem
        expr: >-
          max by (job, kind) (holdfast_problems{problem_severity="error"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The cluster reports a problem of the kind {{ $labels.kind }}. `holdfast status` has the details and advice.
