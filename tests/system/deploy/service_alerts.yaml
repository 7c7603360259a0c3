# SPDX-License-Identifier: Apache-2.0
# For `promtool test rules`: a healthy service and a hung one.
rule_files: [../../../deploy/alerts.yaml]
tests:
  - name: standbys fire no alert, even when one is added
    interval: 1m
    input_series:
      - {series: 'dthreading_info{job="locks", instance="a"}', values: 1x70}
      - {series: 'dthreading_info{job="locks", instance="b"}', values: 1x70}
      - {series: 'dthreading_line_stands_still_seconds{job="locks", instance="a", call="Lock.acquire"}', values: 0+60x70}
      - {series: 'dthreading_line_stands_still_seconds{job="locks", instance="b", call="Lock.acquire"}', values: 0+60x70}
      - {series: 'dthreading_longest_line{job="locks", instance="a", call="Lock.acquire"}', values: 1x30 2x39}
      - {series: 'dthreading_longest_line{job="locks", instance="b", call="Lock.acquire"}', values: 1x30 2x39}
    promql_expr_test:
      - {eval_time: 70m, expr: 'count_over_time(ALERTS{alertstate="firing"}[70m])', exp_samples: []}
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
      - {series: 'dthreading_oldest_block_seconds{job="locks", instance="a"}', values: 0+60x70}
      - {series: 'dthreading_oldest_block_seconds{job="locks", instance="b"}', values: 0+60x70}
    promql_expr_test:
      - eval_time: 70m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="DthreadingStuckLock"}', value: 1}
          - {labels: '{alertname="DthreadingBacklogStalled"}', value: 1}
          - {labels: '{alertname="DthreadingHungJob"}', value: 1}
