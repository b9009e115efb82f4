# A planner of replica moves. It reads the output of `kafka-topics.sh --describe`, and prints a reassignment, if any.
#
#   brokers   the brokers 0 to brokers - 1 stay
#   mode      wait: move nothing; move: empty the other brokers; balance: also even out those that stay
#
# It exits with 75 if there is nothing to start, but a partition is moving or under-replicated.

function stop(code, message) {
    print message | "cat >&2"
    exit code
}

function field(name,    i) {
    for (i = 1; i <= NF; i++)
        if (index($i, name ": ") == 1)
            return substr($i, length(name) + 3)
    return ""
}

function count(p, broker, change) {
    holds[p, broker] += change
    of_topic[topic[p], broker] += change
    total[broker] += change
}

# Whether broker a has fewer replicas than b: of the topic of partition p, or else of all topics.
function lighter(p, a, b,    difference) {
    difference = of_topic[topic[p], a] - of_topic[topic[p], b]
    return difference ? difference < 0 : total[a] + 0 < total[b] + 0
}

# Moves one replica of partition p, if its broker leaves or the move evens out the brokers. Returns whether it did.
function improve(p,    i, at, from, to, gap) {
    at = 1
    for (i = 2; i <= size[p] && replica[p, at] < brokers; i++)
        if (replica[p, i] >= brokers || lighter(p, replica[p, at], replica[p, i]))
            at = i
    from = replica[p, at]
    if (from < brokers && mode != "balance")
        return 0
    to = -1
    for (i = 0; i < brokers; i++)
        if (!holds[p, i] && (to < 0 || lighter(p, i, to)))
            to = i
    if (from >= brokers) {
        if (to < 0)
            stop(1, "topic " topic[p] " has " size[p] " replicas, which need as many brokers")
        if (mode == "wait")
            stop(75, "broker " from " still has replicas of topic " topic[p] ": reassign them")
    } else {
        gap = of_topic[topic[p], from] - of_topic[topic[p], to]
        if (to < 0 || gap < 1 || (gap == 1 && total[from] - total[to] < 2))
            return 0
    }
    count(p, from, -1)
    count(p, to, 1)
    replica[p, at] = to
    return moved[p] = 1
}

# Lists the replicas of partition p. The first is the preferred leader: the broker that leads the fewest partitions.
function replicas(p,    i, first, list) {
    first = 1
    for (i = 2; i <= size[p]; i++)
        if (leads[replica[p, i]] + 0 < leads[replica[p, first]] + 0)
            first = i
    list = replica[p, first]
    leads[list]++
    for (i = 1; i <= size[p]; i++)
        if (i != first)
            list = list "," replica[p, i]
    return list
}

BEGIN { FS = "\t" }

NF {
    lines++
    announced += field("PartitionCount")
}

field("Partition") != "" {
    topic[++n] = field("Topic")
    number[n] = field("Partition")
    size[n] = split(field("Replicas"), ids, ",")
    for (i = 1; i <= size[n]; i++)
        count(n, replica[n, i] = ids[i] + 0, 1)
    if (field("Adding Replicas") field("Removing Replicas") != "")
        moving++
    else if (split(field("Isr"), ids, ",") < size[n] && !lagging++)
        example = topic[n] "-" number[n]
}

END {
    if (n != announced || (lines && !n))
        stop(1, "failed to parse the description of the topics")
    if (moving)
        stop(75, "partitions that are being reassigned: " moving)
    # The rebalance step runs once for each number of brokers. The gate fills a broker that is added a second time.
    for (i = 0; i < brokers; i++)
        if (mode == "move" && !total[i] && !lagging)
            mode = "balance"
    do {
        changes = 0
        for (p = 1; p <= n; p++)
            changes += improve(p)
    } while (changes)
    for (p = 1; p <= n; p++)
        if (!moved[p])
            leads[replica[p, 1]]++
    for (p = 1; p <= n; p++)
        if (moved[p]) {
            printf "%s", planned++ ? "," : "{\"version\": 1, \"partitions\": ["
            printf "\n{\"topic\": \"%s\", \"partition\": %d, \"replicas\": [%s]}", topic[p], number[p], replicas(p)
        }
    if (planned)
        print "]}"
    else if (lagging)
        stop(75, "under-replicated partitions: " lagging ", such as " example)
}
