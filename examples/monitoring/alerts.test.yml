# promtool test rules examples/monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      # The counter exists with 0 from the start, so that its first increase shows.
      - series: 'shared_state_dead_letters_total{instance="a", reason="malformed"}'
        values: 0 0 1 1
      - series: 'shared_state_dead_letters_total{instance="a", reason="truncated"}'
        values: 0 0 0 0
    alert_rule_test:
      - eval_time: 1m
        alertname: SharedStateDeadLetters
        exp_alerts: []
      - eval_time: 3m
        alertname: SharedStateDeadLetters
        exp_alerts:
          - exp_labels: { severity: ticket, reason: malformed }
            exp_annotations:
              summary: Reports are rejected (malformed)
              description: The topic with the dead letters has the records and the details.

  - interval: 1m
    input_series:
      - series: 'shared_state_tasks_running{instance="a"}'
        values: 8 0 0 0
      - series: 'shared_state_tasks_running{instance="b"}'
        values: 0 8 0 0
      - series: 'shared_state_build_info{instance="a", scenario="site-attack", version="0.1.0"}'
        values: 1 1 1 1
      - series: 'shared_state_build_info{instance="b", scenario="site-attack", version="0.1.0"}'
        values: 1 1 1 1
    alert_rule_test:
      - eval_time: 1m
        alertname: SharedStateNotProcessing
        exp_alerts: []
      - eval_time: 3m
        alertname: SharedStateNotProcessing
        exp_alerts:
          - exp_labels: { severity: page, scenario: site-attack }
            exp_annotations:
              summary: No instance processes partitions
              description: States do not change any more. /readyz of each instance says why.

  - interval: 1m
    input_series:
      - series: 'shared_state_source_lag_records{instance="a", partition="3"}'
        values: 20000x7
      - series: 'shared_state_source_lag_records{instance="a", partition="4"}'
        values: 20000 0 0 0 0 0 0 0
    alert_rule_test:
      - eval_time: 6m
        alertname: SharedStateSourceLag
        exp_alerts:
          - exp_labels: { severity: page, partition: "3" }
            exp_annotations:
              summary: Reports of partition 3 wait for more than 5 minutes
              description: The instances receive more reports than they process, or a partition stands still.

  - interval: 1m
    input_series:
      - series: 'notifier_oldest_record_age_seconds{instance="n"}'
        values: 0 400 460 520
      - series: 'notifier_active{instance="n"}'
        values: 1 1 1 1
    alert_rule_test:
      - eval_time: 2m
        alertname: NotifierMailsWait
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: Changes wait for more than 5 minutes to be mailed
              description: /readyz of the notifier has the answer of the mail server.
      - eval_time: 3m
        alertname: NotifierGone
        exp_alerts: []

  - interval: 1m
    input_series:
      - series: 'shared_state_deleted_records_total{instance="a"}'
        values: _ 500 500 500
      - series: 'shared_state_deleted_records_total{instance="b"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 2m
        alertname: SharedStateReportsDeletedUnread
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: Reports were deleted before a read them
              description: Give the reports topic a longer retention.ms than the longest outage.

  - interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 2m
        alertname: SharedStateNotProcessing
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: No instance processes partitions
              description: States do not change any more. /readyz of each instance says why.
      - eval_time: 2m
        alertname: NotifierGone
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: No notifier reads the states
              description: Nobody is mailed.

  - name: a partition with few reports stands still
    interval: 1m
    input_series:
      - series: 'shared_state_source_lag_records{instance="a", partition="3"}'
        values: 1+2x20
      - series: 'shared_state_source_lag_records{instance="a", partition="4"}'
        values: 5 9 3 4 8 12 2 7 9 11 6 13 14
      - series: 'shared_state_source_lag_records{instance="a", partition="5"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 12m
        alertname: SharedStatePartitionStandsStill
        exp_alerts:
          - exp_labels: { severity: page, instance: a, partition: "3" }
            exp_annotations:
              summary: The lag of partition 3 has only grown for 10 minutes
              description: The states of its objects are out of date. /readyz of a says why.

  - name: one of two instances is gone; a third one ran only during an upgrade
    interval: 1m
    input_series:
      - series: 'shared_state_build_info{instance="a", scenario="site-attack", application="eu"}'
        values: 1x80
      - series: 'shared_state_build_info{instance="b", scenario="site-attack", application="eu"}'
        values: 1x60 stale
      - series: 'shared_state_build_info{instance="c", scenario="site-attack", application="eu"}'
        values: _x30 1 1 stale
    alert_rule_test:
      - eval_time: 50m
        alertname: SharedStateInstanceGone
        exp_alerts: []
      - eval_time: 68m
        alertname: SharedStateInstanceGone
        exp_alerts:
          - exp_labels: { severity: ticket, scenario: site-attack, application: eu }
            exp_annotations:
              summary: Fewer instances of eu run than usual
              description: If only one is left, its partitions have no standby.

  - name: all agents of one of two applications are silent
    interval: 1m
    input_series:
      - series: 'shared_state_build_info{instance="a", application="eu"}'
        values: 1x10
      - series: 'shared_state_objects{instance="a", verdict="CLEAR"}'
        values: 20 0x9
      - series: 'shared_state_objects{instance="a", verdict="UNDETERMINED"}'
        values: 0 20x9
      - series: 'shared_state_votes_expired_total{instance="a"}'
        values: 0 60x9
      - series: 'shared_state_build_info{instance="b", application="us"}'
        values: 1x10
      - series: 'shared_state_objects{instance="b", verdict="CLEAR"}'
        values: 19x10
      - series: 'shared_state_objects{instance="b", verdict="UNDETERMINED"}'
        values: 1x10
    alert_rule_test:
      - eval_time: 4m
        alertname: SharedStateAllAgentsSilent
        exp_alerts:
          - exp_labels: { severity: page, application: eu }
            exp_annotations:
              summary: All objects of eu are undetermined
              description: Too few agents report, so an attack would not be noticed.
      - eval_time: 4m
        alertname: SharedStateAgentsSilent
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: Many votes expired because agents fell silent
              description: Objects without enough votes become UNDETERMINED.

  - name: one of two applications has lost its notifier
    interval: 1m
    input_series:
      - series: 'notifier_build_info{instance="m", application="eu"}'
        values: 1x20
      - series: 'notifier_active{instance="m"}'
        values: 1x20
      - series: 'notifier_build_info{instance="n", application="us"}'
        values: 1x5 stale
      - series: 'notifier_active{instance="n"}'
        values: 1x5 stale
    alert_rule_test:
      - eval_time: 5m
        alertname: NotifierGone
        exp_alerts: []
      - eval_time: 10m
        alertname: NotifierGone
        exp_alerts:
          - exp_labels: { severity: page, application: us }
            exp_annotations:
              summary: No notifier reads the states
              description: Nobody is mailed.

  - name: two instances name the same agents, and one gets records without a signature
    interval: 1m
    input_series:
      - series: 'shared_state_build_info{instance="a", application="eu"}'
        values: 1x20
      - series: 'shared_state_build_info{instance="b", application="eu"}'
        values: 1x20
      - series: 'shared_state_agent_silent{instance="a", agent="edge-1"}'
        values: 0 1x4 0x14
      - series: 'shared_state_agent_silent{instance="b", agent="edge-1"}'
        values: 0 1x4 0x14
      - series: 'shared_state_agent_silent{instance="a", agent="edge-2"}'
        values: 0x20
      - series: 'shared_state_agent_disagrees{instance="a", agent="edge-2"}'
        values: 0 1x4 0x14
      - series: 'shared_state_agent_disagrees{instance="b", agent="edge-2"}'
        values: 0 1x4 0x14
      - series: 'shared_state_signature_failures_total{instance="a"}'
        values: 0 3x19
      - series: 'shared_state_signature_failures_total{instance="b"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 3m
        alertname: SharedStateExpectedAgentSilent
        exp_alerts:
          - exp_labels: { severity: ticket, application: eu, agent: edge-1 }
            exp_annotations:
              summary: Agent edge-1 of eu is silent
              description: The page's tab Agents says when it was last heard, and whether its messages are refused.
      - eval_time: 3m
        alertname: SharedStateExpectedAgentDisagrees
        exp_alerts:
          - exp_labels: { severity: ticket, application: eu, agent: edge-2 }
            exp_annotations:
              summary: Agent edge-2 of eu is alone in many alarms
              description: Either it is wrong, or the other agents miss these alarms. If it is wrong, mute it on the page.
      - eval_time: 3m
        alertname: SharedStateSignatureFailures
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: Records without a valid signature reach a
              description: An agent has a wrong key, or a writer uses another's name. The dead letters have the records.
      - eval_time: 15m
        alertname: SharedStateExpectedAgentSilent
        exp_alerts: []
      - eval_time: 15m
        alertname: SharedStateExpectedAgentDisagrees
        exp_alerts: []
      - eval_time: 15m
        alertname: SharedStateSignatureFailures
        exp_alerts: []

  - interval: 1m
    input_series:
      - series: 'shared_state_behind_seconds{instance="stuck"}'
        values: 0+60x6
      - series: 'shared_state_behind_seconds{instance="catches-up"}'
        values: 0 3600 2400 1200 1 1 1
    alert_rule_test:
      - eval_time: 3m
        alertname: SharedStateBehind
        exp_alerts: []
      - eval_time: 6m
        alertname: SharedStateBehind
        exp_alerts:
          - exp_labels: { severity: page, instance: stuck }
            exp_annotations:
              summary: The state of stuck is 6m 0s behind
              description: Reports wait in Kafka, so alarms are late and /v1/list answers 503. Look for overload or an open transaction.
