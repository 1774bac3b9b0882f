# The cases of alerts.test.yml that last for weeks. Their rules are evaluated once an hour, which keeps them quick.
rule_files: [alerts.yml]
evaluation_interval: 1h
tests:
  - name: a backup chain stops, and counts as abandoned after four weeks, whether or not its nodes restart
    interval: 1h
    input_series:
      - {series: 'aspen_backup_chain_timestamp_seconds{job="aspen", instance="a"}', values: 0 3600x700}
      - {series: 'aspen_backup_chain_timestamp_seconds{job="aspen-recovered", instance="b"}', values: 0 3600 0x700}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 27d
        exp_samples:
          - {labels: '{alertname="AspenBackupChainBehind"}', value: 2}
      - {expr: *firing, eval_time: 29d, exp_samples: []}
