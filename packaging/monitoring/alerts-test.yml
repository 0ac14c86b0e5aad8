# Each alert is silent at first, and fires later: promtool test rules alerts-test.yml
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="gpuvine", instance="gpu7:9400"}', values: 1x9 0x20 }
    alert_rule_test:
      - { alertname: GpuvineNodeDown, eval_time: 12m }
      - alertname: GpuvineNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: "critical", job: "gpuvine", instance: "gpu7:9400" }
            exp_annotations:
              summary: "gpu7:9400 does not answer; run `gpuvine doctor` there"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_controller_term{Hostname="gpu7"}', values: 3x9 0x20 }
    alert_rule_test:
      - { alertname: GpuvineNoController, eval_time: 10m }
      - alertname: GpuvineNoController
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: "critical", Hostname: "gpu7" }
            exp_annotations:
              summary: "gpu7 knows no controller, so its jobs do not start; see `gpuvine status`"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_is_controller{Hostname="gpu7"}', values: 1x30 }
      - { series: 'gpuvine_is_controller{Hostname="gpu8"}', values: 0x9 1x20 }
    alert_rule_test:
      - { alertname: GpuvineSeveralControllers, eval_time: 12m }
      - alertname: GpuvineSeveralControllers
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: "warning" }
            exp_annotations:
              summary: "2 nodes are the controller, so the mesh is split; see `gpuvine nodes`"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_node_info{Hostname="gpu7", state="serving"}', values: 1x9 stale }
      - { series: 'gpuvine_node_info{Hostname="gpu7", state="disk full"}', values: _x10 1x20 }
    alert_rule_test:
      - { alertname: GpuvineDiskFull, eval_time: 12m }
      - alertname: GpuvineDiskFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: "warning", Hostname: "gpu7", state: "disk full" }
            exp_annotations:
              summary: "gpu7 takes no jobs, because its disk is full"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_gpu_driver_up{Hostname="gpu7"}', values: 1x9 0x20 }
    alert_rule_test:
      - { alertname: GpuvineDriverHangs, eval_time: 10m }
      - alertname: GpuvineDriverHangs
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: "critical", Hostname: "gpu7" }
            exp_annotations:
              summary: "the GPU driver of gpu7 does not answer"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_gpu_state{Hostname="gpu7", gpu="0", state="free"}', values: 1x30 }
      - { series: 'gpuvine_gpu_state{Hostname="gpu7", gpu="1", state="broken"}', values: _x10 1x20 }
    alert_rule_test:
      - { alertname: GpuvineGpuUnusable, eval_time: 12m }
      - alertname: GpuvineGpuUnusable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: "warning", Hostname: "gpu7", gpu: "1", state: "broken" }
            exp_annotations:
              summary: "GPU 1 of gpu7 is broken; see `gpuvine gpus`"
  - interval: 1m
    input_series:
      - { series: 'DCGM_FI_DEV_GPU_TEMP{Hostname="gpu7", gpu="0"}', values: 85x9 90x20 }
    alert_rule_test:
      - { alertname: GpuvineGpuHot, eval_time: 15m }
      - alertname: GpuvineGpuHot
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: "warning", Hostname: "gpu7", gpu: "0" }
            exp_annotations:
              summary: "GPU 0 of gpu7 is above 85 °C"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_gpu_lease{UUID="a", job_id="3f9k", user="ada"}', values: 1x90 }
      - { series: 'DCGM_FI_DEV_GPU_UTIL{UUID="a"}', values: 99x9 0x80 }
      - { series: 'DCGM_FI_DEV_GPU_UTIL{UUID="b"}', values: 0x90 }
    alert_rule_test:
      - { alertname: GpuvineGpuIdle, eval_time: 65m }
      - alertname: GpuvineGpuIdle
        eval_time: 80m
        exp_alerts:
          - exp_labels: { severity: "info", UUID: "a", job_id: "3f9k", user: "ada" }
            exp_annotations:
              summary: "job 3f9k of ada has not used its GPU for an hour"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_jobs_longest_wait_seconds{Hostname="gpu7", user="ada"}', values: 85800+60x30 }
    alert_rule_test:
      - { alertname: GpuvineJobWaits, eval_time: 12m }
      - alertname: GpuvineJobWaits
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: "info", user: "ada" }
            exp_annotations:
              summary: "a job of ada has waited for a day; see `gpuvine why`"
  - interval: 1m
    input_series:
      - { series: 'gpuvine_notification_tries_total{Hostname="gpu7", result="failed"}', values: 0x9 1x20 }
      - { series: 'gpuvine_notification_tries_total{Hostname="gpu7", result="retried"}', values: 0+1x30 }
    alert_rule_test:
      - { alertname: GpuvineNotificationsFail, eval_time: 8m }
      - alertname: GpuvineNotificationsFail
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: "info", Hostname: "gpu7", result: "failed" }
            exp_annotations:
              summary: "gpu7 has given up a notification; see `gpuvine jobs`"
