"""Prints the metrics for a rate."""

import json
import sys

print(json.dumps({"loss": 1 / int(sys.argv[1])}))
