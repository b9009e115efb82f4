# A check that each setting is in effect. It reads the output of `kafka-configs.sh --describe --all` for a broker, and
# then settings.properties. It prints the problems, and exits with 1 if there are any.

function report(message) {
    print "settings: " message
    failed = 1
}

{
    sub(/^ +/, "")
    key = substr($0, 1, index($0, "=") - 1)
}

# The first synonym is the one in effect, as SOURCE:KEY=VALUE.
NR == FNR {
    if (match($0, / sensitive=(true|false) synonyms=[{]/)) {
        value[key] = substr($0, length(key) + 2, RSTART - length(key) - 2)
        hidden[key] = substr($0, RSTART, RLENGTH) ~ /true/
        source[key] = substr($0, RSTART + RLENGTH)
    }
    next
}

key ~ /[._]class(es|[.]name)?$|reporters$|^config[.]providers$/ { has_plugin = 1 }

# Kafka hides the values of passwords, and of keys that it does not know.
!(key in value) || (hidden[key] && key !~ /[.](password|jaas[.]config|client[.]secret)$/) {
    unknown[key] = 1
    next
}

source[key] ~ /^DYNAMIC/ && $0 != key "=" value[key] {
    entity = source[key] ~ /^DYNAMIC_DEFAULT/ ? "--entity-default" : "--entity-name " ENVIRON["INSTANCE_INDEX"]
    report(key " is overridden by the dynamic value " value[key] ": run `proffer package run " ENVIRON["SERVICE"] \
        " tool --set 'arguments=configs --alter --entity-type brokers " entity " --delete-config " key "'`")
}

match(key, /[.](hours|minutes)$/) {
    for (i = split(key ~ /hours$/ ? "ms minutes" : "ms", units, " "); i > 0; i--) {
        finer = substr(key, 1, RSTART) units[i]
        if (source[finer] ~ "^(STATIC|DYNAMIC)[A-Z_]*:" finer "=")
            report(key " has no effect, because " finer " is set")
    }
}

END {
    # A plug-in may read any key.
    for (key in unknown)
        if (!has_plugin)
            report("Kafka has no broker setting " key ": upgrade with `--unset settings." key "`")
    exit failed
}
