# Alert rules for one mesh, whose nodes are the scrape job `gpuvine`.
groups:
  - name: gpuvine
    rules:
      - alert: GpuvineNodeDown
        expr: up{job="gpuvine"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer; run `gpuvine doctor` there"
      - alert: GpuvineNoController
        expr: gpuvine_controller_term == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.Hostname }} knows no controller, so its jobs do not start; see `gpuvine status`"
      - alert: GpuvineSeveralControllers
        expr: sum(gpuvine_is_controller) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes are the controller, so the mesh is split; see `gpuvine nodes`"
      - alert: GpuvineDiskFull
        expr: gpuvine_node_info{state="disk full"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.Hostname }} takes no jobs, because its disk is full"
      - alert: GpuvineDriverHangs
        expr: gpuvine_gpu_driver_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "the GPU driver of {{ $labels.Hostname }} does not answer"
      - alert: GpuvineGpuUnusable
        expr: gpuvine_gpu_state{state=~"broken|quarantined"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.Hostname }} is {{ $labels.state }}; see `gpuvine gpus`"
      - alert: GpuvineGpuHot
        expr: DCGM_FI_DEV_GPU_TEMP > 85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.Hostname }} is above 85 °C"
      - alert: GpuvineGpuIdle
        expr: gpuvine_gpu_lease and on (UUID) DCGM_FI_DEV_GPU_UTIL == 0
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "job {{ $labels.job_id }} of {{ $labels.user }} has not used its GPU for an hour"
      - alert: GpuvineJobWaits
        expr: max by (user) (gpuvine_jobs_longest_wait_seconds) > 24 * 3600
        for: 5m
        labels: { severity: info }
        annotations:
          summary: "a job of {{ $labels.user }} has waited for a day; see `gpuvine why`"
      - alert: GpuvineNotificationsFail
        expr: increase(gpuvine_notification_tries_total{result="failed"}[1h]) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.Hostname }} has given up a notification; see `gpuvine jobs`"
