# SPDX-License-Identifier: Apache-2.0
# For `promtool test rules`: a healthy service and a hung one.
rule_files: [../../../deploy/alerts.yaml]
tests:
  - name: the standbys of an election, which count only as waiting calls, fire no alert
    interval: 1m
    input_series:
      - {series: 'dthreading_info{job="locks", instance="a"}', values: 1x6}
      - {series: 'dthreading_waiting_calls{job="locks", instance="a", call="Lock.acquire"}', values: 200+1x6}
    promql_expr_test:
      - eval_time: 6m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a fixed pool waits for a hung holder
    interval: 1m
    input_series:
      - {series: 'dthreading_info{job="locks", instance="a"}', values: 1x6}
      - {series: 'dthreading_line_stands_still_seconds{job="locks", instance="a", call="Lock.acquire"}', values: 0+60x6}
      - {series: 'dthreading_longest_line{job="locks", instance="a", call="Lock.acquire"}', values: 8x6}
    promql_expr_test:
      - eval_time: 6m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="DthreadingStuckLock"}', value: 1}]
  - name: the waiters for a hung holder time out
    interval: 1m
    input_series:
      - {series: 'dthreading_info{job="locks", instance="a"}', values: 1x6}
      - {series: 'dthreading_line_stands_still_seconds{job="locks", instance="a", call="ReadWriteLock.acquire"}', values: 0 60 60 180 240 240 360}
      - {series: 'dthreading_longest_line{job="locks", instance="a", call="ReadWriteLock.acquire"}', values: 1 0 0 2 0 0 0}
    promql_expr_test:
      - eval_time: 6m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="DthreadingStuckLock"}', value: 1}]
  - name: a hung service fires each alert once
    interval: 1m
    input_series:
      - {series: 'dthreading_info{job="locks", instance="a"}', values: 1x70}
      - {series: 'dthreading_info{job="locks", instance="b"}', values: 1x70}
      - {series: 'dthreading_line_stands_still_seconds{job="locks", instance="a", call="Lock.acquire"}', values: 0+60x70}
      - {series: 'dthreading_line_stands_still_seconds{job="locks", instance="b", call="Lock.acquire"}', values: 0+60x70}
      - {series: 'dthreading_longest_line{job="locks", instance="a", call="Lock.acquire"}', values: 1+1x70}
      - {series: 'dthreading_longest_line{job="locks", instance="b", call="Lock.acquire"}', values: 1+1x70}
      - {series: 'dthreading_backlog_stalled_seconds{job="locks", instance="a"}', values: 0+60x70}
      - {series: 'dthreading_backlog_stalled_seconds{job="locks", instance="b"}', values: 0+60x70}
      - {series: 'dthreading_oldest_in_lane_seconds{job="locks", instance="a"}', values: 0+60x70}
      - {series: 'dthreading_oldest_in_lane_seconds{job="locks", instance="b"}', values: 0+60x70}
      - {series: 'dthreading_oldest_block_seconds{job="locks", instance="a"}', values: 0+60x70}
      - {series: 'dthreading_oldest_block_seconds{job="locks", instance="b"}', values: 0+60x70}
    promql_expr_test:
      - eval_time: 70m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="DthreadingStuckLock"}', value: 1}
          - {labels: '{alertname="DthreadingBacklogStalled"}', value: 1}
          - {labels: '{alertname="DthreadingLaneBehind"}', value: 1}
          - {labels: '{alertname="DthreadingHungJob"}', value: 1}
