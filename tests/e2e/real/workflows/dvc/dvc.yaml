stages:
  train:
    cmd: python train.py ${rate} >metrics.json
    deps: [train.py]
    metrics:
      - metrics.json: { cache: false }
