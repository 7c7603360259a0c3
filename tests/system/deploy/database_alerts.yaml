# SPDX-License-Identifier: Apache-2.0
# For `promtool test rules`: a database that has lost entries.
rule_files: [../../../deploy/alerts.yaml]
tests:
  - name: a running server ends the sessions
    interval: 1m
    input_series:
      - {series: 'dthreading_database_renewed_total{job="locks", instance="a"}', values: 0x29 1x40}
    promql_expr_test:
      - {eval_time: 29m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
      - {eval_time: 31m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: [{value: 1}]}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
  - name: a new pod ends them before its first scrape
    interval: 1m
    input_series:
      - {series: 'dthreading_database_renewed_total{job="locks", instance="a"}', values: _x30 1x40}
    promql_expr_test:
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: [{value: 1}]}
      - {eval_time: 40m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: [{value: 1}]}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
  - name: that pod is soon replaced
    interval: 1m
    input_series:
      - {series: 'dthreading_database_renewed_total{job="locks", instance="a"}', values: _x30 1 stale}
    promql_expr_test:
      - {eval_time: 40m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: [{value: 1}]}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
  - name: a restarted server ends them for the second time
    interval: 1m
    input_series:
      - {series: 'dthreading_database_renewed_total{job="locks", instance="a"}', values: 1x70}
      - {series: 'dthreading_sync_seconds_count{job="locks", instance="a"}', values: 100+100x29 1+100x40}
    promql_expr_test:
      - {eval_time: 29m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
      - {eval_time: 31m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: [{value: 1}]}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
  - name: a new pod that has ended none fires nothing
    interval: 1m
    input_series:
      - {series: 'dthreading_database_renewed_total{job="locks", instance="a"}', values: _x30 0x40}
    promql_expr_test:
      - {eval_time: 31m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
  - name: a gap in the scrapes does not repeat an old alert
    interval: 1m
    input_series:
      - {series: 'dthreading_database_renewed_total{job="locks", instance="a"}', values: 1x29 stale _x9 1x30}
    promql_expr_test:
      - {eval_time: 41m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="DthreadingDatabaseLostEntries"})', exp_samples: []}
