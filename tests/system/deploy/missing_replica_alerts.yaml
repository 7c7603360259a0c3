# SPDX-License-Identifier: Apache-2.0
# For `promtool test rules`: the alerts that go by figures which are not there.
rule_files: [../../../deploy/alerts.yaml]
evaluation_interval: 15s
tests:
  - name: of two groups, one loses a replica and then the other; somebody else's job is down all the time
    interval: 1m
    input_series:
      - {series: 'up{job="web", instance="w"}', values: 0x20}
      - {series: 'up{job="locks", instance="a"}', values: 1x2 0x17}
      - {series: 'dthreading_info{job="locks", instance="a"}', values: 1x2 stale}
      - {series: 'up{job="locks", instance="b"}', values: 1x9 stale}
      - {series: 'dthreading_info{job="locks", instance="b"}', values: 1x9 stale}
      - {series: 'up{job="queues", instance="c"}', values: 1x20}
      - {series: 'dthreading_info{job="queues", instance="c"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 2m, expr: ALERTS, exp_samples: []}
      - eval_time: 6m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="DthreadingReplicaAway", instance="a"}', value: 1}
      - eval_time: 12m
        expr: count by (alertname, job) (ALERTS{alertstate="firing", severity="critical"})
        exp_samples:
          - {labels: '{alertname="DthreadingGroupAway", job="locks"}', value: 1}
  - name: two pods return at new addresses, and only one of them starts
    interval: 1m
    input_series:
      - {series: 'up{job="locks", instance="old a"}', values: 1x2 stale}
      - {series: 'dthreading_info{job="locks", instance="old a"}', values: 1x2 stale}
      - {series: 'up{job="locks", instance="old b"}', values: 1x2 stale}
      - {series: 'dthreading_info{job="locks", instance="old b"}', values: 1x2 stale}
      - {series: 'up{job="locks", instance="new a"}', values: _x3 0x10}
      - {series: 'up{job="locks", instance="new b"}', values: _x3 1x10}
      - {series: 'dthreading_info{job="locks", instance="new b"}', values: _x3 1x10}
    promql_expr_test:
      - eval_time: 8m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="DthreadingReplicaAway", instance="new a"}', value: 1}
  - name: no replica has ever answered
    interval: 1m
    input_series:
      - {series: 'up{job="locks", instance="a"}', values: 0x5}
    promql_expr_test:
      - eval_time: 2m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="DthreadingGroupAway"}', value: 1}
