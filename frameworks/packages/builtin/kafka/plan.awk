# A planner of replica moves. It reads the output of `kafka-topics.sh --describe`, and prints a reassignment, if any.
#
#   brokers   the brokers 0 to brokers - 1 stay
#   mode      wait: move nothing; move: empty the other brokers, and spread each partition over the racks;
#             balance: also even out the brokers that stay
#
# The variable ENDPOINTS of the environment may have the output of `kafka-cluster.sh list-endpoints`. Its racks are
# ignored unless every broker that stays has one.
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

function read_racks(    rows, words, last, i) {
    for (i = split(ENVIRON["ENDPOINTS"], rows, "\n"); i > 1; i--) {
        last = split(rows[i], words, " ")
        if (last >= 6 && words[4] != "null")
            racks[words[1]] = words[4]
        # The name of a rack may have spaces.
        while (--last > 5)
            racks[words[1]] = racks[words[1]] " " words[last - 1]
    }
    rack_aware = 1
    for (i = 0; i < brokers; i++)
        if (!(i in racks))
            rack_aware = 0
}

function rack(broker) {
    return rack_aware && broker < brokers ? racks[broker] : "broker " broker
}

function count(p, broker, change) {
    holds[p, broker] += change
    of_topic[topic[p], broker] += change
    total[broker] += change
    in_rack[p, rack(broker)] += change
}

# Rates the move of a replica of partition p. A rating is a tuple, compared from the left: whether a broker that leaves
# loses a replica, and how much more even the partition gets over the racks, its topic over the brokers, and all topics.
function rate(p, from, to) {
    rating[1] = from >= brokers
    rating[2] = rack(from) == rack(to) ? 0 : in_rack[p, rack(from)] - in_rack[p, rack(to)] - 1
    rating[3] = of_topic[topic[p], from] - of_topic[topic[p], to] - 1
    rating[4] = total[from] - total[to] - 1
}

function is_best(    i) {
    for (i = 1; i <= 4; i++)
        if (rating[i] != best[i])
            return rating[i] > best[i]
    return 0
}

# Makes the best move of one replica of partition p that the mode allows. Returns whether there was one.
function improve(p,    i, j, at, from, to, broker, leaving) {
    for (j = 1; j <= 4; j++)
        best[j] = 0
    for (i = 1; i <= size[p]; i++) {
        from = replica[p, i]
        if (from >= brokers)
            leaving = from
        else if (mode != "balance" && (mode == "wait" || lagging || in_rack[p, rack(from)] < 2))
            continue
        for (broker = 0; broker < brokers; broker++) {
            if (holds[p, broker])
                continue
            rate(p, from, broker)
            if (is_best() && (mode == "balance" || rating[1] || rating[2] > 0)) {
                at = i
                to = broker
                for (j = 1; j <= 4; j++)
                    best[j] = rating[j]
            }
        }
    }
    if (leaving && !at)
        stop(1, "topic " topic[p] " has " size[p] " replicas, which need as many brokers")
    if (leaving && mode == "wait")
        stop(75, "broker " leaving " still has replicas of topic " topic[p] ": reassign them")
    if (!at)
        return 0
    count(p, replica[p, at], -1)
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

BEGIN {
    FS = "\t"
    read_racks()
}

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
