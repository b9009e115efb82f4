#!/usr/bin/env bash
# A check that all nodes of the ring are up, and that none is joining or leaving. It leaves the listing in `ring`.
#
# usage: check-ring.sh [EXPECTED_NUMBER_OF_NODES]
set -euo pipefail
cd "$(dirname "$0")"

status=$(timeout 120 ./nodetool status | tee ring)
if grep -E '^(D[NLJM]|U[LJM]) ' <<<"$status"; then
  echo "these nodes are down, joining or leaving; if one is gone for good, run nodetool removenode"
  exit 1
fi
count=$(grep -c '^UN ' <<<"$status")
if ((count != ${1:-count})); then
  echo "the ring has $count nodes instead of $1"
  exit 1
fi
