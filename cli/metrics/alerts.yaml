# Alert rules for Prometheus, as `penstock metrics --alerts` prints them. List this file under `rule_files`.
#
# Run `penstock metrics --listen` next to each node, and put all nodes of a broker into one scrape job, because the
# rules use the label `job` as the broker's name. Rules about individual queues need --queues. Adjust the thresholds.
groups:
  - name: penstock
    rules:
      # Ask all voters whether they know a primary, because a new primary may not be a scrape target yet.
      - alert: PenstockNoPrimary
        expr: >-
          max by (job) ((penstock_primary_known unless penstock_voter == 0) or 0 * penstock_up
          or (up == 0 and on (job, instance) last_over_time(penstock_up[7d]))) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no primary: nothing can be published or consumed"
          description: >-
            More than half of the nodes must be running and connected to each other. Start the missing nodes, which
            penstock node list or the other nodes' logs name. If most nodes are gone forever, read: penstock cluster
            force-new --help

      # If a whole machine dies, so does its exporter, and only Prometheus's own series `up` is left.
      - alert: PenstockDown
        expr: penstock_up == 0 or (up == 0 and on (job, instance) last_over_time(penstock_up[7d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The broker at {{ $labels.instance }} does not answer"
          description: >-
            penstock health --ready shows why. Check the broker's log and restart it. If it is running, check that its
            penstock metrics process runs and has a valid token.

      - alert: PenstockNodeDisconnected
        expr: penstock_member_connected == 0 and on (job, instance) penstock_primary == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The primary of {{ $labels.job }} cannot reach node {{ $labels.member }}"
          description: >-
            Start or replace the node, because losing another one may stop the broker. penstock node list shows a
            reason, if one is known.

      - alert: PenstockNodeBehind
        expr: max by (job, member) (penstock_member_lag_bytes) > 16 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.member }} of {{ $labels.job }} lacks {{ $value | humanize1024 }}B of the log"
          description: >-
            It cannot take over, and does not count towards a majority. Watch lag_bytes in penstock cluster status. If
            it does not fall, give the node a faster disk or network.

      - alert: PenstockLittleRoom
        expr: >-
          penstock_storage_room_bytes < 0.1 * (penstock_storage_room_bytes + penstock_storage_used_bytes)
          or penstock_storage_room_bytes < 100e6
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of storage left before publishing stops"
          description: "Consume, purge or delete messages, or enlarge the disk or [storage] map_size."

      - alert: PenstockSlowCommits
        expr: histogram_quantile(0.99, rate(penstock_commit_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One of 100 commits on {{ $labels.instance }} takes longer than {{ $value | humanizeDuration }}"
          description: >-
            All clients wait for commits. Move the data to a faster disk, or to a disk that other programs do not use.

      - alert: PenstockQueueStuck
        expr: >-
          max by (job, queue) (penstock_queue_oldest_seconds) > 15 * 60
          and max by (job, queue) (penstock_queue_messages{state="ready"}) > 0
          and max by (job, queue) (sum without (outcome) (increase(penstock_queue_settled_total[15m]))) == 0
          unless max by (job, queue) (penstock_queue_paused) == 1
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.queue }} wait for {{ $value | humanizeDuration }}, and none has ended for 15 min"
          description: "penstock job explain {{ $labels.queue }} shows why a job is not running. If such long jobs are normal, raise both thresholds."

      - alert: PenstockNoConsumer
        expr: >-
          max by (job, queue) (penstock_queue_messages{state="ready"}) > 0
          and max by (job, queue) (penstock_queue_consumers) == 0
          unless max by (job, queue) (penstock_queue_paused) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nobody consumes {{ $labels.queue }}, which has {{ $value }} messages"
          description: >-
            Start the queue's pool or consumer. penstock pool list and penstock client list show what is connected.

      - alert: PenstockQueuePaused
        expr: >-
          max by (job, queue) (penstock_queue_paused) == 1
          and max by (job, queue) (penstock_queue_messages{state="ready"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has been paused for 15 min, and messages wait"
          description: "If this is unintended, run: penstock queue resume {{ $labels.queue }}"

      - alert: PenstockQueueFull
        expr: max by (job, queue) (penstock_queue_full_ratio) > 0.95
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is {{ $value | humanizePercentage }} full: it refuses messages, or soon will"
          description: >-
            Add consumers, purge messages, or raise the limits: penstock queue configure {{ $labels.queue }} --help

      - alert: PenstockDeadJobs
        expr: max by (job) (increase(penstock_job_settled_total{outcome="dead"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} have failed permanently within the last 10 min"
          description: >-
            Read the errors in penstock job list --status dead, and fix their cause.

      - alert: PenstockDeadLetters
        expr: max by (job) (penstock_dead_letters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} dead letters of {{ $labels.job }} need attention"
          description: >-
            penstock health --all shows in which queues. Fix the cause and run penstock job retry QUEUE --all, or delete
            the messages with penstock queue purge QUEUE.dead

      - alert: PenstockOldMessages
        expr: >-
          max by (job) (penstock_oldest_seconds) > 60 * 60
          and max by (job) (penstock_messages{state="ready"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A message of {{ $labels.job }} is not done after {{ $value | humanizeDuration }}"
          description: >-
            penstock top --sort age shows its queue, and penstock job explain QUEUE shows why it waits. If you delay
            messages for longer, raise the limit.

      - alert: PenstockQueuesOmitted
        expr: max by (job) (penstock_queues_omitted) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Per-queue rules do not cover {{ $value }} queues and topics of {{ $labels.job }}"
          description: "Select the queues that matter with penstock metrics --queues, and then delete this rule."

      - alert: PenstockPoolRestarts
        expr: max by (job, host, pool, pid) (increase(penstock_pool_restarts_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The pool {{ $labels.pool }} on {{ $labels.host }} keeps restarting its workers"
          description: >-
            Workers are crashing, or are killed because jobs are cancelled or time out. Find those jobs in the pool's
            log. Fix their task, or raise its limits.

      - alert: PenstockScheduleStopped
        expr: max by (job, schedule) (penstock_schedule_stopped) == 1
        labels: {severity: warning}
        annotations:
          summary: "The schedule {{ $labels.schedule }} has paused itself"
          description: >-
            Fix the reason in penstock schedule show {{ $labels.schedule }}, and then run: penstock schedule resume {{
            $labels.schedule }}

      - alert: PenstockNoticesFailing
        expr: penstock_notices_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The broker at {{ $labels.instance }} cannot deliver {{ $value }} notices"
          description: >-
            penstock job notify --list tells why. If you correct [notify], do so on all nodes and restart them.

      - alert: PenstockClock
        expr: abs(penstock_clock_ahead_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the primary's clock"
          description: >-
            Schedules and due times follow the clock of the primary. Synchronize the clocks of all nodes, for example
            with: timedatectl set-ntp true

      - alert: PenstockBug
        expr: >-
          increase(penstock_internal_errors_total[15m]) > 0
          or penstock_failed_entry > 0
          or delta(penstock_skipped_entries[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The broker at {{ $labels.instance }} had an internal error"
          description: "Please report the traceback in its log. A request that hits a bug changes nothing, but if penstock status shows skipped_entries, some changes are missing."
