#!/bin/sh
# The readiness check. Node.java writes the time and its verdict into the file `status`.
file=$MESOS_SANDBOX/status
if [ ! -e "$file" ]; then
  echo "the node is starting, or waits to join the ring; its log has the details"
  exit 1
fi
read -r time status <"$file"
[ "$status" != ready ] || [ $(($(date +%s) - time)) -lt 20 ] || status="the JVM has stalled"
echo "$status"
[ "$status" = ready ]
