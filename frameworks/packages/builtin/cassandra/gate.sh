#!/usr/bin/env bash
# The gate of a node. It decommissions a node that a scale-down removes, and lets others stop while the ring is up.
#
# usage: gate.sh DESIRED_NUMBER_OF_NODES
set -euo pipefail
cd "$(dirname "$0")"
nodes=$1

decommission() {
  # A node that is killed while it leaves must not return as a seed, because it would not bootstrap.
  rm -f data/node/seed
  sync data/node
  # The first lines have the reason, and a stack trace follows.
  ./nodetool decommission 2>&1 | sed -n 1,3p
  # The command also succeeds if an earlier decommission is still running.
  if [[ $(timeout 120 ./nodetool netstats) != *"Mode: DECOMMISSIONED"* ]]; then
    echo "the node is still leaving the ring"
    exit 1
  fi
  touch data/node/decommissioned
  sync data/node
}

# With no node left, the ring stops as a whole and keeps its data.
if ((nodes == 0)); then
  exit 0
elif ((INSTANCE_INDEX < nodes)); then
  bash check-ring.sh
else
  decommission
fi
