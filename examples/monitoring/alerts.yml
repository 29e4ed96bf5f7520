# Alert rules for Prometheus. docs/reference/metrics.md explains the metrics.
groups:
  - name: shared-state
    rules:
      - alert: SharedStateNotProcessing
        expr: |
          sum by (scenario) (shared_state_tasks_running * on (instance) group_left (scenario) shared_state_build_info) == 0
            or absent(shared_state_tasks_running)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: No instance processes partitions
          description: States do not change any more. /readyz of each instance says why.

      - alert: SharedStateSourceLag
        expr: max by (partition) (shared_state_source_lag_records) > 10000
        for: 5m
        labels: { severity: page }
        annotations:
          summary: Reports of partition {{ $labels.partition }} wait for more than 5 minutes
          description: The instances receive more reports than they process, or a partition stands still.

      - alert: SharedStateBehind
        expr: shared_state_behind_seconds > 10
        for: 5m
        labels: { severity: page }
        annotations:
          summary: The state of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind
          description: Reports wait in Kafka, so alarms are late and /v1/list answers 503. Look for overload or an open transaction.

      - alert: SharedStatePartitionStandsStill
        # With few reports, the lag needs hours to become large. But it never shrinks.
        expr: |
          resets(shared_state_source_lag_records[10m]) == 0
            and min_over_time(shared_state_source_lag_records[10m]) > 0
            and shared_state_source_lag_records > shared_state_source_lag_records offset 10m
        labels: { severity: page }
        annotations:
          summary: The lag of partition {{ $labels.partition }} has only grown for 10 minutes
          description: The states of its objects are out of date. /readyz of {{ $labels.instance }} says why.

      - alert: SharedStateInstanceGone
        # The median ignores the extra instances of a rolling upgrade. After scaling down, the alert ends within 3 hours.
        expr: |
          count by (scenario, application) (shared_state_build_info)
            < quantile_over_time(0.5, count by (scenario, application) (shared_state_build_info)[6h:1m])
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Fewer instances of {{ $labels.application }} run than usual
          description: If only one is left, its partitions have no standby.

      - alert: SharedStateReportsDeletedUnread
        # An instance that starts after an outage can have the whole number in its first sample.
        expr: |
          sum by (instance) (increase(shared_state_deleted_records_total[10m])) > 0
            or sum by (instance) (shared_state_deleted_records_total unless last_over_time(shared_state_deleted_records_total[5m] offset 10m)) > 0
        labels: { severity: ticket }
        annotations:
          summary: Reports were deleted before {{ $labels.instance }} read them
          description: Give the reports topic a longer retention.ms than the longest outage.

      - alert: SharedStateReportsTruncated
        expr: |
          sum by (instance) (increase(shared_state_truncated_records_total[10m])) > 0
            or sum by (instance) (shared_state_truncated_records_total unless last_over_time(shared_state_truncated_records_total[5m] offset 10m)) > 0
        labels: { severity: ticket }
        annotations:
          summary: Kafka has lost reports that {{ $labels.instance }} had processed
          description: Reports that were not processed yet may be lost, too. Look for an unclean leader election.

      - alert: SharedStateDeadLetters
        expr: sum by (reason) (increase(shared_state_dead_letters_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: Reports are rejected ({{ $labels.reason }})
          description: The topic with the dead letters has the records and the details.

      - alert: SharedStateAgentsSilent
        expr: |
          sum(increase(shared_state_votes_expired_total[5m])) > 100
            or sum(increase(shared_state_votes_expired_total[5m])) > sum(shared_state_objects)
        labels: { severity: ticket }
        annotations:
          summary: Many votes expired because agents fell silent
          description: Objects without enough votes become UNDETERMINED.

      - alert: SharedStateAllAgentsSilent
        expr: |
          (sum by (application) (shared_state_objects{verdict="UNDETERMINED"} * on (instance) group_left (application) shared_state_build_info) > 0)
            == sum by (application) (shared_state_objects * on (instance) group_left (application) shared_state_build_info)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: All objects of {{ $labels.application }} are undetermined
          description: Too few agents report, so an attack would not be noticed.

      - alert: SharedStateExpectedAgentSilent
        # All instances of an application export the same value.
        expr: |
          max by (application, agent) (shared_state_agent_silent * on (instance) group_left (application) shared_state_build_info) == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: Agent {{ $labels.agent }} of {{ $labels.application }} is silent
          description: The page's tab Agents says when it was last heard, and whether its messages are refused.

      - alert: SharedStateExpectedAgentDisagrees
        expr: |
          max by (application, agent) (shared_state_agent_disagrees * on (instance) group_left (application) shared_state_build_info) == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: Agent {{ $labels.agent }} of {{ $labels.application }} is alone in many alarms
          description: Either it is wrong, or the other agents miss these alarms. If it is wrong, mute it on the page.

      - alert: SharedStateSignatureFailures
        expr: sum by (instance) (increase(shared_state_signature_failures_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: Records without a valid signature reach {{ $labels.instance }}
          description: An agent has a wrong key, or a writer uses another's name. The dead letters have the records.

      - alert: SharedStateCommitsFail
        expr: sum by (instance) (increase(shared_state_commits_total{outcome!="committed"}[5m])) > 3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: Transactions of {{ $labels.instance }} fail again and again
          description: The log of the instance has the reason.

      - alert: SharedStateStoreDiscarded
        expr: sum by (instance, reason) (increase(shared_state_stores_discarded_total[1h])) > 0
        labels: { severity: ticket }
        annotations:
          summary: A store of {{ $labels.instance }} was discarded ({{ $labels.reason }})
          description: It is restored from the changelog. If this repeats, check the disk.

      - alert: SharedStateUnexpectedGroupMembers
        expr: max(shared_state_unexpected_group_members) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: A consumer has joined the application's consumer group
          description: It can move the application's offsets. The log names it; give it another group.id.

  - name: notifier
    rules:
      - alert: NotifierMailsWait
        expr: max(notifier_oldest_record_age_seconds) > 300
        for: 1m
        labels: { severity: page }
        annotations:
          summary: Changes wait for more than 5 minutes to be mailed
          description: /readyz of the notifier has the answer of the mail server.

      - alert: NotifierMailsRefused
        expr: sum(increase(notifier_mails_refused_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: The mail server refuses mails for good
          description: The changes are in the topic with the dead letters.

      - alert: NotifierGone
        # For each application that has had a notifier in the last week, and if there is no notifier at all.
        expr: |
          (max by (application) (max_over_time(notifier_build_info{application!=""}[7d]))
            unless on (application) (notifier_build_info and on (instance) notifier_active == 1))
            or on () (sum(notifier_active) == 0 or absent(notifier_active))
        for: 2m
        labels: { severity: page }
        annotations:
          summary: No notifier reads the states
          description: Nobody is mailed.
